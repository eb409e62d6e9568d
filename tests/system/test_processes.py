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


@pytest.mark.parametrize("case", ["running", "exited", "unread input", "cancelled"])
@pytest.mark.parametrize("prefix", ["", "setsid"], ids=["child", "daemon"])
async def test_killing_a_group_closes_its_pipes_whoever_holds_them(monkeypatch, prefix, case):
    monkeypatch.setattr(processes, "_PIPE_TIMEOUT", 0.1)
    has_exited = case == "exited"
    script = f"exec 3<&0; {prefix} sh -c 'echo $$; exec sleep 300' & {'exit' if has_exited else 'wait'}"
    process = await start_detached(("sh", "-c", script), stdin=PIPE, stdout=PIPE)
    pipes = [process._transport.get_pipe_transport(number).get_extra_info("pipe") for number in (0, 1)]
    holder = int(await process.stdout.readline())
    try:
        await until(lambda: not has_exited or process.returncode is not None)
        if case == "unread input":
            process.stdin.write(bytes(2**21))
        killing = asyncio.create_task(kill_group(process))
        await asyncio.sleep(0)
        if case == "cancelled":
            killing.cancel()
        with suppress(asyncio.CancelledError):
            await killing
        assert [pipe.closed for pipe in pipes] == [True, True]
    finally:
        if prefix:
            with suppress(ProcessLookupError):
                os.kill(holder, signal.SIGKILL)
        await asyncio.wait_for(process.wait(), 60)


@pytest.mark.parametrize("last_command", ["wait", "exit"])
async def test_killing_a_child_closes_the_pipes_that_its_descendant_holds(monkeypatch, last_command):
    monkeypatch.setattr(processes, "_PIPE_TIMEOUT", 0.1)
    script = f"exec 3<&0; sleep 300 & echo started; {last_command}"
    process = await start_detached(("sh", "-c", script), stdin=PIPE, stdout=PIPE)
    pipes = [process._transport.get_pipe_transport(number).get_extra_info("pipe") for number in (0, 1)]
    try:
        await process.stdout.readline()
        await until(lambda: last_command == "wait" or process.returncode is not None)
        await asyncio.wait_for(processes.kill(process), 10)
        assert [pipe.closed for pipe in pipes] == [True, True]
    finally:
        await kill_group(process)
