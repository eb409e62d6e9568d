"""Starts Python programs on hosts by forking a server that has imported covey.

Most programs of the tests live for seconds, so the imports of a new interpreter would be most of their work.
"""

import asyncio
import atexit
import json
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from functools import cache
from pathlib import Path
from subprocess import DEVNULL, PIPE
from types import SimpleNamespace

from .isolation import is_isolated

__all__ = ["LINE_LIMIT", "ForkedProcess", "can_fork", "python_popen", "python_process"]

_SERVER = Path(__file__).with_name("fork_server.py")
_READ_AT_START = ("LANG", "LC_", "LD_", "PYTHON", "PYZMQ", "TZ")
"""Prefixes of the variables that a running interpreter no longer reads."""
LINE_LIMIT = 1 << 24
"""Maximum line length in bytes."""


def can_fork(argv: Sequence[str], extra_variables: Iterable[str] = ()) -> bool:
    """Return whether this is a Python program that needs no interpreter with special settings."""
    if not is_isolated():  # The server's children could not enter namespaces.
        return False
    if len(argv) < 2 or argv[0] != sys.executable:
        return False
    if any(name.startswith(_READ_AT_START) for name in extra_variables):
        return False
    first = str(argv[2 if argv[1] == "-P" else 1])
    return first in ("-c", "-m") or not first.startswith("-")


@cache
def _server(settings: frozenset[tuple[str, str]]) -> socket.socket:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-P", _SERVER, str(theirs.fileno())],
            env={**os.environ, **dict(settings)},
            stdin=DEVNULL,
            stdout=DEVNULL,
            pass_fds=[theirs.fileno()],
            start_new_session=True,
        )
    atexit.register(process.wait)
    atexit.register(ours.close)
    atexit.register(ours.shutdown, socket.SHUT_RDWR)  # A child of this process may hold a copy.
    return ours


def _fork(
    argv: Sequence[str], host: int, cwd: str | Path, env: Mapping[str, str], streams: Sequence[int]
) -> list[int | None]:
    """Start a program in a session of its own, and in the namespaces of the process `host`.

    Each of the three standard streams is a descriptor, `PIPE` or `DEVNULL`. Return our end of each one that is a pipe,
    or None, and then the pipe that reports the process ID and the exit status.
    """
    server = _server(frozenset(item for item in env.items() if item[0].startswith(_READ_AT_START)))
    request = {"arguments": list(argv[1:]), "host": host, "cwd": cwd, "env": dict(env)}
    ours: list[int | None] = []
    theirs: list[int] = []
    with ExitStack() as stack:
        for number, stream in enumerate([*streams, PIPE]):
            if stream == PIPE:
                reading, writing = os.pipe()
                our_end, their_end = (writing, reading) if number == 0 else (reading, writing)
            elif stream == DEVNULL:
                our_end, their_end = None, os.open(os.devnull, os.O_RDWR)
            else:
                our_end, their_end = None, os.dup(stream)
            stack.callback(os.close, their_end)
            ours.append(our_end)
            theirs.append(their_end)
        socket.send_fds(server, [json.dumps(request, default=os.fspath).encode()], theirs)
    return ours


class _Forked:
    """A child of the server."""

    pid: int
    returncode: int | None = None

    def send_signal(self, number: int) -> None:
        if self.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class ForkedPopen(_Forked):
    """The part of `subprocess.Popen` that the tests use. Create it with `python_popen`."""

    def __init__(self, argv: Sequence[str], env: Mapping[str, str]) -> None:
        self.args = argv
        _, output, _, report = _fork(argv, os.getpid(), os.getcwd(), env, [DEVNULL, PIPE, DEVNULL])
        self.stdout = os.fdopen(output)
        self._report = os.fdopen(report, "rb", 0)  # A buffer could hide the status from `select.poll`.
        self.pid = int(self._report.readline())

    def send_signal(self, number: int) -> None:
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)  # After an exit, the process ID may belong to another program.
        super().send_signal(number)

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            poller = select.poll()
            poller.register(self._report, select.POLLIN)
            if not poller.poll(None if timeout is None else timeout * 1000):
                raise subprocess.TimeoutExpired(self.args, timeout)
            with self._report:
                self.returncode = int(self._report.readline())
        return self.returncode


