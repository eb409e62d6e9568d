"""Which signals cancel a program, and which cancel its cleanup."""

from __future__ import annotations

import asyncio
import signal
import sys

import pytest

from covey.system.signals import StopSignals, is_crash, is_normal_end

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
