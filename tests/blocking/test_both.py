"""Scenarios that run on both the asyncio and the blocking API."""

import inspect
from collections.abc import Callable, Coroutine, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

import covey
import covey.blocking
from tests.blocking.both import on_asyncio, on_blocking

SCENARIOS: list[Callable[..., Coroutine[Any, Any, None]]] = []


def scenario(function: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., Coroutine[Any, Any, None]]:
    SCENARIOS.append(function)
    return function


@scenario
async def pipeline(covey: Any, _: Path) -> None:
    async with covey.Push(sndhwm=10) as push, covey.Pull() as pull:
        endpoint = await pull.bind("tcp://127.0.0.1:*")
        await push.connect(endpoint)
        await push.send(b"one")
        await push.send_multipart([b"two", b"parts"])
        assert await pull.recv() == b"one"
        with pytest.raises(covey.MultipartMessage):
            await pull.recv()
        assert await pull.recv_multipart() == [b"two", b"parts"]
        with pytest.raises(covey.WouldBlock):
            pull.recv_nowait()
        await push.send_many([b"1", b"2"])
        async for message in pull:
            if message == b"2":
                break
        push.sndhwm = 20
        assert push.sndhwm == 20
        assert push.statistics().messages_sent == 4
    assert pull.closed
    with pytest.raises(covey.SocketClosed):
        await pull.recv()


@scenario
async def request_and_reply(covey: Any, _: Path) -> None:
    async with covey.Req() as req, covey.Rep() as rep:
        await req.connect(await rep.bind("tcp://127.0.0.1:*"))
        await req.send(b"question")
        assert await rep.recv() == b"question"
        await rep.send(b"answer")
        assert await req.recv() == b"answer"
        with pytest.raises(covey.StateError):
            await req.recv()


@scenario
async def publisher_and_subscriber(covey: Any, _: Path) -> None:
    async with covey.Pub() as pub, covey.Sub() as sub:
        sub.subscribe(b"a")
        await sub.connect(await pub.bind("tcp://127.0.0.1:*"))
        await pub.wait_subscribed(b"a")
        await pub.send(b"b: not wanted")
        await pub.send(b"a: wanted")
        assert await anext(sub) == b"a: wanted"


@scenario
async def numbered_peers(covey: Any, _: Path) -> None:
    async with covey.Client() as client, covey.Server() as server:
        await client.connect(await server.bind("tcp://127.0.0.1:*"))
        await client.send(b"hello")
        number, message = await server.recv_from()
        await server.send(message + b"!", routing_id=number)
        assert await client.recv() == b"hello!"


@scenario
async def protected_sockets(covey: Any, _: Path) -> None:
    keys = covey.CurveKeys.generate()
    asked = []

    def accepts(request: Any) -> bool:
        asked.append(request)
        return True

    security = covey.CurveServer(keys, authenticator=covey.Asking(accepts))
    async with covey.Pull(security=security) as pull, covey.Push() as push:
        client = covey.CurveClient(covey.CurveKeys.generate(), keys.public)
        await push.connect(await pull.bind("tcp://127.0.0.1:*"), security=client)
        await push.send(b"secret")
        assert await pull.recv() == b"secret"
    assert len(asked) == 1


@scenario
async def topics(covey: Any, _: Path) -> None:
    options = {"secret": covey.Secret.generate(), "interface": "lo"}
    async with covey.Node("a", **options) as a, covey.Node("b", **options) as b:
        await a.wait_for_peers(1, timeout=60)
        await a.publish("temp/kitchen", 20.5, keep=True)
        async with b.subscribe("temp/") as readings:
            async for reading in readings:
                assert (reading.topic, reading.value, reading.sender.name) == ("temp/kitchen", 20.5, "a")
                break
            await a.publish("temp/hall", {"celsius": 18})
            assert (await anext(readings)).value == {"celsius": 18}
            for number in range(100):
                await a.publish("temp/count", number)
            assert [(await anext(readings)).value for _ in range(50)] == list(range(50))
            await readings.aclose()
            with pytest.raises((StopIteration, StopAsyncIteration)):
                await anext(readings)
        assert [message.value for message in await b.get("temp/")] == [20.5]
        with pytest.raises(TimeoutError):
            await a.wait_for_peers(2, timeout=0.01)
        assert [peer.name for peer in a.peers()] == ["b"]


