"""Every long-running command survives its log and SIGHUP, stops in order on SIGTERM, and can be restarted."""

import asyncio
import fcntl
import os
import signal
import sys
import uuid
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

import covey
from tests.lan.forking import python_process
from tests.ports import free_port
from tests.recording.messages import message, write
from tests.tools.cli import covey_command, covey_environment
from tests.waiting import until

pytestmark = pytest.mark.integration
SLEEPER = (
    "import signal, time; signal.signal(signal.SIGHUP, lambda *_: None); open('ready', 'w'); time.sleep(200)"
)
DAEMONS = {
    "agent": ["agent"],
    "serve": ["serve", "upper", "--", "tr", "a-z", "A-Z"],
    "offer": ["offer", "web", "8080", "--check", "none", "--drain", "0", "--", sys.executable, "-c", SLEEPER],
    "keep": ["keep", "t/", "--json"],
    "record": ["record", "t/", "--json"],
    "mqtt": ["mqtt", "--port", "PORT", "--store", "retained.db"],
    "bridge": ["mqtt", "--broker", "mqtt://127.0.0.1:PORT"],
    "doctor": ["doctor", "--answer"],
    "pub": ["pub", "t/a", "1", "--keep"],
    "play": ["play", "run.mcap", "--loop"],
}
READERS = {
    "sub": ["sub", "t/"],
    "top": ["top", "t/"],
    "find": ["find", "web", "--follow"],
    "browse": ["browse", "_http._tcp", "--follow"],
}
WITHOUT_NODE = ("doctor", "browse")


@asynccontextmanager
async def broken_log(kind):
    """Yield a descriptor that cannot be written to."""
    reader, writer = os.pipe()
    if kind == "stalled":
        os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))
    else:
        os.close(reader)
    if kind == "full":
        os.close(writer)
        writer = os.open("/dev/full", os.O_WRONLY)
    yield writer
    os.close(writer)
    if kind == "stalled":
        os.close(reader)


async def next_event(events, kind):
    while not isinstance(event := await anext(events), kind):
        pass
    return event


def handles_sighup(process):
    assert process.returncode is None
    caught = Path(f"/proc/{process.pid}/status").read_text().partition("SigCgt:")[2].split()[0]
    return int(caught, 16) >> (signal.SIGHUP - 1) & 1


async def visit(name, mesh, loopback):
    """A new node meets a command only if its event loop still runs."""
    async with covey.Node("visitor", mesh=mesh, interface=loopback) as visitor:
        await visitor.wait_for_peers(2, timeout=60)
        assert name != "serve" or await visitor.call("upper", b"a", timeout=60) == b"A"


@pytest.fixture
def never_blocks():
    """The tests write small files and full pipes in the event loop."""


@pytest.mark.parametrize("name", [*DAEMONS, *READERS])
async def test_a_command_stops_only_on_sigterm_and_can_be_restarted(name, loopback, tmp_path):
    mesh = f"life-{uuid.uuid4().hex}"
    write(tmp_path / "run.mcap", [message("t/a", 1), message("t/a", 2)])
    verb, *words = [word.replace("PORT", str(free_port())) for word in (DAEMONS | READERS)[name]]
    command = covey_command(
        verb, "-v", *("--mesh", mesh) * (name != "browse"), "--interface", loopback, *words
    )
    async with covey.Node("watcher", mesh=mesh, interface=loopback) as node:
        events = node.events()
        for log in ("stalled", "full", "closed") if name in DAEMONS else ("stalled",):
            (tmp_path / "ready").unlink(missing_ok=True)
            async with (
                broken_log(log) as output,
                python_process(
                    command, covey_environment(), stdout=output, stderr=output, cwd=tmp_path
                ) as process,
            ):
                if has_node := name not in WITHOUT_NODE:
                    await next_event(events, covey.Entered)
                await until(lambda: handles_sighup(process))
                await until(lambda: name != "offer" or (tmp_path / "ready").exists())
                process.send_signal(signal.SIGHUP)
                await asyncio.sleep(0.3)
                if has_node:
                    await visit(name, mesh, loopback)
                    assert (await next_event(events, covey.Exited)).peer.name == "visitor"
                process.terminate()
                assert not has_node or (await next_event(events, covey.Exited)).reason == "goodbye"
                assert await process.wait() == 0


@pytest.mark.parametrize("name", ["agent", "serve"])
async def test_a_daemon_outlives_a_terminal_that_sends_no_sighup(name, loopback):
    mesh, (master, terminal) = uuid.uuid4().hex, os.openpty()
    verb, *words = DAEMONS[name]
    async with covey.Node("watcher", mesh=mesh, interface=loopback) as node:
        process = await asyncio.create_subprocess_exec(
            *covey_command(verb, "--mesh", mesh, "--interface", loopback, *words),
            stdin=terminal,
            stdout=terminal,
            stderr=terminal,
            env=covey_environment() | {"TERM": "xterm"},
            start_new_session=True,
        )
        try:
            await node.wait_for_peers(1, timeout=60)
            os.close(master)
            await visit(name, mesh, loopback)
        finally:
            os.close(terminal)
            process.terminate()
            assert await process.wait() == 0


async def test_sighup_reloads_the_agents_file(loopback, tmp_path):
    (path := tmp_path / "agent.toml").write_text('tags = ["a"]\n')
    command = covey_command(
        "agent", "--mesh", uuid.uuid4().hex, "--interface", loopback, "--config", str(path)
    )
    pipe = asyncio.subprocess.PIPE
    async with python_process(command, covey_environment(), stdout=pipe, stderr=pipe) as agent:
        await agent.stdout.readline()
        agent.send_signal(signal.SIGHUP)
        while b"was reloaded" not in (line := await agent.stderr.readline()):
            assert line


async def test_process_1_reaps_orphans_but_not_its_own_children(loopback):
    mesh, script = uuid.uuid4().hex, "(true >/dev/null 2>&1 &); (setsid true >/dev/null 2>&1 &); echo done"
    command = covey_command(
        "serve", "work", "--mesh", mesh, "--interface", loopback, "--", "sh", "-c", script
    )
    container = await asyncio.create_subprocess_exec(
        *("unshare", "--map-root-user", "--pid", "--fork", "--kill-child", *command),
        stdout=asyncio.subprocess.DEVNULL,
        env=covey_environment(),
    )

    def children(parent):
        found = []
        for path in Path("/proc").glob("[0-9]*/stat"):
            try:
                if int(path.read_text().rpartition(")")[2].split()[1]) == parent:
                    found.append(int(path.parent.name))
            except OSError:
                continue
        return found

    try:
        async with covey.Node("caller", mesh=mesh, interface=loopback) as node:
            await node.wait_for_service("work", timeout=60)
            assert [await node.call("work", timeout=60) for _ in range(3)] == [b"done"] * 3
            [first] = children(container.pid)
            while children(first):  # noqa: ASYNC110 - the kernel has no such event
                await asyncio.sleep(0.2)
    finally:
        container.kill()
        await container.wait()
