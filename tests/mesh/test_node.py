"""Nodes on the loopback interface of an isolated network."""

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any
from uuid import uuid4

import pytest

from covey.errors import InterfaceError, NoRoute, OptionError, StateError
from covey.mesh import Entered, Event, Exited, Joined, Left, Node, Shout, Subscription, TopicMessage, Whisper
from covey.mesh.peers.record import PeerState
from covey.mesh.trust.secret import SecretTrust
from covey.mesh.zre.messages import WhisperMessage, encode
from covey.messaging import Dealer, Sub
from covey.messaging.events import HandshakeFailure
from covey.security.secret import Secret
from tests.waiting import event_of, until

Factory = Callable[..., Any]


async def take(subscription: Subscription, count: int = 1) -> list[TopicMessage]:
    async with asyncio.timeout(60):
        return [await anext(subscription) for _ in range(count)]


async def test_two_nodes_connect_exchange_messages_and_leave(enter: Factory) -> None:
    a = await enter("a", headers={"role": "sensor"})
    b = await enter("b")
    await asyncio.gather(a.wait_for_peers(1, timeout=60), b.wait_for_peers(1, timeout=60))
    a_events, b_events = a.events(), b.events()
    seen = (await event_of(b_events, Entered)).peer
    assert (seen.uuid, seen.name, seen.headers["role"]) == (a.uuid, "a", "sensor")
    await a.join("g")
    await event_of(b_events, Joined, group="g")
    await b.join("g")
    await event_of(a_events, Joined, group="g")
    await a.whisper(b.peers()[0] if b.peers()[0].name == "b" else "b", b"hello")
    assert (await event_of(b_events, Whisper)).data == b"hello"
    assert await b.shout("g", [b"1", b"2"]) == 1
    shout = await event_of(a_events, Shout)
    assert (shout.frames, shout.group, shout.peer.name) == ((b"1", b"2"), "g", "b")
    await b.leave("g")
    await event_of(a_events, Left, group="g")
    await b.__aexit__(None, None, None)
    assert (await event_of(a_events, Exited)).reason == "goodbye"
    assert a.peers() == ()


async def test_a_published_message_reaches_the_subscribers_of_its_topic(enter: Factory) -> None:
    a, b, c = [await enter(name) for name in "abc"]
    await asyncio.gather(*(node.wait_for_peers(2, timeout=60) for node in (a, b, c)))
    async with b.subscribe("temp/") as warm, c.subscribe("wind/") as windy:
        await a.wait_subscribed("temp/kitchen", timeout=60)
        assert await a.publish("temp/kitchen", b"21.5") == 1
        (message,) = await take(warm)
        assert (message.topic, message.data, message.sender.name) == ("temp/kitchen", b"21.5", "a")
        await a.wait_subscribed("wind/", timeout=60)
        await a.publish("wind/north", b"5")
        assert (await take(windy))[0].topic == "wind/north"
        assert await b.publish("nobody/wants", b"this") == 0
    assert a.statistics().published == 2
    assert b.statistics().received == 1


@pytest.mark.usefixtures("unhurried")
async def test_the_first_messages_of_a_new_node_are_not_lost(enter: Factory) -> None:
    a = await enter("a")
    async with a.subscribe("") as everything:
        b = await enter("b")
        await b.publish("first", b"words")
        await b.publish("second", {"x": 1})
        await b.__aexit__(None, None, None)
        first, second = await take(everything, 2)
        assert (first.topic, first.data, first.sender.uuid) == ("first", b"words", b.uuid)
        assert (second.topic, second.value, second.kept) == ("second", {"x": 1}, False)


@pytest.mark.usefixtures("unhurried")
async def test_the_last_message_before_leaving_is_not_lost(enter: Factory) -> None:
    a = await enter("a")
    async with a.subscribe("") as everything:
        b = await enter("b")
        await b.wait_subscribed("t", timeout=60)
        for number in range(500):
            await b.publish(f"t/{number}", b"x" * 1000)
        await b.__aexit__(None, None, None)
        messages = await take(everything, 500)
        assert [message.topic for message in messages] == [f"t/{number}" for number in range(500)]


