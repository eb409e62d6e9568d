"""Health checks of offered ports. They run on the offering machine; a peer can never supply one."""

from __future__ import annotations

import asyncio
import re
import sys
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Sequence
from contextlib import suppress
from typing import TypeAlias

from covey.endpoint import TcpAddress
from covey.errors import OptionError
from covey.system.listening_ports import listening_addresses
from covey.system.processes import running

Check: TypeAlias = "str | tuple[str, ...]"
"""The name of a check, an HTTP path, or a program with its arguments."""
_NAMED = ("listens", "tcp", "none")
_MAX_OUTPUT = 64 << 10
"""Maximum bytes kept from a program's output, or read from an HTTP response."""
_BODY_TIMEOUT = 0.1
_SNAPSHOT_AGE = 0.05
"""Seconds for which checks share one list of the listening ports."""
_STATUS_LINE = re.compile(rb"HTTP/1\.\d (\d{3})\b")


class CheckFailed(Exception):
    """A failed check, with the reason.

    Attributes:
        is_conclusive: whether the failure counts without a second check to confirm it.
    """

    def __init__(self, reason: str, *, is_conclusive: bool = False) -> None:
        super().__init__(reason)
        self.is_conclusive = is_conclusive


def checked_check(check: str | Sequence[str]) -> Check:
    """Validate and return a check. Raises OptionError if it is invalid."""
    if isinstance(check, str):
        if check in _NAMED or re.fullmatch(r"/[!-~]*", check):
            return check
    elif check and all(isinstance(word, str) and "\0" not in word for word in check):
        return tuple(check)
    raise OptionError(
        "check",
        "must be 'listens', 'tcp', 'none', an HTTP path such as '/health', or a list with a program and its"
        f" arguments; got {check!r:.60}",
    )


class Checker:
    """Runs the checks of one node."""

    def __init__(self) -> None:
        self._snapshot: asyncio.Future[dict[int, set[str]]] | None = None
        self._snapshot_at = 0.0

    async def run(self, check: Check, target: TcpAddress, timeout: float, *, is_local: bool) -> str:
        """Run a check; return the output if it is a program.

        Args:
            is_local: whether the target is at this node's own address.

        Raises:
            CheckFailed: the port is not healthy.
        """
        if check == "none":
            return ""
        try:
            if check == "listens" and is_local and sys.platform == "linux":
                # The node itself listens, so an empty list means that the kernel does not report listeners. Fall back
                # to connecting.
                with suppress(OSError):
                    if listening := await self._listening():
                        _require_listener(listening, target)
                        return ""
            async with asyncio.timeout(timeout):
                if isinstance(check, tuple):
                    return await _run_program(check)
                await _connect(target, check if check.startswith("/") else "")
                return ""
        except TimeoutError:
            # A second timeout would keep a frozen server in DNS for too long.
            raise CheckFailed(f"no result within {timeout:g} s", is_conclusive=True) from None
        except ConnectionRefusedError:
            raise CheckFailed(f"nothing is listening on {target}", is_conclusive=True) from None
        except OSError as error:
            subject = check[0] if isinstance(check, tuple) else target
            raise CheckFailed(f"{subject}: {error.strerror or error}") from None

    async def _listening(self) -> dict[int, set[str]]:
        """Return the listening ports. Connecting instead would fill server logs, and make MySQL block this host."""
        loop = asyncio.get_running_loop()
        if self._snapshot is None or (
            self._snapshot.done() and loop.time() > self._snapshot_at + _SNAPSHOT_AGE
        ):
            self._snapshot, self._snapshot_at = loop.run_in_executor(None, listening_addresses), loop.time()
        return await asyncio.shield(self._snapshot)


def _require_listener(listening: dict[int, set[str]], target: TcpAddress) -> None:
    found = listening.get(target.port)
    if not found:
        raise CheckFailed(f"nothing is listening on port {target.port}", is_conclusive=True)
    if not (target.host in found or "::" in found or ("0.0.0.0" in found and ":" not in target.host)):
        reason = f"it listens only on {', '.join(sorted(found))}, but clients connect to {target.host}"
        raise CheckFailed(reason, is_conclusive=True)


async def _connect(target: TcpAddress, path: str) -> None:
    """Connect; with a path, also require a successful response to GET."""
    reader, writer = await asyncio.open_connection(target.host, target.port)
    try:
        if not path:
            return
        headers = f"Host: {target}\r\nUser-Agent: covey health check\r\nConnection: close\r\n"
        writer.write(f"GET {path} HTTP/1.1\r\n{headers}\r\n".encode())
        try:
            status = _STATUS_LINE.match(await reader.readline())
        except ValueError:  # The line is too long.
            status = None
        if status is None:
            raise CheckFailed(f"GET {path} got no HTTP response")
        with suppress(OSError, EOFError):  # Closing with unread data would make the server log a reset.
            async with asyncio.timeout(_BODY_TIMEOUT):
                await reader.readexactly(_MAX_OUTPUT)
        if not status[1].startswith(b"2"):
            raise CheckFailed(f"GET {path} got status {status[1].decode()}")
    finally:
        writer.close()


async def _run_program(program: Sequence[str]) -> str:
    async with running(program, stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL) as process:
        assert process.stdout is not None
        output = bytearray()
        while chunk := await process.stdout.read(_MAX_OUTPUT):
            output += chunk[: _MAX_OUTPUT - len(output)]
        if status := await process.wait():
            raise CheckFailed(f"{program[0]} exited with status {status}")
    return output.decode(errors="replace")
