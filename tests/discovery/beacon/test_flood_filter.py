"""Flood detection, and how the kernel applies the filter."""

import ipaddress
import socket

import pytest

from covey.discovery.beacon.flood_filter import FloodFilter, build_filler_filter, build_filter
from covey.discovery.beacon.routes import FILLER_TTL
from tests.marks import linux_only

BATCH = ["10.0.0.9"] * 63 + ["10.0.0.1"]


def flood(
    flood_filter: FloodFilter, start: float, seconds: float, pause: float = 0.004
) -> list[tuple[float, str]]:
    """Return the addresses detected as flooding, and when."""
    found = []
    for number in range(round(seconds / pause)):
        now = start + number * pause
        found += [(now, source) for source in flood_filter.count_read(BATCH, now)]
    return found


def test_only_an_address_that_floods_for_over_a_second_is_detected() -> None:
    flood_filter = FloodFilter()
    [(at, source)] = flood(flood_filter, 100.0, 3.0)
    assert source == "10.0.0.9"
    assert 101.0 < at < 102.0
    assert flood_filter.blocked == {source: pytest.approx(at + 5.0)}


def test_a_slow_reader_detects_a_flood_from_the_kernels_drop_count() -> None:
    flood_filter = FloodFilter()
    found = []
    for number in range(60):
        found += flood_filter.count_read(BATCH, 100.0 + number * 0.05, overrun=2000 * number)
    assert found == ["10.0.0.9"]


def test_a_slow_reader_without_drops_blames_nobody() -> None:
    flood_filter = FloodFilter()
    for number in range(60):
        assert flood_filter.count_read(BATCH, 100.0 + number * 0.05, overrun=7) == []


def test_many_nodes_starting_together_are_not_a_flood() -> None:
    flood_filter = FloodFilter()
    for start in (100.0, 130.0, 160.0):
        assert flood(flood_filter, start, 0.9, pause=0.001) == []


def test_a_flooding_address_is_measured_again_after_a_while() -> None:
    flood_filter = FloodFilter()
    flood(flood_filter, 100.0, 3.0)
    flood_filter.expire(min(flood_filter.blocked.values()))
    assert flood_filter.blocked == {}
    assert [source for _, source in flood(flood_filter, 110.0, 3.0)] == ["10.0.0.9"]


def test_a_flood_from_many_addresses_blocks_nobody() -> None:
    flood_filter = FloodFilter()
    for number in range(3000):
        sources = [f"10.0.{number % 256}.{host}" for host in range(64)]
        assert flood_filter.count_read(sources, 100.0 + number * 0.001) == []


@pytest.mark.integration
def test_the_number_of_blocked_addresses_is_bounded() -> None:
    flood_filter = FloodFilter()
    for number in range(3000):
        flood_filter.count_read([f"10.0.0.{host % 16}" for host in range(640)], 100.0 + number * 0.001)
    assert len(flood_filter.blocked) == 8


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize("others", [0, 7])
@linux_only("only Linux has socket filters")
def test_the_kernel_passes_one_in_64_from_blocked_addresses_and_all_others(family: int, others: int) -> None:
    from covey.discovery.beacon.linux import attach_filter

    place, noisy, calm = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
    kind = socket.AF_INET
    if family == 6:
        place, noisy, calm, kind = "::1", "::1", "::1", socket.AF_INET6
    shut = [str(ipaddress.ip_address(("10.0.0.1", "fe80::1")[family == 6]) + at) for at in range(others)]
    with socket.socket(kind, socket.SOCK_DGRAM) as udp, socket.socket(kind, socket.SOCK_DGRAM) as loud:
        udp.bind((place, 0))
        udp.setblocking(False)
        loud.bind((noisy, 0))
        attach_filter(udp, build_filter([*shut, noisy], family))
        assert 0 < passed(udp, loud, 3000) < 200
        if family == 4:
            with socket.socket(kind, socket.SOCK_DGRAM) as quiet:
                quiet.bind((calm, 0))
                assert passed(udp, quiet, 100) == 100
        attach_filter(udp, build_filter(shut, family) if shut else b"")
        assert passed(udp, loud, 100) == 100


@pytest.mark.parametrize("blocked", [[], ["127.0.0.2"]])
@linux_only("only Linux has socket filters")
def test_the_kernel_drops_fillers_as_well_as_floods(blocked: list[str]) -> None:
    from covey.discovery.beacon.linux import attach_filter

    with socket.socket(type=socket.SOCK_DGRAM) as udp, socket.socket(type=socket.SOCK_DGRAM) as sender:
        udp.bind(("127.0.0.1", 0))
        udp.setblocking(False)
        sender.bind(("127.0.0.2", 0))
        attach_filter(udp, build_filler_filter(build_filter(blocked, 4) if blocked else b""))
        assert (passed(udp, sender, 100) == 100) == (not blocked)
        sender.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, FILLER_TTL)
        assert passed(udp, sender, 100) == 0


def passed(udp: socket.socket, sender: socket.socket, count: int) -> int:
    """Return how many of the given number of datagrams arrive."""
    arrived = 0
    for _ in range(count):
        sender.sendto(b"ZRE", udp.getsockname())
        try:
            udp.recv(10)
        except BlockingIOError:
            continue
        arrived += 1
    return arrived
