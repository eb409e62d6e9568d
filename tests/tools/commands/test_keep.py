"""`covey keep` on a disk that becomes full."""

import asyncio
import json
import resource
import signal
import sqlite3
from pathlib import Path

import pytest

from covey.mesh import Node
from tests.tools.cli import covey_command, covey_environment

LIMIT = 150_000
"""Size limit of the keeper's files, in bytes."""


@pytest.mark.integration
@pytest.mark.parametrize("is_space_freed", [False, True])
async def test_a_stopped_keeper_reports_unstored_messages(
    loopback: str, tmp_path: Path, *, is_space_freed: bool
) -> None:
    path = tmp_path / "a.db"
    keeper = await asyncio.create_subprocess_exec(
        *covey_command(
            "keep", "**", "--store", str(path), "--json", "--interface", loopback, "--mesh", "lab"
        ),
        env=covey_environment(),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    assert keeper.stdout is not None
    assert keeper.stderr is not None
    async with asyncio.timeout(60), Node("publisher", mesh="lab", interface=loopback) as node:
        await node.wait_subscribed("t")
        await node.publish("t", 0)
        while json.loads(await keeper.stdout.readline())["stored"] < 1:
            pass
        resource.prlimit(keeper.pid, resource.RLIMIT_FSIZE, (LIMIT, resource.RLIM_INFINITY))
        for _ in range(30):
            await node.publish("t", bytes(LIMIT))
        while b"cannot be stored" not in await keeper.stderr.readline():
            pass
        if is_space_freed:
            resource.prlimit(
                keeper.pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY)
            )
        await node.publish("t", 31)
        await node.flush()
    keeper.send_signal(signal.SIGINT)
    _, errors = await asyncio.wait_for(keeper.communicate(), 60)
    with sqlite3.connect(path) as file:
        stored = file.execute("SELECT count(*) FROM messages").fetchone()[0]
    file.close()
    if is_space_freed:
        assert (keeper.returncode, stored) == (0, 32)
    else:
        assert keeper.returncode not in (0, None)
        assert f"{32 - stored} messages could not be stored".encode() in errors