@scenario
async def groups_and_whispers(covey: Any, _: Path) -> None:
    options = {"secret": covey.Secret.generate(), "interface": "lo"}
    async with covey.Node("a", **options) as a, covey.Node("b", **options) as b:
        await a.wait_for_peers(1, timeout=60)
        events = b.events()
        await a.whisper("b", b"psst")
        async for event in events:
            if isinstance(event, covey.Whisper):
                break
        assert event.data == b"psst"
        with pytest.raises(covey.NoRoute):
            await a.whisper("nobody", b"")


@scenario
async def services(covey: Any, _: Path) -> None:
    options = {"secret": covey.Secret.generate(), "interface": "lo"}

    def double(call: Any) -> bytes:
        if not call.data:
            raise ValueError("nothing to double")
        return bytes(call.data * 2)

    async with covey.Node("a", **options) as a, covey.Node("b", **options) as b:
        async with a.serve("double", double) as serving:
            await b.wait_for_service("double", timeout=60)
            assert await b.call("double", b"12", timeout=60) == b"1212"
            with pytest.raises(covey.ServiceError, match="ValueError"):
                await b.call("double", timeout=60)
            assert (serving.answered, serving.failed) == (1, 1)
        with pytest.raises(TypeError):
            a.serve("double", b"no function")


@scenario
async def keeper_and_traffic(covey: Any, folder: Path) -> None:
    options = {"secret": covey.Secret.generate(), "interface": "lo"}
    async with covey.Node("a", **options) as a, covey.Node("b", **options) as b:
        await a.wait_for_peers(1, timeout=60)
        async with b.keeper("log/", folder / "log.sqlite"), b.traffic() as traffic:
            await a.wait_subscribed("log/x", timeout=60)
            await a.publish("log/x", "kept")
            while not [topic for topic in traffic.topics() if topic.topic == "log/x"]:
                await traffic.wait_change()


@scenario
async def typed_deletions(covey: Any, folder: Path) -> None:
    options = {"secret": covey.Secret.generate(), "interface": "lo"}
    expected = {Any: [b""], bytes | int: [b""], int | None: [None], int: []}
    async with (
        covey.Node("a", **options) as a,
        covey.Node("b", **options) as b,
        a.keeper("t*/**", folder / "a.db"),
    ):
        for number, (kind, deletions) in enumerate(expected.items()):
            topic, heard = f"t{number}/value", []
            async with (
                b.subscribe(f"t{number}/", type=kind) as one_by_one,
                b.subscribe(f"t{number}/", type=kind) as in_batches,
                b.subscribe(f"t{number}/", type=kind, latest=True) as latest,
                b.subscribe(f"t{number}/", type=kind).on_message(heard.append) as with_callback,
            ):
                assert await a.retain(topic, 1) == ["a"]
                for subscription in (one_by_one, in_batches, latest):
                    assert not (await anext(subscription)).deleted
                assert await a.clear(topic) == ["a"]
                await a.publish(f"t{number}/end", 2)
                wanted = [*((value, True) for value in deletions), (2, False)]
                batches = []
                while len(batches) < len(wanted):
                    batches += await in_batches.next_many()
                while not heard or heard[-1].value != 2:
                    await b.get("nothing")
                for messages in (
                    [await anext(one_by_one) for _ in wanted],
                    [await anext(latest) for _ in wanted],
                    batches,
                    heard[-len(wanted) :],
                ):
                    assert [(message.value, message.deleted) for message in messages] == wanted
                rejected = {one.rejected for one in (one_by_one, in_batches, latest, with_callback)}
                assert rejected == {0 if deletions else 1}
            assert await b.get(topic, type=kind) == []


