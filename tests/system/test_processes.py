"""Killing a program together with its children."""

import asyncio
import os
import signal
from asyncio.subprocess import PIPE
from contextlib import suppress

import pytest

from covey.system import processes
from covey.system.processes import kill_group, start_detached
from tests.waiting import until

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("has_exited", [False, True], ids=["running", "exited"])
@pytest.mark.parametrize("prefix", ["", "setsid"], ids=["child", "daemon"])
async def test_killing_a_group_closes_its_pipes_whoever_holds_them(monkeypatch, prefix, has_exited):
    monkeypatch.setattr(processes, "_PIPE_TIMEOUT", 0.1)
    script = f"{prefix} sh -c 'echo $$; exec sleep 300' & {'exit' if has_exited else 'wait'}"
    process = await start_detached(("sh", "-c", script), stdout=PIPE)
    pipe = process._transport.get_pipe_transport(1).get_extra_info("pipe")
    holder = int(await process.stdout.readline())
    try:
        await until(lambda: not has_exited or process.returncode is not None)
        await kill_group(process)
        assert pipe.closed
    finally:
        if prefix:
            with suppress(ProcessLookupError):
                os.kill(holder, signal.SIGKILL)
        await asyncio.wait_for(process.wait(), 60)
