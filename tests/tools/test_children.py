import asyncio
import errno
import os
from contextlib import suppress
from pathlib import Path

import pytest

import covey
from covey.tools import children

pytestmark = pytest.mark.integration


def search_path_of(process_id: int) -> str:
    """Return the PYTHONPATH of a process."""
    entries = Path(f"/proc/{process_id}/environ").read_text().split("\0")
    return next(entry.partition("=")[2] for entry in entries if entry.startswith("PYTHONPATH="))


async def test_a_child_runs_the_same_covey() -> None:
    process = await children.start("covey.tools.bench.worker")
    assert search_path_of(process.pid).startswith(str(Path(covey.__file__).parent.parent))
    await children.kill(process)
    assert process.returncode == -9


async def test_the_last_error_line_of_a_child_is_kept() -> None:
    process = await children.start("covey.tools.no_such_module")
    assert "no_such_module" in await children.failure_message(process)
    await children.kill(process)


async def test_killing_an_exited_child_is_harmless() -> None:
    process = await children.start("covey.tools.bench.worker")
    assert process.stdin is not None
    process.stdin.close()  # no spec: the worker fails
    await process.communicate()
    assert process.returncode == 1
    await children.kill(process)


async def test_killing_a_just_exited_child_is_harmless_on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    """On Windows, terminating a process fails if it has already exited and others still hold a handle to it."""

    def terminate(_process: int, _number: int) -> None:
        raise PermissionError(errno.EACCES, "Access is denied")

    process = await asyncio.create_subprocess_exec("true")
    with suppress(ChildProcessError):  # the event loop's thread was faster
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)  # noqa: ASYNC222 - the loop must not notice
    monkeypatch.setattr(os, "kill", terminate)
    await children.kill(process)
    assert process.returncode == 0
