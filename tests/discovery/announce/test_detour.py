"""A neighbour in another subnet is queried by IPv6 multicast, which all others hear too."""

import pytest

from covey.discovery.sighting import Place
from tests.discovery.announce.air import Air, Speaker

ALL_NODES = Place("ff02::1", 5670, "eth0", 2)


class DualStack(Air):
    """A link on which IPv4 unicasts neither reach nor leave the speaker `misaddressed`."""

    misaddressed: Speaker
    has_ipv6 = True
    detours = 0

    def settle(self) -> int:
        while going := [(one, *sent) for one in self.speakers for sent in one.announcer.datagrams_to_send()]:
            for sender, place, datagram in going:
                self.detours += place is ALL_NODES
                for other in set(self.speakers) - {sender}:
                    if self.has_ipv6 and place.host in (ALL_NODES.host, link_local(other).host):
                        other.hear(datagram, link_local(sender))
                    elif place.host == other.place.host and self.misaddressed not in (sender, other):
                        other.hear(datagram, sender.place)
        return 0


def link_local(speaker: Speaker) -> Place:
    return Place(f"fe80::{speaker.place.port:x}", speaker.place.port, "eth0", 2)


def link(*, is_open: bool = True) -> tuple[DualStack, Speaker, Speaker, Speaker]:
    air = DualStack()
    desktop, neighbour, device = (Speaker(air, number, is_open=is_open) for number in (1, 2, 3))
    air.misaddressed = device
    desktop.announcer.detour = lambda place: ALL_NODES if place.host == device.place.host else None
    air.announce(desktop)
    air.pass_time(10)
    return air, desktop, neighbour, device


@pytest.mark.parametrize("is_open", [True, False])
def test_the_device_is_met_by_ipv6_and_other_neighbours_stay_with_ipv4(is_open: bool) -> None:
    air, desktop, neighbour, device = link(is_open=is_open)
    neighbour.announcer.detour = lambda _place: ALL_NODES  # A router connects it to the desktop's subnet.
    air.announce(device)
    air.pass_time(2)
    assert desktop.places[device.uuid].host == link_local(device).host
    assert desktop.places[neighbour.uuid].host == neighbour.place.host
    assert neighbour.places[desktop.uuid].host == desktop.place.host


@pytest.mark.parametrize("is_open", [True, False])
def test_a_peer_that_falls_back_to_an_automatic_address_moves_to_ipv6(is_open: bool) -> None:
    air, desktop, device, _ = link(is_open=is_open)
    assert desktop.places[device.uuid].host == device.place.host
    air.misaddressed = device
    device.announcer.detour = lambda place: None if ":" in place.host else ALL_NODES
    for _ in range(5):
        air.announce(desktop)  # The device still hears these broadcasts.
        desktop.hear(device.announcer.announcement(air.now), link_local(device))
        air.pass_time(1)
    assert desktop.places[device.uuid].host == link_local(device).host
    assert device.places[desktop.uuid].host == link_local(desktop).host


def test_a_device_without_ipv6_is_named_and_causes_ever_fewer_multicasts() -> None:
    air, desktop, _, device = link()
    air.has_ipv6 = False
    for _ in range(120):
        air.announce(device)
        air.pass_time(1)
    assert desktop.announcer.in_other_subnets(heard_before=air.now - 3) == [device.place]
    assert 0 < air.detours <= 6


def test_a_former_peer_that_still_pings_from_an_automatic_address_is_named() -> None:
    air, desktop, device, _ = link()
    air.has_ipv6 = False
    air.misaddressed = device
    automatic = Place("169.254.7.7", device.place.port, "eth0", 2)
    desktop.announcer.detour = lambda place: ALL_NODES if place is automatic else None
    desktop.announcer.forget(device.uuid, air.now)
    for _ in range(5):
        device.announcer.ping(desktop.uuid, air.now)
        ((_, ping),) = device.announcer.datagrams_to_send()
        desktop.hear(ping, automatic)
        air.pass_time(1)
    assert desktop.announcer.in_other_subnets(heard_before=air.now - 3) == [automatic]
