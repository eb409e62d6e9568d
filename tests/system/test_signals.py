"""Which signals cancel a program, and which cancel its cleanup."""

from __future__ import annotations

import asyncio
import signal
import sys

import pytest

from covey.system.signals import StopSignals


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