class ForkedProcess(_Forked):
    """The part of `asyncio.subprocess.Process` that the tests use. Create it with `start`."""

    def __init__(self) -> None:
        self.pipes: dict[int, asyncio.BaseTransport] = {}
        """By the number of the standard stream; 3 is the report of the exit."""
        # covey closes a child's pipes through this attribute of asyncio's processes.
        self._transport = SimpleNamespace(get_pipe_transport=self.pipes.get)

    @classmethod
    async def start(
        cls,
        argv: Sequence[str],
        *,
        host: int,
        cwd: str | Path,
        env: Mapping[str, str],
        streams: Sequence[int],
    ) -> ForkedProcess:
        """Start a program; the arguments are those of `_fork`."""
        stdin, stdout, stderr, report = _fork(argv, host, cwd, env, streams)
        self = cls()
        self.stdin = None if stdin is None else await self._writer(stdin)
        self.stdout = None if stdout is None else await self._reader(1, stdout)
        self.stderr = None if stderr is None else await self._reader(2, stderr)
        lines = await self._reader(3, report)
        self.pid = int(await lines.readline())
        self._exit = asyncio.create_task(self._read_status(lines))
        return self

    async def _reader(self, number: int, descriptor: int) -> asyncio.StreamReader:
        reader = asyncio.StreamReader(LINE_LIMIT)
        pipe = os.fdopen(descriptor, "rb", 0)
        protocol = asyncio.StreamReaderProtocol(reader)
        transport, _ = await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, pipe)
        self.pipes[number] = transport
        return reader

    async def _writer(self, descriptor: int) -> asyncio.StreamWriter:
        loop = asyncio.get_running_loop()
        pipe = os.fdopen(descriptor, "wb", 0)
        transport, protocol = await loop.connect_write_pipe(asyncio.streams.FlowControlMixin, pipe)
        self.pipes[0] = transport
        return asyncio.StreamWriter(transport, protocol, None, loop)

    async def _read_status(self, lines: asyncio.StreamReader) -> int:
        self.returncode = int(await lines.read())
        return self.returncode

    async def wait(self) -> int:
        return await asyncio.shield(self._exit)

    async def communicate(self, data: bytes) -> tuple[bytes, None]:
        self.stdin.write(data)
        self.stdin.close()
        output = await self.stdout.read()
        await self.wait()
        return output, None

    async def close(self) -> None:
        """Wait for the exit of a killed program, and close its pipes."""
        await self.wait()
        for pipe in self.pipes.values():
            pipe.close()


def python_popen(argv: Sequence[str], env: Mapping[str, str]) -> ForkedPopen | subprocess.Popen[str]:
    """Start a Python program, if possible with covey already imported. Its only pipe is the text of its output."""
    if can_fork(argv):
        return ForkedPopen(argv, env)
    return subprocess.Popen(argv, env=env, stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL, text=True)


@asynccontextmanager
async def python_process(
    argv: Sequence[str],
    env: Mapping[str, str],
    *,
    stdin: int = DEVNULL,
    stdout: int = DEVNULL,
    stderr: int = DEVNULL,
    cwd: str | Path = ".",
) -> AsyncIterator[ForkedProcess | asyncio.subprocess.Process]:
    """Run a Python program in a session of its own, if possible with covey already imported, and kill it at the end."""
    async with AsyncExitStack() as stack:
        if can_fork(argv):
            process = await ForkedProcess.start(
                argv, host=os.getpid(), cwd=Path.cwd() / cwd, env=env, streams=[stdin, stdout, stderr]
            )
            stack.push_async_callback(process.close)
        else:
            process = await asyncio.create_subprocess_exec(
                *argv, env=env, cwd=cwd, stdin=stdin, stdout=stdout, stderr=stderr, start_new_session=True
            )
            stack.push_async_callback(process.wait)
        stack.callback(lambda: process.returncode is None and process.kill())
        yield process
