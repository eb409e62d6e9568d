"""Containment of unexpected errors that peers' data may trigger."""

import asyncio
import errno
import inspect
import logging

import pytest

from covey.util import unexpected

pytestmark = pytest.mark.unexpected_errors


def test_an_error_is_counted_and_logged_once_per_location_and_type(
    caplog: pytest.LogCaptureFixture,
) -> None:
    before = unexpected.count()
    for _ in range(3):
        with unexpected.contained("a test message"):
            raise ValueError("made up")
    with unexpected.contained("a test message"):
        raise KeyError("made up")
    assert unexpected.count() == before + 4
    assert [record.levelno for record in caplog.records] == [logging.ERROR] * 2
    assert "made up" in caplog.text


def test_non_errors_propagate() -> None:
    with pytest.raises(KeyboardInterrupt), unexpected.contained("a test message"):
        raise KeyboardInterrupt


@pytest.mark.integration
async def test_failing_work_is_restarted() -> None:
    runs = 0

    async def work() -> None:
        nonlocal runs
        runs += 1
        if runs < 3:
            raise RuntimeError("made up")

    async with asyncio.timeout(60):
        await unexpected.keep_running("a test", work)
    assert runs == 3


@pytest.mark.parametrize(("reset_after", "pauses"), [(3600.0, [0.1, 0.2, 0.4]), (-1.0, [0.1, 0.1, 0.1])])
async def test_the_delay_grows_only_while_failures_come_quickly(
    monkeypatch: pytest.MonkeyPatch, reset_after: float, pauses: list[float]
) -> None:
    waited = []

    async def sleep(seconds: float) -> None:
        waited.append(seconds)

    async def work() -> None:
        if len(waited) < 3:
            raise RuntimeError("made up")

    monkeypatch.setattr(asyncio, "sleep", sleep)
    await unexpected.keep_running("a test", work, reset_after)
    assert waited == pauses


async def test_one_failing_task_does_not_end_the_others() -> None:
    async def fail() -> None:
        raise RuntimeError("made up")

    async def succeed() -> str:
        await asyncio.sleep(0.01)
        return "done"

    async with unexpected.ContainedTasks() as tasks:
        other = tasks.create_task(succeed(), name="other")
        failing = tasks.create_task(fail(), name="failing")
        tasks.create_task(succeed()).cancel()
        assert (await other, await failing) == ("done", None)


async def test_the_exit_of_a_group_cancels_its_tasks_and_all_later_ones() -> None:
    async def start_another_at_the_end() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            started.append(tasks.create_task(asyncio.Event().wait()))

    async with asyncio.timeout(60), unexpected.ContainedTasks() as tasks:
        started = [tasks.create_task(start_another_at_the_end())]
        await asyncio.sleep(0)
    started.append(tasks.create_task(asyncio.Event().wait()))
    await asyncio.wait(started)
    assert [task.cancelled() for task in started] == [True] * 3


async def test_a_late_task_leaves_no_unawaited_coroutine_if_the_loop_ends_after_its_only_step() -> None:
    async with unexpected.ContainedTasks() as tasks:
        pass
    work = asyncio.Event().wait()
    task = tasks.create_task(work)
    await asyncio.sleep(0)
    assert task.cancelled()
    assert inspect.getcoroutinestate(work) == inspect.CORO_CLOSED


async def test_stopping_a_task_waits_for_its_cleanup_despite_a_cancellation() -> None:
    async def clean_up_slowly() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            stopping.cancel()
            for _ in range(10):
                await asyncio.sleep(0)

    task = asyncio.create_task(clean_up_slowly())
    stopping = asyncio.create_task(unexpected.stop_task(task))
    await asyncio.wait([stopping])
    assert (stopping.cancelled(), task.done()) == (True, True)


async def test_the_first_coroutine_to_finish_cancels_the_others_and_its_error_is_raised() -> None:
    ended = []

    async def wait() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(True)

    async def fail() -> None:
        raise ConnectionError("lost")

    with pytest.raises(ConnectionError, match="lost"):
        await unexpected.run_until_one_ends(wait(), fail())
    assert ended == [True]


@pytest.mark.parametrize("turns", range(4))
async def test_a_cancellation_that_comes_with_an_error_is_not_lost(turns: int) -> None:
    failing = asyncio.Event()

    async def fail() -> None:
        await failing.wait()
        raise ConnectionError

    async def clean_up_slowly() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            for _ in range(10):
                await asyncio.sleep(0)

    task = asyncio.create_task(unexpected.run_until_one_ends(fail(), clean_up_slowly()))
    await asyncio.sleep(0)
    failing.set()
    for _ in range(turns):
        await asyncio.sleep(0)
    await unexpected.stop_task(task)
    assert task.cancelled()


@pytest.mark.parametrize(
    ("error", "limit"),
    [(OSError(errno.EMFILE, "no"), "open files"), (RuntimeError("can't start new thread"), "threads")],
)
def test_an_exhausted_limit_is_named_and_not_called_a_bug(caplog, error, limit):
    with unexpected.contained(f"a test of {limit}"):
        raise error
    assert "ulimit" in caplog.text
    assert "report" not in caplog.text


async def test_a_late_task_does_not_start_under_an_eager_task_factory() -> None:
    async def work() -> None:
        started.append(True)

    started: list[bool] = []
    async with unexpected.ContainedTasks() as tasks:
        pass
    loop = asyncio.get_running_loop()
    factory = loop.get_task_factory()
    loop.set_task_factory(asyncio.eager_task_factory)
    task = tasks.create_task(work())
    loop.set_task_factory(factory)
    await asyncio.wait([task])
    assert (task.cancelled(), started) == (True, [])
