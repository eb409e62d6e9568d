"""An event loop that is driven by the threads that wait on it."""

import asyncio
import multiprocessing
import os
import signal
import threading
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest

import covey
from covey.blocking.loop import Loop
from tests.blocking.test_blocking import run
from tests.marks import forks_with_threads, not_on_windows
from tests.waiting import blocking_until


@pytest.fixture
def loop() -> Iterator[Loop]:
    made = Loop()
    yield made
    made.close()


def _after(seconds: float, result: object) -> Callable[[], Coroutine[Any, Any, object]]:
    return lambda: asyncio.sleep(seconds, result)


def test_a_thread_waits_for_a_result(loop: Loop) -> None:
    assert loop.run(_after(0.01, "done")) == "done"


def test_a_call_that_times_out_is_cancelled(loop: Loop) -> None:
    ended = []

    async def forever() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(True)

    with pytest.raises(TimeoutError):
        loop.run(forever, 0.01)
    assert ended


def test_an_error_reaches_the_waiting_thread(loop: Loop) -> None:
    async def fail() -> None:
        raise ValueError("no")

    with pytest.raises(ValueError, match="no"):
        loop.run(fail)


@not_on_windows("`os.kill` ends the process there; tests/platforms/windows presses Ctrl-C in a console")
def test_ctrl_c_ends_a_wait_and_leaves_the_loop_usable(loop: Loop) -> None:
    async def forever() -> None:
        threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGINT)).start()
        await asyncio.Event().wait()

    with pytest.raises(KeyboardInterrupt):
        loop.run(forever)
    assert loop.run(_after(0, 1)) == 1


def test_threads_share_a_loop(loop: Loop) -> None:
    results = []
    threads = [
        threading.Thread(target=lambda number=number: results.append(loop.run(_after(number / 50, number))))
        for number in range(5)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert sorted(results) == [0, 1, 2, 3, 4]


def test_a_call_reaches_a_thread_that_waits(loop: Loop) -> None:
    happened = asyncio.Event()

    def call() -> None:
        with loop:
            happened.set()

    threading.Timer(0.05, call).start()
    assert loop.run(happened.wait, 60)


def test_the_helper_runs_a_loop_that_no_thread_waits_on(loop: Loop) -> None:
    done = threading.Event()
    with loop:
        loop.call_later(0.02, done.set)
    assert done.wait(60)
    loop.run(_after(0, None))
    with loop:
        loop.call_later(0.02, done.clear)
    blocking_until(lambda: not done.is_set())


async def test_a_thread_with_a_running_loop_can_wait_too(loop: Loop) -> None:
    running = asyncio.get_running_loop()
    assert loop.run(_after(0, 1)) == 1
    assert asyncio.get_running_loop() is running


def test_sockets_in_two_loops_talk() -> None:
    here, there = Loop(), Loop()
    with here:
        push = covey.Push()
    with there:
        pull = covey.Pull()
    endpoint = there.run(lambda: pull.bind("tcp://127.0.0.1:*"))
    here.run(lambda: push.connect(endpoint))
    with here:
        push.send_nowait(b"hello")
    assert there.run(pull.recv, 60) == b"hello"
    here.run(push.close)
    there.run(pull.close)
    here.close()
    there.close()


def test_descriptors_are_used_again_after_a_loop_is_closed() -> None:
    for number in range(50):
        made = Loop()
        assert made.run(_after(0, number)) == number
        made.close()


def _in_child(results: multiprocessing.Queue) -> None:  # type: ignore[type-arg]
    made = Loop()
    results.put(made.run(_after(0.01, "from the child")))


@pytest.mark.integration
@forks_with_threads
def test_a_forked_process_has_a_helper_of_its_own(loop: Loop) -> None:
    loop.run(_after(0, None))
    context = multiprocessing.get_context("fork")
    results = context.Queue()
    child = context.Process(target=_in_child, args=(results,))
    child.start()
    assert results.get(timeout=60) == "from the child"
    child.join(60)


@pytest.mark.integration
def test_a_coroutine_may_run_another_loop_where_each_thread_has_one_task() -> None:
    """Python refuses to run a task of one loop inside a task of another."""
    program = """
        import asyncio
        from covey.blocking.loop import Loop
        async def main():
            loop, this = Loop(), asyncio.current_task()
            print(loop.run(lambda: asyncio.sleep(0, "done"), 10), asyncio.current_task() is this)
            loop.close()
        asyncio.run(main())
        """
    assert run(program) == "done True\n"
