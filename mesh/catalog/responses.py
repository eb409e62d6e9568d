"""Reads HTTP responses to their end after a check has its result. A server logs an error if its client hangs up."""

import asyncio
import re
from contextlib import suppress
from math import inf

from covey.util import timers

_HEAD_TIMEOUT = 30.0
"""Seconds for which a busy server may still answer a check that has timed out."""
_BODY_TIMEOUT = 10.0
_MAX_BODY = 16 << 20
"""The seconds and the bytes after which a body counts as endless."""
_MAX_HEADER_LINES = 200
_MAX_PENDING = 128
"""Maximum responses that are read at once. Each takes a file descriptor."""
_CHUNK = 64 << 10
_LENGTH = re.compile(rb"content-length:\s*(\d{1,18})\s*$", re.IGNORECASE)
_STREAM = re.compile(rb"content-type:\s*(text/event-stream|multipart/x-mixed-replace)", re.IGNORECASE)
_LAST_CHUNK = b"\r\n0\r\n\r\n"


class Responses:
    """The connections of one node's checks that are no longer needed, but not yet closed."""

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[None], None] = {}

    def finish(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Discard the rest of a response in the background, and then close its connection."""
        if len(self._tasks) >= _MAX_PENDING:
            oldest = next(iter(self._tasks))
            del self._tasks[oldest]
            oldest.cancel()

        def close(task: asyncio.Task[None]) -> None:
            self._tasks.pop(task, None)
            writer.transport.abort()

        task = asyncio.create_task(_discard(reader), name="the rest of a health check's response")
        task.add_done_callback(close)
        self._tasks[task] = None

    async def close(self) -> None:
        """Close all connections."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


async def _discard(reader: asyncio.StreamReader) -> None:
    """Read a response to its end. Some servers keep the connection open although they were asked to close it."""
    with suppress(OSError, ValueError):  # The time is up, the connection was reset, or a line is too long.
        async with timers.timeout(_HEAD_TIMEOUT):
            left = min(await _body_size(reader), _MAX_BODY)
        end = b""
        async with timers.timeout(_BODY_TIMEOUT):
            while left > 0 and end != _LAST_CHUNK and (data := await reader.read(_CHUNK)):
                left -= len(data)
                end = (end + data)[-len(_LAST_CHUNK) :]


async def _body_size(reader: asyncio.StreamReader) -> float:
    """Read the headers, and return the bytes to read after them: none of a stream, and infinity if it is unknown."""
    size = inf
    for _ in range(_MAX_HEADER_LINES):
        line = await reader.readline()
        if not line.strip():
            return size
        if _STREAM.match(line):
            break
        if length := _LENGTH.match(line):
            size = int(length[1])
    return 0
