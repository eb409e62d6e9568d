"""A node imports only what discovery needs until it first connects."""

import asyncio
import subprocess
import sys

import pytest

from tests.lan.host import environment

pytestmark = pytest.mark.integration

_CODE = """
import asyncio, sys, covey
from covey.mesh import preload

preload._START_DELAY = 600  # On a busy machine, discovery takes longer than the usual delay.

async def main():
    trust = covey.Secret.generate() if sys.argv[2] == "secret" else "open"
    async with covey.Node("a", mesh="lab", interface=sys.argv[1], trust=trust) as a:
        async with covey.Node("b", mesh="lab", interface=sys.argv[1], trust=trust) as b:
            await asyncio.gather(a.wait_for_peers(1, timeout=60), b.wait_for_peers(1, timeout=60))
            print(*sorted(sys.modules), sep="\\n")

asyncio.run(main())
"""


_CONNECTING = (
    "covey.messaging",
    "covey.transports",
    "covey.security.curve.security",
    "covey.security.noise.ciphers",
    "covey.security.noise.handshakestate",
    "covey.security.noise.mechanism",
    "covey.mesh.trust.authorization",
    "covey.mesh.zre",
    "covey.discovery.mdns",
    "cryptography",
    "zeroconf",
)
"""Modules that a node does not need for discovery."""


@pytest.mark.parametrize(
    ("protection", "heavy"),
    [
        ("open", (*_CONNECTING, "covey.security.secret", "covey.security.trust", "nacl")),
        ("secret", _CONNECTING),
    ],
)
async def test_discovery_works_before_connection_modules_are_imported(
    loopback: str, protection: str, heavy: tuple[str, ...]
) -> None:
    program = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", _CODE, loopback, protection),
        env=environment(),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    printed, complaints = await program.communicate()
    assert program.returncode == 0, complaints.decode()
    loaded = printed.decode().split()
    assert [name for name in loaded if name.startswith(heavy)] == []


def test_publishing_loads_nothing_that_only_keepers_need() -> None:
    code = "import covey.mesh.node, covey.mesh.connections.manager, sys; print('sqlite3' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], env=environment(), capture_output=True, check=True)
    assert done.stdout.strip() == b"False"


_LEAVE_TWICE = """
import asyncio, covey
from contextlib import AsyncExitStack

async def main():
    secret = covey.Secret.generate()

    async def stay(entered):
        async with AsyncExitStack() as stack:
            node = await stack.enter_async_context(covey.Node("a", secret=secret, interface="lo"))
            await node.wait_for_peers(1, timeout=60)
            await node.whisper("b", b"x")
            entered.set()
            await asyncio.Event().wait()

    async with covey.Node("b", secret=secret, interface="lo"):
        for pause in range(5):
            entered = asyncio.Event()
            task = asyncio.create_task(stay(entered))
            await entered.wait()
            for _ in range(3):
                task.cancel()
                await asyncio.sleep(pause / 500)
            await asyncio.gather(task, return_exceptions=True)

asyncio.run(main())
"""


def test_a_second_cancellation_while_leaving_ends_the_node() -> None:
    """`timeout` and a double Ctrl-C cause this. It runs in a subprocess, because a failure would hang the loop."""
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", _LEAVE_TWICE], env=environment(), timeout=60, check=False
    )
    assert done.returncode == 0
