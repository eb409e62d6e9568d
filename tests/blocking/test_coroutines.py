"""The application's `async def` functions never run under the loop's lock."""

import asyncio
import contextvars
import queue
import sys
import threading

import pytest

import covey.blocking as covey
from covey.blocking.signals import Lock
from covey.security.mechanism import AuthenticationReply
from tests.waiting import blocking_until

SECRET = covey.Secret.generate()


@pytest.fixture(scope="module")
def nodes():
    options = {"secret": SECRET, "interface": "lo"}
    with covey.Node("provider", **options) as provider, covey.Node("user", **options) as user:
        yield provider, user


@pytest.fixture
def serve(nodes, request):
    """Return a function that offers a handler, and returns the name of its service."""
    provider, user = nodes

    def offer(handler):
        service = provider.serve(request.node.name, handler, drain=0).open()
        request.addfinalizer(service.close)
        user.wait_for_service(service.name, timeout=60)
        return service.name

    return offer


async def is_locked(_=None):
    before = Lock.is_any_held()
    await asyncio.sleep(0)
    return before or Lock.is_any_held()


async def yield_is_locked(_=None):
    yield await is_locked()


async def return_generator(_):
    return (Lock.is_any_held() for _ in "a")


@pytest.mark.parametrize(
    "handler",
    [is_locked, lambda _: is_locked(), yield_is_locked, lambda _: yield_is_locked(), return_generator],
    ids=["async", "returns a coroutine", "yields", "returns an async generator", "returns a generator"],
)
def test_a_handler_runs_outside_the_lock(nodes, serve, handler):
    assert list(nodes[1].stream(serve(handler), timeout=60)) == [False]


def test_a_source_of_jobs_runs_outside_the_lock(nodes, serve):
    [result] = nodes[1].map(serve(lambda call: call.value), yield_is_locked())
    assert (result.job, result.value) == (False, False)


@pytest.mark.parametrize("wrap", [lambda function: function, covey.Asking], ids=["function", "Asking"])
def test_an_authenticator_runs_outside_the_lock(wrap):
    seen = queue.SimpleQueue()

    async def authenticate(_):
        seen.put(await is_locked())
        return AuthenticationReply(200, "OK")

    with (
        covey.Pull(security=covey.PlainServer(wrap(authenticate))) as pull,
        covey.Push(security=covey.PlainClient("a", "b")) as push,
    ):
        push.connect(pull.bind("tcp://127.0.0.1:*"))
        assert seen.get(timeout=60) is False


def test_a_callback_may_wait_for_a_lock_and_for_the_node(nodes, serve):
    user, echo = nodes[1], serve(lambda call: call.value)
    lock, entered, answers = threading.Lock(), threading.Event(), queue.SimpleQueue()

    async def callback(message):
        entered.set()
        with lock:
            answers.put(user.call(echo, message.value, timeout=60))

    with user.subscribe("t", own=True).on_message(callback):
        with lock:
            user.publish("t", 1)
            assert entered.wait(60)
            assert user.call(echo, 2, timeout=60) == 2
        assert answers.get(timeout=60) == 1


@pytest.mark.parametrize("method", ["call", "stream", "call_all", "map"])
def test_a_coroutine_that_would_block_the_service_it_calls_is_told_the_remedy(nodes, serve, method):
    provider, user = nodes
    inner = serve(is_locked)

    async def outer(_):
        with pytest.raises(covey.StateError, match="to_thread"):
            getattr(user, method)(inner, [1], timeout=60)
        return await asyncio.to_thread(user.call, inner, timeout=60)

    with user.serve(f"outer {method}", outer) as service:
        provider.wait_for_service(service.name, timeout=60)
        assert provider.call(service.name, timeout=60) is False


def test_a_coroutine_may_call_another_provider_of_an_async_service(nodes, serve):
    provider, user = nodes

    async def forward(call):
        return provider.call(call.service, timeout=60), user.call(call.service, peer="plain", timeout=60)

    name = serve(forward)
    with (
        covey.Node("plain", secret=SECRET, interface="lo") as other,
        other.serve(name, lambda _: 7),
    ):
        provider.wait_for_service(name, timeout=60)
        user.wait_for_service(name, 2, timeout=60)
        assert user.call(name, peer="provider", timeout=60) == [7, 7]


def test_a_coroutine_cannot_map_jobs_that_its_own_loop_produces(nodes, serve):
    async def handler(_):
        with pytest.raises(covey.StateError, match="as a list"):
            nodes[0].map("any", yield_is_locked())
        return "refused"

    assert nodes[1].call(serve(handler), timeout=60) == "refused"


def test_errors_reach_the_caller(nodes, serve):
    async def handler(call):
        yield 1
        raise covey.ServiceError("no more")

    items = nodes[1].stream(serve(handler), timeout=60)
    assert next(items) == 1
    with pytest.raises(covey.ServiceError, match="no more"):
        next(items)


@pytest.mark.parametrize("is_waiting", [False, True])
def test_a_generator_keeps_its_context_and_is_closed_with_its_stream(nodes, serve, is_waiting):
    variable, ended = contextvars.ContextVar("variable"), threading.Event()

    async def handler(call):
        token = variable.set(1)
        try:
            while True:
                yield variable.get()
                await asyncio.sleep(3600 if is_waiting else 0)
        finally:
            await asyncio.sleep(0)
            variable.reset(token)
            ended.set()

    with nodes[1].stream(serve(handler), timeout=60) as items:
        assert next(items) == 1
    assert ended.wait(60)


def test_a_call_that_was_cancelled_behind_a_blocking_handler_does_not_start(nodes):
    provider, user = nodes
    started, release = [], threading.Event()

    async def handler(call):
        started.append(call.value)
        release.wait(60)

    with provider.serve("block", handler) as service:
        user.wait_for_service("block", timeout=60)
        first = threading.Thread(target=user.call, args=("block", 1), kwargs={"timeout": 60})
        first.start()
        blocking_until(lambda: started)
        with pytest.raises(TimeoutError):
            user.call("block", 2, timeout=0.05)
        release.set()
        first.join()
        user.call("block", 3, timeout=60)
        blocking_until(lambda: not service.tasks)
    assert started == [1, 3]


async def leave(_):
    sys.exit(3)


async def yield_and_leave(_):
    yield 1
    sys.exit(3)


@pytest.mark.parametrize("handler", [leave, yield_and_leave])
def test_exit_in_a_handler_fails_only_its_call(nodes, serve, handler, caplog):
    with pytest.raises(covey.ServiceError, match="RuntimeError"):
        list(nodes[1].stream(serve(handler), timeout=60))
    blocking_until(lambda: "cannot end the program" in caplog.text)