@scenario
async def dns_sd(covey: Any, _: Path) -> None:
    async with covey.browse("_covey-test._tcp", interfaces="lo") as found:
        async with covey.advertise("printer", "_covey-test._tcp", 8080, interfaces="lo"):
            event = await anext(found)
            assert (event.service.name, event.service.port) == ("printer", 8080)
            assert found.services == [event.service]
        assert (await anext(found)).service.name == "printer"


@scenario
async def proxies(covey: Any, _: Path) -> None:
    async with covey.Pull() as frontend, covey.Push() as backend:
        proxy = covey.Proxy(frontend, backend)
        proxy.stop()
        await proxy.run()
        assert proxy.statistics().lost == 0
        with pytest.raises(covey.UsageError):
            await covey.proxy(backend, backend)


@scenario
async def sealed_groups(covey: Any, _: Path) -> None:
    async with covey.Node("a", secret=covey.Secret.generate(), interface="lo") as node:
        async with node.sealed_group("group") as group, covey.Radio(security=group.keys) as radio:
            assert radio.connected_count() == 0
            assert node.groups == {"sealed/group"}
        assert node.groups == set()


@scenario
async def wrong_use(covey: Any, _: Path) -> None:
    with pytest.raises(covey.OptionError):
        covey.Node("x" * 300)
    with pytest.raises(covey.StateError):
        covey.Node("a", secret=covey.Secret.generate()).peers()
    with pytest.raises(TypeError):
        covey.Push(1, 2)
    async with covey.Push() as push:
        with pytest.raises(covey.EndpointError):
            await push.connect("nowhere")
        with pytest.raises(TypeError):
            await push.send()


@pytest.mark.integration
@pytest.mark.parametrize("run", [on_asyncio, on_blocking])
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda kind: kind.__name__)
def test_both(run: Callable[..., None], scenario: Callable[..., Any], tmp_path: Path) -> None:
    run(scenario, tmp_path)


async def sending_from_a_generator(
    covey: Any, sender_type: str, receiver_type: str, error: type[Exception]
) -> None:
    def generate() -> Iterator[object]:
        buffer = bytearray()
        for body in (b"1", b"2", b"3"):
            buffer[:] = body
            yield [b"receiver", buffer] if sender_type == "Router" else buffer
        if error is LookupError:
            raise LookupError
        yield None  # The socket refuses this with a TypeError.

    options = {"routing_id": b"receiver"} if receiver_type == "Dealer" else {}
    async with getattr(covey, sender_type)() as sender, getattr(covey, receiver_type)(**options) as receiver:
        await receiver.connect(await sender.bind("inproc://generator"))
        await sender.wait_connected()
        if receiver_type == "Sub":
            receiver.subscribe(b"")
            await sender.wait_subscribed()
        elif receiver_type == "Dish":
            receiver.join("")
            await sender.wait_joined()
        with pytest.raises(error):
            await sender.send_many(generate())
        for body in (b"1", b"2", b"3"):
            assert await receiver.recv() == body
        await sender.send_many([[b"receiver", b"end"] if sender_type == "Router" else b"end"])
        assert await receiver.recv() == b"end"


@pytest.mark.parametrize("run", [on_asyncio, on_blocking])
@pytest.mark.parametrize("error", [LookupError, TypeError])
@pytest.mark.parametrize(
    "types",
    [
        ("Push", "Pull"),
        ("Scatter", "Gather"),
        ("Pub", "Sub"),
        ("XPub", "Sub"),
        ("Radio", "Dish"),
        ("Router", "Dealer"),
    ],
    ids="-".join,
)
def test_a_generator_may_reuse_its_buffer_and_fail(
    run: Callable[..., None], types: tuple[str, str], error: type[Exception]
) -> None:
    run(sending_from_a_generator, *types, error)


