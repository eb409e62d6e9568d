"""Behaviour specific to blocking iterators; tests/contract covers what they share with asyncio."""

from __future__ import annotations

import gc
import signal
import subprocess
import sys
import threading
import traceback

import pytest

import covey as asynchronous
import covey.blocking as covey
from covey.blocking.program import Program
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
