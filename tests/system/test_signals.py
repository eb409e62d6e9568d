"""Which signals cancel a program, and which cancel its cleanup."""

import asyncio
import signal
import sys

import click
import pytest

from covey.system.signals import StopSignals, is_crash, is_failure, is_normal_end

pytestmark = pytest.mark.newest_python


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no SIGHUP")
@pytest.mark.parametrize("first", ["SIGHUP", "SIGTERM", "SIGINT"])
async def test_a_closing_terminal_does_not_cancel_the_cleanup(first):
    async def main():
        try:
            stop(signal.Signals[first])
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            stop(signal.SIGHUP)
            await asyncio.sleep(0.01)
        return "cleaned up"

    with StopSignals([]) as stop:
        assert await asyncio.create_task(stop.run(main())) == "cleaned up"


@pytest.mark.parametrize(
    ("error", "is_normal"),
    [
        (None, True),
        (SystemExit(), True),
        (GeneratorExit(), True),
        (SystemExit(1), False),
        (KeyboardInterrupt(), False),
        (OSError(), False),
    ],
)
def test_only_a_finished_program_ends_normally(error, is_normal):
    assert is_normal_end(error) == is_normal


def test_an_exit_from_the_handler_of_a_signal_is_no_normal_end():
    previous = signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        with pytest.raises(SystemExit) as raised:
            signal.raise_signal(signal.SIGTERM)
        assert not is_normal_end(raised.value)
    finally:
        signal.signal(signal.SIGTERM, previous)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (RuntimeError(), True),
        (BaseExceptionGroup("", [asyncio.CancelledError(), OSError()]), True),
        (None, False),
        (SystemExit(1), False),
        (click.exceptions.Exit(1), False),
        (KeyboardInterrupt(), False),
        (asyncio.CancelledError(), False),
    ],
)
def test_only_an_exception_is_a_crash(error, expected):
    assert is_crash(error) is expected


async def test_an_exception_after_sigterm_is_no_crash():
    async def main():
        stop(signal.SIGTERM)
        return is_crash(RuntimeError())

    with StopSignals([]) as stop:
        assert not await stop.run(main())


async def around(guarded, end):
    async def main():
        async with asyncio.TaskGroup() as group:
            group.create_task(end())
            await guarded()

    await asyncio.create_task(main())


async def sibling(guarded, end):
    async with asyncio.TaskGroup() as group:
        group.create_task(guarded())
        group.create_task(end())


async def body(guarded, end):
    async with asyncio.TaskGroup() as group:
        group.create_task(guarded())
        await end()


async def nested(guarded, end):
    await sibling(lambda: body(guarded, asyncio.Event().wait), end)


async def gathered(guarded, end):
    await asyncio.gather(guarded(), end())


@pytest.mark.parametrize("layout", [around, sibling, body, nested, gathered])
@pytest.mark.parametrize("fails", [True, False], ids=["exception", "cancellation"])
def test_a_task_is_cancelled_by_a_crash_only_if_another_one_has_raised(layout, fails):
    verdicts = []
    tasks = []

    async def guarded():
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError as error:
            verdicts.append((is_crash(error), is_failure(error)))
            raise

    async def end():
        for _ in range(5):
            await asyncio.sleep(0)
        if fails:
            raise RuntimeError
        tasks[0].cancel()  # Ctrl-C does the same.

    async def main():
        tasks.append(asyncio.current_task())
        with pytest.raises(ExceptionGroup):  # An error that was handled earlier does not count.
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.sleep("never"))
        await layout(guarded, end)

    with pytest.raises((RuntimeError, ExceptionGroup) if fails else asyncio.CancelledError):
        asyncio.run(main())
    assert verdicts == [(fails, fails)]
