"""Each test runs in its own process, because limits cannot be restored."""

import subprocess
import sys
from textwrap import dedent, indent

import pytest

from tests.lan.host import environment

pytestmark = pytest.mark.integration

PROGRAM = """
import asyncio, os, resource, select, selectors, socket, time
import covey

def limit():
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]

def exhaust():
    taken = []
    try:
        while True:
            taken.append(os.open(os.devnull, os.O_RDONLY))
    except OSError:
        return taken

async def main():
{body}

resource.setrlimit(resource.RLIMIT_NOFILE, {limits})
with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.{selector}())) as runner:
    runner.run(main())
"""
MANY_CONNECTIONS = """
async with covey.Pull() as pull:
    endpoint = await pull.bind("tcp://127.0.0.1:*")
    pushes = []
    for _ in range(550):
        pushes.append(push := await covey.Push(linger=0).__aenter__())
        await push.connect(endpoint)
        await push.send(b"x")
        await pull.recv()
    select.select([os.open(os.devnull, os.O_RDONLY)], [], [], 0)
    for push in pushes:
        await push.close()
assert limit() == 4096
"""
ACCEPT = """
async with covey.Pull() as pull, covey.Node(interface="lo", discover="beacon") as node:
    await node._running._load()
    port = int(({endpoint}).rpartition(":")[2])
    client = socket.socket()
    client.setblocking(False)
    taken = exhaust()
    loop = asyncio.get_running_loop()
    await loop.sock_connect(client, ("127.0.0.1", port))
    before = time.process_time()
    await asyncio.sleep(1.2)
    assert time.process_time() - before < 0.3, "the loop spins"
    if {must_release}:
        for number in taken:
            os.close(number)
    assert await loop.sock_recv(client, 1) == b"\\xff"
    client.close()
"""
CONNECT = """
async with covey.Pull() as pull, covey.Push() as push:
    endpoint = await pull.bind("tcp://127.0.0.1:*")
    async with covey.Push() as first:  # This loads the modules.
        await first.connect(endpoint)
        await first.send(b"x")
        await pull.recv()
    await asyncio.sleep(0.1)
    taken = exhaust()
    await push.connect(endpoint)
    await asyncio.sleep(0.5)
    if {must_release}:
        for number in taken:
            os.close(number)
    await push.send(b"x")
    await pull.recv()
"""
PATHS = {
    "a socket accepts": ACCEPT.replace("{endpoint}", 'await pull.bind("tcp://127.0.0.1:*")'),
    "a node accepts": ACCEPT.replace("{endpoint}", "node.endpoint"),
    "connecting": CONNECT,
}


def run(body: str, soft: int, hard: int, selector: str = "DefaultSelector") -> str:
    """Run the body of a coroutine, and return what it logged.

    Only a new interpreter shows an import that fails for lack of a descriptor, so the program is not forked.
    """
    program = PROGRAM.format(body=indent(dedent(body), "    "), limits=(soft, hard), selector=selector)
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, env=environment()
    )
    assert done.returncode == 0, done.stderr
    return done.stderr


def test_more_connections_than_the_soft_limit_leave_select_usable() -> None:
    assert "open files" not in run(MANY_CONNECTIONS, 1024, 4096)


def test_a_small_program_keeps_its_limit() -> None:
    assert "open files" not in run(
        'async with covey.Node(interface="lo"):\n    assert limit() == 1024', 1024, 4096
    )


@pytest.mark.parametrize("path", PATHS)
def test_the_soft_limit_is_raised_when_the_application_has_used_it_up(path: str) -> None:
    assert "open files" not in run(PATHS[path].format(must_release=False), 128, 4096)


@pytest.mark.parametrize("path", PATHS)
def test_the_hard_limit_is_reported_once_with_its_remedy(path: str) -> None:
    logged = run(PATHS[path].format(must_release=True), 128, 128)
    assert logged.count("limit of 128 open files") == 1
    assert "LimitNOFILE" in logged


def test_the_limit_stays_if_the_event_loop_uses_select() -> None:
    logged = run(CONNECT.format(must_release=True), 1024, 4096, "SelectSelector")
    assert "not based on select()" in logged
