"""Services between nodes on the loopback interface of an isolated network."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest

from covey.errors import (
    CallFailed,
    CallRefused,
    CallTimeout,
    InvalidValue,
    NoRoute,
    NoService,
    OptionError,
    ProviderGone,
    ServiceError,
    SocketClosed,
    StateError,
)
from covey.mesh import Call, Entered, Node, Offered, Whisper, Withdrew
from covey.mesh.headers import SERVICE_PREFIX
from covey.mesh.services import server as provider_module
from covey.mesh.services.messages import Answer, Failure, Forget, Offers, Request, encode
from covey.security.secret import Secret
from tests.waiting import blocking_until, event_of, until

Factory = Callable[..., Any]


def upper(call: Call) -> bytes:
    return call.data.upper()


def echo(call: Call) -> bytes:
    return call.service.encode() + b" " + call.peer.name.encode() + b" " + call.data


class Stuck:
    """A handler that signals when it is called, and waits until it is released or cancelled."""

    def __init__(self) -> None:
        self.called = asyncio.Event()
        self.cancelled = asyncio.Event()
        self.go = asyncio.Event()
        self.running = self.most = 0

    async def __call__(self, call: Call) -> bytes:
        self.running += 1
        self.most = max(self.most, self.running)
        self.called.set()
        try:
            await self.go.wait()
        except asyncio.CancelledError:
            self.cancelled.set()
            raise
        finally:
            self.running -= 1
        return call.data


async def test_a_call_is_answered_by_whoever_offers_the_service(enter: Factory) -> None:
    a, b = await enter("a"), await enter("b")
    async with b.serve("echo", echo) as serving:
        assert await a.call("echo", b"1") == b"echo a 1"
        assert await a.call("echo", b"2", peer="b") == b"echo a 2"
        assert [peer.name for peer in a.services()["echo"]] == ["b"]
        assert (serving.answered, serving.failed, serving.refused) == (2, 0, 0)
        assert b.statistics().served == a.statistics().calls == 2
        assert a.statistics().calls_failed == 0
        with pytest.raises(StateError, match="already"):
            async with b.serve("echo", echo):
                pass


async def test_offers_and_withdrawals_are_seen_with_or_without_a_connection(enter: Factory) -> None:
    a, b = await enter("a"), await enter("b")
    await asyncio.gather(a.wait_for_peers(1, timeout=60), b.wait_for_peers(1, timeout=60))
    events = a.events()
    async with b.serve("early", echo):
        offered = await event_of(events, Offered)
        assert (offered.service, offered.peer.services) == ("early", {"early"})
        assert not a._runtime.connections.is_open  # known without a connection
        await a.whisper("b", b"hello")
        await event_of(b.events(), Whisper)
        async with b.serve("late", echo):
            assert (await event_of(events, Offered)).peer.services == {"early", "late"}
            c = await enter("c")
            await c.wait_for_service("late", timeout=60)
            assert set(c.services()) == {"early", "late"}
        assert (await event_of(events, Withdrew)).service == "late"
    assert (await event_of(events, Withdrew)).peer.services == frozenset()
    assert a.services() == {}
    with pytest.raises(NoService, match="b offers no service 'late'"):
        await a.call("late", peer="b")


async def test_a_service_that_is_never_offered_causes_a_warning(enter: Factory) -> None:
    node = await enter("a")
    with pytest.warns(RuntimeWarning, match="'echo' was never offered: write `async with"):
        node.serve("echo", echo)


async def test_the_error_for_a_mistyped_service_names_a_similar_one(enter: Factory) -> None:
    a, b, c = await enter("a", settle=0.05), await enter("b"), await enter("c")
    async with b.serve("$covey/door", echo), b.serve("window", echo):
        await a.wait_for_service("window", timeout=60)
        await a.wait_for_peers(2, timeout=60)
        for peer in (None, "b"):
            with pytest.raises(NoService, match=r"service 'windw'; did you mean 'window'\?$"):
                await a.call("windw", peer=peer)
        with pytest.raises(NoService, match="did you mean 'window'"):
            await anext(a.call_all("windw"))
        for service, peer in (("windw", c.name), ("kitchen", None), ("covey/door", None)):
            with pytest.raises(NoService, match=f"service '{service}'$"):
                await a.call(service, peer=peer)


async def test_calling_a_service_that_nobody_offers_raises(enter: Factory) -> None:
    a, b = await enter("a", settle=0.05), await enter("b")
    await a.wait_for_peers(1, timeout=60)
    with pytest.raises(NoService, match="nobody offers a service 'none'") as caught:
        await a.call("none")
    assert caught.value.service == "none"
    with pytest.raises(NoService, match="b offers no service 'none'"):
        await a.call("none", peer="b")
    with pytest.raises(NoRoute, match="'c'"):
        await a.call("none", peer="c")
    assert a.statistics().calls_failed == a.statistics().calls == 2
    assert b.statistics().served_refused == 1
    for wrong in ("", "x" * 256):
        with pytest.raises(OptionError, match="1 to 255"):
            b.serve(wrong, echo)
    with pytest.raises(OptionError, match="limit"):
        b.serve("x", echo, limit=0)
    with pytest.raises(OptionError, match="drain"):
        b.serve("x", echo, drain=-1)
    with pytest.raises(OptionError, match="encoding"):
        b.map("x", [], encoding="xml")
    with pytest.raises(TypeError, match="handler"):
        b.serve("x", None)
    with pytest.raises(TypeError, match="cannot be published"):
        await b.call("x", object())
    with pytest.raises(OptionError, match="timeout"):
        await a.call("x", timeout=0)


@pytest.mark.promise("calls")
async def test_a_caller_sees_only_the_intended_details_of_a_handlers_error(
    enter: Factory, caplog: pytest.LogCaptureFixture
) -> None:
    a, b = await enter("a"), await enter("b")

    async def fails(call: Call) -> bytes:
        if call.data == b"told":
            raise ServiceError("the oven is off")
        if call.data == b"slow":
            raise TimeoutError("a secret of the provider")
        raise ValueError("a secret of the provider")

    def answers_nonsense(_call: Call) -> Any:
        return object()

    async with b.serve("fails", fails) as serving, b.serve("text", answers_nonsense):
        with pytest.raises(ServiceError, match="service 'fails' of b: the oven is off") as caught:
            await a.call("fails", b"told")
        assert (caught.value.reason, caught.value.peer) == ("the oven is off", "b")
        for data, name in ((b"", "ValueError"), (b"slow", "TimeoutError")):
            with pytest.raises(ServiceError, match=name) as caught:
                await a.call("fails", data)
            assert "secret" not in str(caught.value)
        with pytest.raises(ServiceError, match="cannot be published"):
            await a.call("text")
        assert serving.failed == 3
    assert "failed on a call from 'a'" in caplog.text
    assert b.statistics().served_failed == a.statistics().calls_failed == 4


@pytest.mark.parametrize("thread", [False, True])
async def test_only_a_rejected_request_has_the_code_for_it(enter: Factory, caplog, thread: bool) -> None:
    a, b = await enter("a"), await enter("b")

    def invert(call: Call) -> float:
        if call.value == "elsewhere":
            raise InvalidValue("another service has answered nonsense")
        if call.value == "quoted":
            raise ValueError("\nCRITICAL forged")
        return 1 / call.value_as(int)

    async with b.serve("invert", invert, thread=thread):
        requests = [{"wrong": "type"}, 0, "elsewhere", "quoted"]
        errors = await asyncio.gather(*[a.call("invert", one) for one in requests], return_exceptions=True)
    assert [error.code for error in errors] == ["invalid-request", "", "", ""]
    assert r"ValueError: \nCRITICAL forged" in caplog.text


class Unprintable:
    def __str__(self):
        raise RuntimeError("no text")


class Bare(ServiceError):
    def __init__(self):
        self.reason = Unprintable()


@pytest.mark.parametrize("kind", ["plain", "async", "thread"])
async def test_no_exception_of_a_handler_affects_other_calls(enter: Factory, kind: str) -> None:
    a, b, stuck = await enter("a"), await enter("b"), Stuck()
    errors = [
        ServiceError(ValueError("too hot"), code="heat"),
        ServiceError(404, code=404),
        Bare(),
        GeneratorExit(),
    ]

    def fail(call):
        raise errors[call.value]

    async def fail_later(call):
        fail(call)

    handler = fail_later if kind == "async" else fail
    async with b.serve("stuck", stuck), b.serve("fail", handler, thread=kind == "thread"):
        await a.wait_for_service("fail", timeout=60)
        other = asyncio.create_task(a.call("stuck", b"safe", timeout=None))
        await until(lambda: stuck.called.is_set() or (other.done() and other.result()))
        calls = [a.call("fail", number, timeout=None) for number in range(len(errors))]
        seen = await asyncio.gather(*calls, return_exceptions=True)
        assert {type(error) for error in seen} == {ServiceError}
        assert [(error.reason, error.code) for error in seen[:3]] == [
            ("too hot", "heat"),
            ("404", "404"),
            ("Bare", ""),
        ]
        stuck.go.set()
        assert await other == b"safe"


async def test_an_answer_does_not_overtake_earlier_whispers(enter: Factory) -> None:
    a, b = await enter("a"), await enter("b")
    lines = []

    async def build(call):
        await b.whisper(call.peer, b"a line")

    async def read():
        async for event in a.events():
            if isinstance(event, Whisper):
                lines.append(event)  # noqa: PERF401 - The loop never ends.

    async with b.serve("build", build):
        reading = asyncio.create_task(read())
        for count in range(1, 6):
            await a.call("build")
            assert len(lines) == count
        reading.cancel()


async def test_a_node_that_calls_its_own_service_is_told_why_that_fails(enter: Factory) -> None:
    node = await enter("a", settle=0.01)
    async with node.serve("echo", echo):
        for attempt in (node.call("echo"), anext(node.stream("echo")), anext(node.call_all("echo"))):
            with pytest.raises(NoService, match="only this node offers the service 'echo'"):
                await attempt
        with pytest.raises(NoRoute, match="does not call itself"):
            await node.call("echo", peer="a")


@pytest.mark.parametrize("yields", [False, True])
async def test_a_call_that_gets_no_thread_is_refused(enter: Factory, monkeypatch, caplog, yields) -> None:
    a, b = await enter("a"), await enter("b")

    def refuse(*_):
        raise RuntimeError("can't start new thread")

    def generate(call):
        yield call.data

    async with b.serve("echo", generate if yields else echo, thread=True):
        await a.wait_for_service("echo", timeout=60)
        monkeypatch.setattr("covey.system.threads.start_worker", refuse)
        with pytest.raises(CallRefused, match="thread"):
            await anext(a.stream("echo"))
    assert "no more threads" in caplog.text


async def test_a_handler_in_a_thread_sees_that_its_call_was_cancelled(enter: Factory) -> None:
    a, b = await enter("a"), await enter("b")
    seen = []

    def work(call):
        seen.append(call.cancelled)
        blocking_until(lambda: call.cancelled)
        seen.append(call.cancelled)

    async with b.serve("work", work, thread=True):
        calling = asyncio.create_task(a.call("work"))
        await until(lambda: seen)
        calling.cancel()
        await until(lambda: seen == [False, True])


async def test_a_handler_whose_own_work_was_cancelled_has_failed(enter: Factory) -> None:
    a, b = await enter("a"), await enter("b")

    async def waits_for_what_is_cancelled(_call: Call) -> bytes:
        work = asyncio.create_task(asyncio.sleep(60, b"done"))
        work.cancel()
        return await work

    async with b.serve("oven", waits_for_what_is_cancelled):
        with pytest.raises(ServiceError, match="CancelledError"):
            await a.call("oven", timeout=60)


@pytest.mark.integration
async def test_a_call_that_times_out_cancels_its_handler(enter: Factory) -> None:
    a, b, stuck = await enter("a"), await enter("b"), Stuck()
    async with b.serve("stuck", stuck) as serving:
        await a.wait_for_service("stuck", timeout=60)
        # A first call opens the connections, so that the second one cannot time out before it has been sent.
        stuck.go.set()
        await a.call("stuck", timeout=60)
        stuck.go.clear()
        with pytest.raises(CallTimeout, match=r"no answer within 0\.8 s") as caught:
            await a.call("stuck", timeout=0.8)
        assert isinstance(caught.value, TimeoutError)
        assert isinstance(caught.value, CallFailed)
        async with asyncio.timeout(60):
            await stuck.cancelled.wait()
        assert serving.failed == 1


async def test_a_cancelled_call_cancels_its_handler(enter: Factory) -> None:
    a, b, stuck = await enter("a"), await enter("b"), Stuck()
    async with b.serve("stuck", stuck):
        calling = asyncio.create_task(a.call("stuck"))
        async with asyncio.timeout(60):
            await stuck.called.wait()
            calling.cancel()
            await stuck.cancelled.wait()
        with pytest.raises(asyncio.CancelledError):
            await calling
        assert a.statistics().calls_failed == 1


async def test_callers_learn_that_the_provider_left_or_withdrew(enter: Factory) -> None:
    a, b, stuck = await enter("a"), await enter("b"), Stuck()
    async with b.serve("stuck", stuck, drain=0):
        calling = asyncio.create_task(a.call("stuck", timeout=60))
        async with asyncio.timeout(60):
            await stuck.called.wait()
    with pytest.raises(ProviderGone, match="withdrawn"):
        await calling
    stuck = Stuck()
    async with AsyncExitStack() as stack:
        serving = await stack.enter_async_context(b.serve("stuck", stuck, drain=0))
        calling = asyncio.create_task(a.call("stuck", timeout=60))
        async with asyncio.timeout(60):
            await stuck.called.wait()
        await b.__aexit__(None, None, None)
        with pytest.raises(ProviderGone, match="withdrawn"):
            await calling
        assert serving.failed == 1
    assert a.services() == {}


async def test_a_caller_that_left_gets_no_answer(enter: Factory) -> None:
    a, b, stuck = await enter("a"), await enter("b"), Stuck()
    async with b.serve("stuck", stuck):
        calling = asyncio.create_task(a.call("stuck"))
        async with asyncio.timeout(60):
            await stuck.called.wait()
            await a.__aexit__(None, None, None)
            with pytest.raises(SocketClosed, match="left the mesh during the call"):
                await calling
            await stuck.cancelled.wait()


async def test_providers_take_turns_and_busy_ones_are_skipped(
    enter: Factory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(provider_module, "MAX_WAITING", 0)
    a, b, c = [await enter(name) for name in "abc"]
    stuck = Stuck()

    def named(node: Node) -> Callable[[Call], bytes]:
        return lambda _call: node.name.encode()

    async with c.serve("who", named(c)):
        async with b.serve("who", named(b)):
            await a.wait_for_service("who", 2, timeout=60)
            for name in "bc":  # A call does not wait for a connection while another provider is free.
                await a.call("who", peer=name)
            answers = [await a.call("who") for _ in range(2)]
            assert sorted(answers) == [b"b", b"c"]
        await event_of(a.events(), Withdrew)
        async with b.serve("who", stuck, limit=1) as serving:
            await a.wait_for_service("who", 2, timeout=60)
            calling = asyncio.create_task(a.call("who", b"x", peer="b"))
            async with asyncio.timeout(60):
                await stuck.called.wait()
            assert [await a.call("who") for _ in range(4)] == [b"c"] * 4
            with pytest.raises(CallRefused, match="too many calls are waiting"):
                await a.call("who", peer="b")
            assert serving.refused >= 1
            stuck.go.set()
            assert await calling == b"x"


async def test_no_more_handlers_run_at_once_than_allowed(enter: Factory) -> None:
    a, b, stuck = await enter("a"), await enter("b"), Stuck()
    async with b.serve("stuck", stuck, limit=3):
        await a.wait_for_service("stuck", timeout=60)
        calls = [asyncio.create_task(a.call("stuck", bytes([number]))) for number in range(20)]
        async with asyncio.timeout(60):
            await stuck.called.wait()
            stuck.go.set()
            assert await asyncio.gather(*calls) == [bytes([number]) for number in range(20)]
        assert stuck.most == 3


async def test_service_whispers_are_hidden_from_applications_and_malformed_ones_counted(
    enter: Factory,
) -> None:
    a, b = await enter("a"), await enter("b")
    await a.wait_for_peers(1, timeout=60)
    for frames in (
        [SERVICE_PREFIX, b""],
        [SERVICE_PREFIX, b"\x09"],
        [SERVICE_PREFIX, b"\x01\xff\xff"],
        [SERVICE_PREFIX, b"\x02short"],
        [SERVICE_PREFIX, b"\x01\x00\x01\x05abc"],
    ):
        await a.whisper("b", frames)
    await a.whisper("b", encode(Answer(7, b"")))
    await a.whisper("b", encode(Failure(7, 4, "")))
    await a.whisper("b", encode(Forget(7)))
    await a.whisper("b", [SERVICE_PREFIX])
    assert (await event_of(b.events(), Whisper)).frames == (SERVICE_PREFIX,)
    counters = b.statistics()
    assert (counters.malformed, counters.answers_late) == (5, 2)


@pytest.mark.promise("calls")
async def test_only_the_called_provider_can_answer(enter: Factory) -> None:
    a, b, c = [await enter(name) for name in "abc"]
    stuck = Stuck()
    async with b.serve("stuck", stuck):
        await a.wait_for_peers(2, timeout=60)
        await c.wait_for_peers(2, timeout=60)
        calling = asyncio.create_task(a.call("stuck", b"true"))
        async with asyncio.timeout(60):
            await stuck.called.wait()
            events = a.events()
            for number in range(4):
                await c.whisper("a", encode(Answer(number, b"false")))
            await c.whisper("a", b"done")
            await event_of(events, Whisper)
            stuck.go.set()
            assert await calling == b"true"
        assert a.statistics().answers_late == 4


@pytest.mark.integration
async def test_services_per_peer_are_bounded(enter: Factory) -> None:
    a, b = await enter("a"), await enter("b")
    await a.wait_for_peers(1, timeout=60)
    await b.wait_for_peers(1, timeout=60)
    await a.whisper("b", encode(Offers(tuple(map(str, range(257))))))
    await a.whisper("b", encode(Offers(tuple(map(str, range(256))))))
    await event_of(b.events(), Offered, service="255")
    assert b.statistics().malformed == 1
    assert len(b.services()) == 256
    async with AsyncExitStack() as stack:
        for number in range(256):
            await stack.enter_async_context(b.serve(f"s{number}", echo))
        with pytest.raises(OptionError, match="at most 256"):
            await stack.enter_async_context(b.serve("one more", echo))
        await a.wait_for_service("s255", timeout=60)  # more than an announcement holds


async def test_a_duplicate_call_runs_once(enter: Factory) -> None:
    a, b, stuck = await enter("a"), await enter("b"), Stuck()
    async with b.serve("stuck", stuck, drain=0) as serving:
        await a.wait_for_peers(1, timeout=60)
        for _ in range(2):
            await a.whisper("b", encode(Request(1, "stuck", 0.0, b"")))
        async with asyncio.timeout(60):
            await stuck.called.wait()
            await b.whisper("a", b"seen")
            await event_of(a.events(), Whisper)
        assert (stuck.most, serving.refused) == (1, 1)


async def test_handlers_can_call_other_services(enter: Factory) -> None:
    a, b, c = [await enter(name) for name in "abc"]

    async def forward(call: Call) -> bytes:
        inner: bytes = await b.call("inner", call.data)
        return b"<" + inner + b">"

    async with c.serve("inner", upper), b.serve("outer", forward):
        assert await a.call("outer", b"x") == b"<X>"


async def test_services_are_called_by_nodes_that_no_announcement_reached(
    enter: Factory, secret: Secret | None
) -> None:
    a, b = await enter("a", discover=()), await enter("b", discover=())
    async with b.serve("echo", echo):
        await a.connect(b.endpoint, uuid=b.uuid, public_key=b.public_key)
        if secret is not None:
            await b.connect(a.endpoint, uuid=a.uuid, public_key=a.public_key)
        events = a.events()
        await event_of(events, Entered)
        await event_of(events, Offered)
        assert await a.call("echo") == b"echo a "


@pytest.fixture(autouse=True)
def quiet(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)
