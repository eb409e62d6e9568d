"""Starts Python programs on hosts by forking a server that has imported covey.

Most programs of the tests live for seconds, so the imports of a new interpreter would be most of their work.
"""

from __future__ import annotations

import asyncio
import atexit
import json
import os
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path

__all__ = ["ForkedProcess", "can_fork"]

_SERVER = Path(__file__).with_name("fork_server.py")
_READ_AT_START = ("LANG", "LC_", "LD_", "PYTHON", "PYZMQ", "TZ")
"""Prefixes of the variables that a running interpreter no longer reads."""


def can_fork(argv: Sequence[str], extra_variables: Mapping[str, str]) -> bool:
    """Return whether this is a Python program that needs no interpreter with special settings."""
    if (
        len(argv) < 2
        or argv[0] != sys.executable
        or any(name.startswith(_READ_AT_START) for name in extra_variables)
    ):
        return False
    first = str(argv[2 if argv[1] == "-P" else 1])
    return first in ("-c", "-m") or not first.startswith("-")


@cache
def _server(settings: frozenset[tuple[str, str]]) -> socket.socket:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        # Python's stream objects remember whether they can seek, and the programs will have pipes.
        process = subprocess.Popen(
            [sys.executable, "-P", _SERVER, str(theirs.fileno())],
            env={**os.environ, **dict(settings)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=[theirs.fileno()],
            start_new_session=True,
        )
    atexit.register(process.communicate)
    atexit.register(ours.close)
    atexit.register(ours.shutdown, socket.SHUT_RDWR)  # A child of this process may hold a copy.
    return ours


class ForkedProcess:
    """The part of `asyncio.subprocess.Process` that `Program` uses. Create it with `start`."""

    returncode: int | None = None

    def __init__(self) -> None:
        self.pipes: list[asyncio.BaseTransport] = []

    @classmethod
    async def start(
        cls, argv: Sequence[str], *, host: int, cwd: str, env: Mapping[str, str], stderr: int, limit: int
    ) -> ForkedProcess:
        """Start a program in a session of its own, and in the namespaces of the process `host`."""
        server = _server(frozenset(item for item in env.items() if item[0].startswith(_READ_AT_START)))
        request = {"arguments": list(argv[1:]), "host": host, "cwd": cwd, "env": dict(env)}
        (their_input, stdin), (stdout, their_output), (report, their_report) = (os.pipe() for _ in range(3))
        descriptors = [their_input, their_output, stderr, their_report]
        socket.send_fds(server, [json.dumps(request, default=os.fspath).encode()], descriptors)
        for descriptor in (their_input, their_output, their_report):
            os.close(descriptor)
        self = cls()
        self.stdin = await self._writer(stdin)
        self.stdout = await self._reader(stdout, limit)
        lines = await self._reader(report, limit)
        self.pid = int(await lines.readline())
        self._exit = asyncio.create_task(self._read_status(lines))
        return self

    async def _reader(self, descriptor: int, limit: int) -> asyncio.StreamReader:
        reader = asyncio.StreamReader(limit)
        pipe = os.fdopen(descriptor, "rb", 0)
        protocol = asyncio.StreamReaderProtocol(reader)
        transport, _ = await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, pipe)
        self.pipes.append(transport)
        return reader

    async def _writer(self, descriptor: int) -> asyncio.StreamWriter:
        loop = asyncio.get_running_loop()
        pipe = os.fdopen(descriptor, "wb", 0)
        transport, protocol = await loop.connect_write_pipe(asyncio.streams.FlowControlMixin, pipe)
        self.pipes.append(transport)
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

    def send_signal(self, number: int) -> None:
        if self.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    async def close(self) -> None:
        """Wait for the exit of a killed program, and close its pipes."""
        await self.wait()
        for pipe in self.pipes:
            pipe.close()