@pytest.mark.usefixtures("unhurried")
@pytest.mark.parametrize("kind", [Whisper, Shout])
async def test_a_message_sent_just_before_leaving_is_received(enter: Factory, kind: type[Event]) -> None:
    a = await enter("a")
    await a.join("g")
    events = a.events()
    b = await enter("b")
    await b.wait_for_peers(1, timeout=60)
    await (b.whisper("a", b"only word") if kind is Whisper else b.shout("g", b"only word"))
    await b.__aexit__(None, None, None)
    assert (await event_of(events, kind)).data == b"only word"


@pytest.mark.integration
@pytest.mark.usefixtures("unhurried")
async def test_all_whispers_sent_before_leaving_arrive(enter: Factory) -> None:
    a = await enter("a")
    events = a.events()
    b = await enter("b")
    await b.wait_for_peers(1, timeout=60)
    await b.whisper("a", b"first")
    assert (await event_of(events, Whisper)).data == b"first"
    for number in range(2000):
        await b.whisper("a", b"%d" % number)
    await b.__aexit__(None, None, None)
    for number in range(2000):
        assert (await event_of(events, Whisper)).data == b"%d" % number
    assert (await event_of(events, Exited)).reason == "goodbye"


async def test_own_messages_are_received_only_on_request(enter: Factory) -> None:
    a = await enter("a", settle=0.0)
    async with a.subscribe("t", own=True) as own, a.subscribe("t") as others:
        assert await a.publish("t", b"x") == 0
        (message,) = await take(own)
        assert (message.sender.uuid, message.data) == (a.uuid, b"x")
        await others.aclose()
        assert [other async for other in others] == []


async def test_a_buffer_may_be_reused_after_publishing(enter: Factory) -> None:
    a = await enter("a", settle=0.0)
    async with a.subscribe("t", own=True) as own:
        buffer = bytearray(b"1")
        await a.publish("t", buffer)
        buffer[0:1] = b"2"
        await a.publish("t", memoryview(buffer))
        assert [message.data for message in await take(own, 2)] == [b"1", b"2"]


@pytest.mark.parametrize("nonsense", [None, 5, "text", [], [5]])
async def test_invalid_message_data_raises_a_clear_error(enter: Factory, nonsense: Any) -> None:
    a = await enter("a")
    with pytest.raises(TypeError, match="must be bytes-like, or a non-empty sequence"):
        await a.shout("g", nonsense)


async def test_leaving_ends_the_iterators_of_a_node(enter: Factory) -> None:
    a = await enter("a")
    events, subscription = a.events(), a.subscribe("")
    reading = [asyncio.create_task(anext(iterator, None)) for iterator in (events, subscription)]
    await asyncio.sleep(0)
    await a.__aexit__(None, None, None)
    async with asyncio.timeout(60):
        assert await asyncio.gather(*reading) == [None, None]


async def test_forever_returns_when_the_node_leaves(enter: Factory) -> None:
    a, b = await enter("a"), await enter("b")
    lasting = asyncio.create_task(a.forever())
    await a.wait_for_peers(1, timeout=60)
    await b.__aexit__(None, None, None)
    assert not lasting.done()
    await a.__aexit__(None, None, None)
    await asyncio.wait_for(lasting, 60)
    with pytest.raises(StateError):
        await a.forever()


async def test_a_late_event_reader_starts_with_the_current_peers(enter: Factory) -> None:
    a, b = await enter("a"), await enter("b")
    await b.join("g")
    first = a.events()
    await event_of(first, Joined, group="g")
    later = a.events()
    assert [type(await anext(later)) for _ in range(2)] == [Entered, Joined]
    async with later:
        pass
    assert [event async for event in later] == []


async def test_whispering_to_an_unknown_peer_raises_no_route(enter: Factory) -> None:
    a = await enter("a")
    for peer in (uuid4(), "nobody"):
        with pytest.raises(NoRoute):
            await a.whisper(peer, b"?")


async def test_an_ambiguous_peer_name_has_no_route(enter: Factory) -> None:
    a, _twin, other = await enter("a"), await enter("twin"), await enter("twin")
    await a.wait_for_peers(2, timeout=60)
    with pytest.raises(NoRoute):
        await a.whisper("twin", b"?")
    await a.whisper(other.uuid, b"x")
    await a.whisper(str(other.uuid), b"y")
    events = other.events()
    assert (await event_of(events, Whisper)).data == b"x"
    assert (await event_of(events, Whisper)).data == b"y"


