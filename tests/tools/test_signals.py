import asyncio
import os
import signal
from collections.abc import Coroutine
from typing import Any

import pytest

from covey.tools.signals import run_daemon, run_interruptible
from tests.marks import not_on_windows

pytestmark = pytest.mark.newest_python


def test_a_coroutine_that_ends_gives_its_status() -> None:
    async def main() -> int:
        return 7

    assert run_interruptible(main) == 7


@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
@not_on_windows("`os.kill` ends the process there")
def test_a_signal_lets_context_managers_exit(number: signal.Signals, status: int) -> None:
    said = []

    async def main() -> int:
        try:
            os.kill(os.getpid(), number)
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            said.append("goodbye")
        return 0

    assert run_interruptible(main) == status
    assert said == ["goodbye"]


@not_on_windows("`os.kill` ends the process there")
def test_a_command_that_runs_until_a_signal_has_its_own_status() -> None:
    async def main() -> int:
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.Event().wait()
        return 1

    assert run_daemon(main) == 0


@not_on_windows("`os.kill` ends the process there")
def test_a_hanging_cleanup_is_cancelled() -> None:
    async def main() -> int:
        try:
            os.kill(os.getpid(), signal.SIGTERM)
            await asyncio.Event().wait()
        finally:
            await asyncio.Event().wait()
        return 1

    assert run_interruptible(main, grace=0.01) == 143


def test_a_cancellation_without_a_signal_propagates() -> None:
    async def main() -> int:
        raise asyncio.CancelledError

    with pytest.raises(asyncio.CancelledError):
        run_daemon(main)


@not_on_windows("`os.kill` ends the process there")
def test_a_signal_before_anything_runs_is_not_lost() -> None:
    def main() -> Coroutine[Any, Any, int]:
        os.kill(os.getpid(), signal.SIGTERM)  # the loop exists, but its task does not yet
        return wait()

    async def wait() -> int:
        await asyncio.Event().wait()
        return 1

    assert run_daemon(main) == 0


def test_signal_handlers_are_restored() -> None:
    async def main() -> int:
        return 0

    before = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    run_interruptible(main)
    assert [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)] == before
