"""Behaviour specific to blocking iterators; tests/contract covers what they share with asyncio."""

import asyncio
import gc
import signal
import subprocess
import sys
import threading
import traceback
from dataclasses import dataclass

import numpy
import pytest

import covey as asynchronous
import covey.blocking as covey
from covey.blocking.program import Program
from covey.blocking.signals import Lock
from tests.waiting import blocking_until


@pytest.fixture
def pair(loopback):
    options = {"secret": covey.Secret.generate(), "interface": loopback}
    with covey.Node("a", **options) as a, covey.Node("b", **options) as b:
        yield a, b


def test_the_source_of_jobs_may_wait_for_their_results(pair):
    boss, worker = pair
    threads = set()

    def source(frames):
        for _ in range(3):
            threads.add(threading.current_thread())
            yield frames.next(timeout=60).value

    values = []
    with worker.serve("double", lambda call: 2 * call.value), boss.subscribe("frame") as frames:
        worker.publish("frame", 1, keep=True)
        for result in boss.map("double", source(frames)):
            values.append(result.value)
            worker.publish("frame", result.value, keep=True)
    assert values == [2, 4, 8]
    (reader,) = threads
    blocking_until(lambda: not reader.is_alive())


def test_a_stream_is_read_with_for_and_its_handler_may_use_the_node(pair):
    caller, provider = pair
    ended = threading.Event()

    def count(call):
        try:
            for number in range(call.value):
                yield [number, provider.name]
            raise covey.ServiceError("no more")
        finally:
            ended.set()

    with provider.serve("count", count):
        for _ in caller.stream("count", 10**9):
            break
        assert ended.wait(60)
        with caller.stream("count", 300) as stream:
            assert [next(stream) for _ in range(300)] == [[number, "b"] for number in range(300)]
            with pytest.raises(covey.ServiceError, match="no more"):
                next(stream)
        with caller.stream("count", 10**9) as stream:
            assert [next(stream)[0] for _ in range(300)] == list(range(300))
        assert list(stream) == []


_MAP_OF_STDIN = """
import sys
import covey.blocking as covey

# CPython forgets the interrupt if another thread still imports a module, as mDNS does soon after the start.
options = {"secret": covey.Secret.generate(), "interface": sys.argv[1], "discover": "beacon"}
with covey.Node("a", **options) as boss, covey.Node("b", **options) as worker:
    with worker.serve("echo", lambda call: call.data):
        for result in boss.map("echo", sys.stdin.buffer):
            print(result.value, flush=True)
"""


@pytest.mark.integration
def test_ctrl_c_ends_a_map_that_waits_for_standard_input(loopback):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", _MAP_OF_STDIN, loopback], text=True, **pipes) as program:
        print("job", file=program.stdin, flush=True)
        assert program.stdout.readline() == "b'job\\n'\n"
        program.send_signal(signal.SIGINT)
        assert program.stderr.read().endswith("\nKeyboardInterrupt\n")
        assert program.wait() == -signal.SIGINT


def test_a_callback_may_use_the_node_and_needs_no_reference(pair):
    a, b = pair
    a.subscribe("ping").on_message(lambda message: a.publish("pong", message.value + 1, keep=True))
    gc.collect()
    b.publish("ping", 1, keep=True)
    assert b.subscribe("pong").next(timeout=60).value == 2


@pytest.mark.parametrize("is_async", [False, True])
def test_a_callback_that_calls_exit_is_reported_and_goes_on(pair, caplog, is_async):
    done = threading.Event()

    def handle(message):
        if message.value == "quit":
            sys.exit()
        done.set()

    async def handle_async(message):
        handle(message)

    with pair[0].subscribe("t", own=True).on_message(handle_async if is_async else handle):
        pair[0].publish_many("t", ["quit", "next"])
        assert done.wait(20)
    blocking_until(lambda: "cannot end the program" in caplog.text)


def test_a_callback_goes_on_after_a_cancellation_of_its_own(pair):
    done = threading.Event()

    def handle(message):
        if message.value == "cancel":
            raise asyncio.CancelledError
        done.set()

    with pair[0].subscribe("t", own=True).on_message(handle):
        pair[0].publish_many("t", ["cancel", "next"])
        assert done.wait(20)


def test_a_timeout_of_the_source_keeps_its_text(pair):
    def source():
        raise TimeoutError("the database is slow")
        yield

    with pytest.raises(TimeoutError, match="database"):
        pair[0].map("nobody", source()).next(timeout=60)


def test_the_traceback_of_a_timeout_shows_no_internal_error(pair):
    with covey.Pull() as pull, covey.Dish() as dish, pair[0].subscribe("t") as messages:
        for read in (messages.next, messages.next_many, pull.recv, pull.next, dish.recv_with_group):
            with pytest.raises(TimeoutError) as caught:
                read(timeout=0.001)
            assert "During handling" not in "".join(traceback.format_exception(caught.value))


def test_a_waiting_thread_is_woken_for_the_end_of_a_burst():
    """The loop has no timers, so nothing else would wake it."""
    loop, done = Program(), []
    waiting = threading.Thread(target=loop.wait, args=(lambda: done, 120), daemon=True)
    waiting.start()
    blocking_until(lambda: loop.has_waiter)
    with loop:
        loop.can_wait = True
        loop.call_soon(done.append, True)
    blocking_until(lambda: not waiting.is_alive())
    loop.close()


def test_with_on_an_asyncio_node_names_the_blocking_api():
    with (
        pytest.raises(TypeError, match=r"import covey\.blocking"),
        asynchronous.Node("a", secret=covey.Secret.generate()),
    ):
        pass


def test_generic_classes_can_be_used_in_annotations():
    assert covey.Subscription[float].__origin__ is covey.Subscription
    assert covey.JobResult[bytes].__origin__ is covey.JobResult[bytes, int].__origin__ is covey.JobResult


@pytest.mark.parametrize(
    "read", [lambda messages: messages.next(timeout=60), lambda messages: messages.next_many(timeout=60)[0]]
)
def test_validators_run_outside_the_lock_and_ctrl_c_in_one_loses_nothing(pair, read):
    held = []

    @dataclass
    class Reading:
        value: int

        def __post_init__(self):
            held.append(Lock.is_any_held())
            if len(held) == 1:
                raise KeyboardInterrupt

    node, _ = pair
    with node.subscribe("t", own=True, type=Reading) as messages:
        node.publish_many("t", [{"value": "wrong"}, {"value": 1}])
        with pytest.raises(KeyboardInterrupt):
            read(messages)
        assert read(messages).value.value == 1
        assert messages.rejected >= 1
    assert not any(held)


def test_values_are_encoded_outside_the_lock(pair):
    held = []

    class Tensor:
        def __array__(self, *_, **__):
            held.append(Lock.is_any_held())
            return numpy.arange(3)

    node, provider = pair
    with provider.serve("sum", lambda call: int(call.value.sum())):
        node.wait_for_service("sum", timeout=60)
        assert node.call("sum", Tensor(), timeout=60) == 3
    for send in (node.publish, node.keep, node.last_words):
        send("t", Tensor())
    assert held
    assert not any(held)


def test_a_message_that_was_read_ahead_expires(pair):
    node, _ = pair
    with node.subscribe("t", own=True, max_age=60) as messages:
        node.publish_many("t", [1, 2])
        assert messages.next(timeout=60).value == 1
        messages.max_age = 1e-9
        with pytest.raises(TimeoutError):
            messages.next(timeout=0)