async def test_ten_nodes_form_a_full_mesh(enter: Factory) -> None:
    nodes = await asyncio.gather(*(enter(f"n{number}") for number in range(10)))
    await asyncio.gather(*(node.wait_for_peers(9, timeout=60) for node in nodes))
    await asyncio.gather(*(node.join("g") for node in nodes))
    assert all(len(node.peers()) == 9 for node in nodes)


@pytest.mark.integration
async def test_a_burst_of_whispers_arrives_complete_and_in_order(enter: Factory) -> None:
    a, b = await enter("a"), await enter("b")
    await a.wait_for_peers(1, timeout=60)
    events = b.events()
    sending = asyncio.create_task(_whisper_numbers(a, 4000))
    got = [int((await event_of(events, Whisper)).data) for _ in range(4000)]
    await sending
    assert got == list(range(4000))


async def _whisper_numbers(node: Node, count: int) -> None:
    (peer,) = node.peers()
    for number in range(count):
        await node.whisper(peer, str(number).encode())


async def test_waiting_for_missing_peers_times_out(enter: Factory) -> None:
    a = await enter("a")
    with pytest.raises(TimeoutError):
        await a.wait_for_peers(1, timeout=0.05)
    with pytest.raises(TimeoutError):
        await a.wait_subscribed("t", timeout=0.05)


async def test_invalid_group_names_are_refused(enter: Factory) -> None:
    a = await enter("a")
    for group in ("", "g" * 256):
        with pytest.raises(OptionError):
            await a.join(group)
    with pytest.raises(TypeError):
        await a.shout("g", "text")


@pytest.mark.integration
async def test_meshes_do_not_see_each_other(loopback: str) -> None:
    secret = Secret.generate()
    options: list[dict[str, Any]] = [
        {"mesh": "lab"},
        {"mesh": "kitchen"},
        {"mesh": "lab", "secret": secret},
        {"mesh": "kitchen", "secret": secret},
        {"mesh": "lab", "secret": Secret.generate()},
    ]
    async with AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(Node(f"{index} {number}", interface=loopback, **settings))
            for index, settings in enumerate(options)
            for number in range(2)
        ]
        await asyncio.gather(*(node.wait_for_peers(1, timeout=60) for node in nodes))
        await asyncio.sleep(0.3)
        for node in nodes:
            assert [peer.name[0] for peer in node.peers()] == [node.name[0]]


@pytest.mark.integration
async def test_a_plain_sub_reads_the_topics_of_an_open_mesh(loopback: str) -> None:
    async with Node("a", interface=loopback, trust="open") as a, Sub() as plain:
        await plain.connect(f"tcp://127.0.0.1:{a.topics_port}")
        plain.subscribe(b"t")
        await a.wait_subscribed("t", timeout=60)
        await a.publish("t/1", b"x")
        async with asyncio.timeout(60):
            assert await plain.recv_multipart() == [b"t/1", b"x"]


@pytest.mark.integration
async def test_a_plain_sub_is_refused_by_a_secret_mesh(loopback: str) -> None:
    async with Node("a", interface=loopback, secret=Secret.generate(), settle=0.0) as a, Sub() as plain:
        await plain.connect(f"tcp://127.0.0.1:{a.topics_port}")
        plain.subscribe(b"")
        with pytest.raises(TimeoutError):
            await a.wait_subscribed("t", timeout=0.3)
        assert await a.publish("t", b"secret") == 0
        await until(lambda: a.statistics().refused)


