"""Publishers and subscribers over `epgm://` on loopback, and their options, events and counters."""

import itertools
import socket

import pytest

from covey.errors import EndpointError, OptionError, ResourceError
from covey.messaging import Dish, Pub, Push, Radio, Sub, XPub, XSub
from covey.messaging.events import Lost, SenderAppeared, SenderVanished
from covey.security.plain import PlainClient
from covey.transports.link import LostReport
from tests.messaging.helpers import soon

_ports = itertools.count(24_000)


@pytest.fixture
def endpoint() -> str:
    return f"epgm://lo;239.192.1.1:{next(_ports)}"


@pytest.mark.integration
@pytest.mark.parametrize(("sender", "receiver"), [(Pub, Sub), (XPub, XSub), (Pub, XSub), (XPub, Sub)])
async def test_subscribers_receive_what_they_subscribed_to(
    endpoint: str, sender: type[Pub | XPub], receiver: type[Sub | XSub]
) -> None:
    async with receiver(rcvhwm=0) as sub, sender(rate=-1) as pub:
        sub.subscribe(b"a")
        await sub.bind(endpoint)
        await pub.connect(endpoint)
        await soon(pub.wait_subscribed(b"anything"))
        for number in range(3000):
            await pub.send(b"ab"[number % 2 : number % 2 + 1] + b"%d" % number)
        await pub.send_multipart([b"a", b"two", bytes(100_000)])
        for number in range(0, 3000, 2):
            assert await soon(sub.recv()) == b"a%d" % number
        assert await soon(sub.recv_multipart()) == [b"a", b"two", bytes(100_000)]
        assert pub.statistics().dropped == 0


@pytest.mark.integration
async def test_bind_and_connect_are_equivalent_and_allow_several_senders(endpoint: str) -> None:
    async with Sub() as one, Sub() as two, Pub(rate=-1) as first, Pub(rate=-1) as second:
        for sub in (one, two):
            sub.subscribe()
        await one.connect(endpoint)
        assert await two.bind(endpoint) == endpoint
        await first.bind(endpoint)
        await second.connect(endpoint)
        await first.send(b"1")
        await second.send(b"2")
        for sub in (one, two):
            assert {await soon(sub.recv()), await soon(sub.recv())} == {b"1", b"2"}


@pytest.mark.integration
async def test_groups_of_radio_and_dish_travel_in_pgm(endpoint: str) -> None:
    async with Dish() as dish, Radio(rate=-1, xpub_nodrop=True) as radio:
        dish.join("b")
        await dish.connect(endpoint)
        await radio.connect(endpoint)
        for number in range(5000):
            await radio.send(b"%d" % number, group="ab"[number % 2])
            if number % 2:
                assert await soon(dish.recv_with_group()) == ("b", b"%d" % number)
        await radio.send(bytes(300_000), group="b")
        assert await soon(dish.recv()) == bytes(300_000)


async def test_arriving_and_departing_senders_produce_events(endpoint: str) -> None:
    async with Sub() as sub:
        sub.subscribe()
        await sub.bind(endpoint)
        events = sub.events()
        async with Pub(rate=-1) as pub:
            await pub.connect(endpoint)
            await pub.send(b"x")
            assert await soon(sub.recv()) == b"x"
            await pub.close(0)
        appeared, vanished = await soon(anext(events)), await soon(anext(events))
        assert isinstance(appeared, SenderAppeared)
        assert isinstance(vanished, SenderVanished)
        assert appeared.sender == vanished.sender
        assert vanished.reason == "fin"


async def test_loss_is_reported_and_counted() -> None:
    async with Sub() as sub:
        events = sub.events()
        sub._connections.handle_link_report("epgm://x", LostReport("10.0.0.1 00.1", 7, 3))
        assert await soon(anext(events)) == Lost("epgm://x", "10.0.0.1 00.1", 7, 3)
        assert sub.statistics().lost == 3


@pytest.mark.integration
async def test_closing_flushes_the_queue_and_keeps_the_link_counters(endpoint: str) -> None:
    async with Sub() as sub, Pub(rate=-1) as pub:
        sub.subscribe()
        await sub.bind(endpoint)
        await pub.connect(endpoint)
        await pub.send(bytes(2_000_000))
        assert await soon(pub.close()) == 0
        assert await soon(sub.recv()) == bytes(2_000_000)
        (counted,) = sub.statistics().connections
        (source,) = counted.multicast.sources
        assert source.packets > 1000


async def test_a_multicast_endpoint_can_be_disconnected(endpoint: str) -> None:
    async with Sub() as sub, Pub() as pub:
        await sub.bind(endpoint)
        await sub.unbind(endpoint)
        await pub.connect(endpoint)
        await pub.disconnect(endpoint)
        assert sub.connected_count() == pub.connected_count() == 0


async def test_unsupported_multicast_use_is_refused(endpoint: str) -> None:
    async with (
        Push() as push,
        Pub(security=PlainClient("me", "secret")) as sealed,
        Pub(parity_group=3) as odd,
        Pub(parity_packets=2) as ungrouped,
    ):
        with pytest.raises(EndpointError, match="not for PUSH"):
            await push.connect(endpoint)
        with pytest.raises(EndpointError, match="PLAIN cannot protect"):
            await sealed.bind(endpoint)
        with pytest.raises(OptionError, match="power of two"):
            await odd.bind(endpoint)
        with pytest.raises(OptionError, match="needs parity_group"):
            await ungrouped.bind(endpoint)
        assert odd.connected_count() == 0


async def test_without_privilege_pgm_names_the_missing_capability(monkeypatch: pytest.MonkeyPatch) -> None:
    def refusing(*_: object) -> socket.socket:
        raise PermissionError(1, "Operation not permitted")

    async with Pub() as pub:
        with monkeypatch.context() as patched:
            patched.setattr("covey.transports.multicast.sockets.open_socket", refusing)
            with pytest.raises(ResourceError, match=r"CAP_NET_RAW.*epgm://"):
                await pub.connect("pgm://lo;239.192.1.1:5555")
        assert pub.connected_count() == 0


async def test_a_message_after_a_pause_leaves_before_the_event_loop_runs(endpoint: str) -> None:
    async with Pub(rate=50_000, linger=0) as pub:
        await pub.connect(endpoint)
        pub.send_nowait(b"frame")
        (link,) = pub.statistics().connections
        assert link.multicast.packets == 1


@pytest.mark.parametrize("kind", [Sub, XSub])
@pytest.mark.parametrize("again", ["connect", "bind"])
async def test_joining_an_endpoint_twice_repeats_no_message(
    endpoint: str, kind: type[Sub | XSub], again: str
) -> None:
    async with kind() as sub, Pub(rate=-1, linger=0) as pub:
        sub.subscribe()
        for end in (sub, pub):
            await end.connect(endpoint)
            await getattr(end, again)(endpoint)
        for message in (b"1", b"2", b"3"):
            await pub.send(message)
            assert await soon(sub.recv()) == message
        await sub.disconnect(endpoint)
        assert sub.connected_count() == 0