class LazySequence(Sequence):
    """Reads each item into the same buffer."""

    def __init__(self):
        self._buffer = bytearray()

    def __len__(self):
        return 3

    def __getitem__(self, index):
        self._buffer[:] = (b"1", b"2", b"3")[index]
        return self._buffer


async def sending_a_lazy_sequence(covey, method):
    async with covey.Push() as push, covey.Pull() as pull:
        await push.connect(await pull.bind("inproc://lazy"))
        if method == "send_many":
            await push.send_many(LazySequence())
        else:
            push.send_many_nowait(LazySequence())
        for body in (b"1", b"2", b"3"):
            assert await pull.recv() == body


@pytest.mark.parametrize("run", [on_asyncio, on_blocking])
@pytest.mark.parametrize("method", ["send_many", "send_many_nowait"])
def test_a_sequence_may_reuse_its_buffer(run, method):
    run(sending_a_lazy_sequence, method)


async def offering_more_than_fits(covey):
    messages = iter(LazySequence())
    async with covey.Push(sndhwm=2) as push, covey.Pull() as pull:
        await push.connect("inproc://offered")
        assert push.send_many_nowait(messages) == 2
        assert push.send_many_nowait(messages=messages) == 0
        await pull.bind("inproc://offered")
        for body in (b"1", b"2"):
            assert await pull.recv() == body
    with pytest.raises(covey.SocketClosed):
        push.send_many_nowait(messages)
    assert list(messages) == [b"3"]


@pytest.mark.parametrize("run", [on_asyncio, on_blocking])
def test_a_full_or_closed_socket_takes_nothing_from_a_generator(run):
    run(offering_more_than_fits)


async def losing_the_room_to_another_sender(covey):
    def generate():
        push.send_nowait(b"1")  # Another thread could do this at the same point.
        yield b"2"
        yield b"3"

    messages = generate()
    async with covey.Push(sndhwm=1) as push, covey.Pull() as pull:
        await push.connect("inproc://contested")
        assert push.send_many_nowait(messages) == 1
        assert push.send_many_nowait(messages) == 0
        await pull.bind("inproc://contested")
        await push.send_many(messages)
        for body in (b"1", b"2", b"3"):
            assert await pull.recv() == body


@pytest.mark.parametrize("run", [on_asyncio, on_blocking])
def test_a_message_is_not_lost_if_the_queue_fills_while_it_is_produced(run):
    run(losing_the_room_to_another_sender)


def test_the_names_are_the_same() -> None:
    assert set(covey.blocking.__all__) == set(covey.__all__)
    for name in covey.__all__:
        assert getattr(covey.blocking, name) is not None
    assert covey.blocking.Secret is covey.Secret
    assert covey.blocking.StateError is covey.StateError
    assert not hasattr(covey.blocking, "nothing")


@pytest.mark.parametrize("name", ["Node", "Push", "Sub"])
def test_completion_offers_what_the_asynchronous_object_does(name: str) -> None:
    made = getattr(covey.blocking, name)()
    offered = {attribute for attribute in dir(made) if not attribute.startswith("_")}
    assert offered - {
        attribute for attribute in dir(getattr(covey, name)()) if not attribute.startswith("_")
    } <= {
        "close",
        "next",
        "open",
    }
    assert {"__enter__", "connect", "open"} <= set(dir(made))


@pytest.mark.parametrize("name", ["Node", "Push", "Router", "Sub", "Peer", "Proxy"])
def test_signatures_match_and_blocking_methods_take_a_timeout(name: str) -> None:
    original, made = getattr(covey, name), getattr(covey.blocking, name)
    assert inspect.signature(made) == inspect.signature(original)
    for method in (attribute for attribute in dir(original) if not attribute.startswith("_")):
        function = getattr(original, method)
        if inspect.isfunction(function):
            signature = inspect.signature(getattr(made, method))
            assert signature.parameters.keys() >= inspect.signature(function).parameters.keys()
            assert "timeout" in signature.parameters or not inspect.iscoroutinefunction(function)
            assert "await" not in (getattr(made, method).__doc__ or "")