async def test_a_member_cannot_impersonate_another(loopback: str) -> None:
    secret = Secret.generate()
    options: dict[str, Any] = {"mesh": "lab", "secret": secret, "interface": loopback}
    async with Node("a", **options) as a, Node("b", **options) as b:
        await asyncio.gather(a.wait_for_peers(1, timeout=60), b.wait_for_peers(1, timeout=60))
        events = a.events()
        await event_of(events, Entered)
        (victim,) = b.peers()
        assert victim.public_key is not None
        thief = SecretTrust(secret, "lab")
        stolen = Dealer(
            routing_id=b"\x01" + b.uuid.bytes, security=thief.client_security(victim.public_key), linger=0
        )
        honest = Dealer(
            routing_id=b"\x01" + uuid4().bytes, security=thief.client_security(victim.public_key), linger=0
        )
        async with stolen, honest, stolen.events() as thefts:
            await stolen.connect(victim.endpoint)
            await stolen.send_multipart(encode(WhisperMessage((b"I am b",)), 2))
            await honest.connect(victim.endpoint)
            async with asyncio.timeout(60):
                await honest.wait_connected()
                while not isinstance(await anext(thefts), HandshakeFailure):
                    pass
            await until(lambda: a.statistics().refused)
            assert stolen.connected_count() == 0
        await b.whisper(a.uuid, b"b itself")
        assert (await event_of(events, Whisper)).data == b"b itself"


async def test_garbage_and_half_open_connections_do_not_affect_peers(enter: Factory) -> None:
    a, b = await enter("a"), await enter("b")
    await asyncio.gather(a.wait_for_peers(1, timeout=60), b.wait_for_peers(1, timeout=60))
    (target,) = b.peers()
    writers = []
    for greeting in (
        b"",
        b"GET / HTTP/1.1\r\n\r\n",
        bytes(64),
        b"\xff" + bytes(8) + b"\x7f\x03" + bytes(53),
        b"\xff" * 200,
    ):
        for port in (int(target.endpoint.rpartition(":")[2]), a.topics_port):
            _, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(greeting)
            writers.append(writer)
    events = a.events()
    await b.whisper(a.uuid, b"still here")
    assert (await event_of(events, Whisper)).data == b"still here"
    for writer in writers:
        writer.close()
    assert a.statistics().malformed == 0
    assert [peer.name for peer in a.peers()] == ["b"]


async def test_a_secret_mesh_logs_no_warning(loopback: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)
    async with Node("a", mesh="lab", secret=Secret.generate(), interface=loopback):
        pass
    assert not caplog.records


async def test_an_unknown_interface_is_refused_and_leaves_nothing_open() -> None:
    node = Node("a", interface="nosuch0")
    with pytest.raises(InterfaceError):
        await node.__aenter__()
    with pytest.raises(StateError):
        node.peers()


async def test_nodes_discover_each_other_on_a_machine_without_a_network(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)
    async with Node("a") as one, Node("b"):
        await one.wait_for_peers(1, timeout=60)
        assert [peer.name for peer in one.peers()] == ["b"]
    assert "reach only this machine's nodes" in caplog.text


async def test_application_errors_propagate_unchanged(loopback: str) -> None:
    with pytest.raises(TimeoutError, match="0 of 1 peers"):
        async with Node("a", interface=loopback) as node:
            await node.wait_for_peers(1, timeout=0.01)
    with pytest.raises(ValueError, match="mine"):
        async with Node("a", interface=loopback) as node, node.subscribe("t"):
            raise ValueError("mine")


async def test_a_node_that_is_cancelled_closes(loopback: str) -> None:
    entered = asyncio.Event()

    async def stay() -> None:
        async with Node("a", interface=loopback):
            entered.set()
            await asyncio.sleep(60)

    task = asyncio.create_task(stay())
    await entered.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_a_node_can_be_entered_only_once(loopback: str) -> None:
    node = Node("a", interface=loopback)
    with pytest.raises(StateError):
        node.peers()
    async with node:
        with pytest.raises(StateError):
            await node.__aenter__()


def test_values_beyond_the_limits_of_zre_are_refused() -> None:
    with pytest.raises(OptionError, match="name"):
        Node("n" * 256)
    with pytest.raises(OptionError, match="headers"):
        Node("n", headers={"h" * 256: ""})
    with pytest.raises(TypeError, match="headers"):
        Node("n", headers={"port": 80})  # type: ignore[dict-item]
    with pytest.raises(OptionError, match="evasive"):
        Node("n", evasive=5, expired=1)


def test_the_default_name_contains_the_host_name() -> None:
    assert Node().name
    assert "protected mesh 'covey'" in repr(Node())


async def test_cancelling_the_body_leaves_the_node_and_says_goodbye(loopback: str) -> None:
    async with Node("a", interface=loopback) as a:
        entered = asyncio.Event()

        async def other() -> None:
            async with Node("b", interface=loopback) as b:
                await b.wait_for_peers(1)
                entered.set()
                await asyncio.Event().wait()

        task = asyncio.create_task(other())
        async with asyncio.timeout(60):
            await entered.wait()
        await a.wait_for_peers(1, timeout=60)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert (await event_of(a.events(), Exited)).reason == "goodbye"


async def test_wall_clock_changes_do_not_affect_liveness(
    enter: Factory, loopback: str, secret: Secret | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = await enter("a", evasive=0.4, expired=4.0)
    b = await enter("b", evasive=0.4, expired=4.0)
    await asyncio.gather(a.wait_for_peers(1, timeout=60), b.wait_for_peers(1, timeout=60))
    a_events, b_events = a.events(), b.events()
    true_time, true_ns = time.time, time.time_ns
    for jump in (86_400, -86_400, 31_536_000, 0):
        monkeypatch.setattr(time, "time", lambda jump=jump: true_time() + jump)
        monkeypatch.setattr(time, "time_ns", lambda jump=jump: true_ns() + jump * 10**9)
        async with Node("guest", mesh="lab", trust=secret or "open", interface=loopback) as guest:
            await asyncio.gather(*(node.wait_for_peers(2, timeout=60) for node in (a, b, guest)))
        for events in (a_events, b_events):
            async with asyncio.timeout(60):
                async for event in events:
                    if isinstance(event, Exited):
                        assert (event.peer.name, event.reason) == ("guest", "goodbye")
                        break
    assert [peer.name for peer in a.peers()] == ["b"]
    assert [peer.name for peer in b.peers()] == ["a"]


async def test_waiting_calls_raise_when_the_node_leaves(loopback: str) -> None:
    async with Node("a", mesh="lab", interface=loopback) as node:
        waiting = [
            asyncio.create_task(node.wait_for_peers()),
            asyncio.create_task(node.wait_for_service("oven")),
        ]
        await asyncio.sleep(0)
    ended, _ = await asyncio.wait(waiting, timeout=60)
    assert [type(task.exception()) for task in ended] == [StateError, StateError]


async def test_the_error_for_an_ambiguous_name_explains_it(enter: Factory) -> None:
    a, _, _ = await enter("a"), await enter("twin"), await enter("twin")
    await a.wait_for_peers(2, timeout=60)
    with pytest.raises(NoRoute, match="or several have"):
        await a.whisper("twin", b"which?")


@pytest.mark.parametrize("count", [1, 100])
async def test_leaving_does_not_wait_for_departed_peers(enter: Factory, count: int) -> None:
    a = await enter("a")
    async with a.subscribe("t") as messages:
        b = await enter("b")
        for number in range(count):
            await b.publish("t", number)
        assert (await take(messages, count))[-1].value == count - 1
    events = b.events()
    await a.__aexit__(None, None, None)
    await event_of(events, Exited)
    assert not (b._runtime.connections.is_open and b._runtime.topics.publication.lacks_subscribers())
    b._runtime.shutdown._last_peer_at -= 1
    await b._runtime.discovery.absent.wait(
        lambda _: True
    )  # A new node without a census looks for busy members.
    await b.publish("t", "to nobody")
    turns = 0

    async def count_turns() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    counting = asyncio.create_task(count_turns())
    await b.__aexit__(None, None, None)
    counting.cancel()
    assert turns < 50  # it closes its tasks and sockets, and waits for no timer


@pytest.mark.integration
async def test_statistics_remain_available_after_leaving(enter: Factory) -> None:
    a, b = await enter("a", relay=False), await enter("b")
    await b.wait_for_peers(1, timeout=60)
    b._running.connections.table.records[a.uuid].state = PeerState.EVASIVE
    a._running.ports.stop_accepting()
    a._running.ports.close()
    await b.publish("t", 1)
    await b.whisper(a.uuid, b"x")
    await b.__aexit__(None, None, None)
    assert (b.statistics().published, b.statistics().undelivered) == (1, 1)
