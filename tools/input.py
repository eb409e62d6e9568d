"""Reads lines from standard input of any kind, without blocking the event loop."""

from __future__ import annotations

import asyncio
import codecs
import re
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from io import RawIOBase
from itertools import chain
from typing import TextIO

from covey.errors import MessageTooLarge
from covey.system.terminal import unbuffered

_CHUNK_SIZE = 1 << 18
_READ_AHEAD_CHUNKS = 16
_MAX_LINE_BYTES = 256 << 20
"""Nodes do not accept longer messages."""
_UTF_16_BOMS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_CONTROL_BYTE = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")


async def messages_from(data: str, stream: TextIO) -> AsyncIterator[bytes]:
    """Yield a command line argument as one message or, if it is `-`, each line of the stream."""
    if data != "-":
        yield data.encode("utf-8", "surrogateescape")
        return
    async for line in lines_from(stream):
        yield line


async def lines_from(stream: TextIO) -> AsyncIterator[bytes]:
    """Yield each line without its line ending (LF or CR LF), including an unterminated last line.

    Text that was written on Windows is converted to plain UTF-8: UTF-8 or UTF-16 with a byte order mark, and
    Windows-1252 with CR LF. All other bytes pass unchanged.

    Nothing else may read from the stream. A thread reads it, because an event loop cannot watch files and /dev/null.

    Raises:
        MessageTooLarge: a line has more than 256 MiB.
    """
    batches: asyncio.Queue[list[bytes] | None] = asyncio.Queue(_READ_AHEAD_CHUNKS)
    loop = asyncio.get_running_loop()
    threading.Thread(
        target=_read, args=(unbuffered(stream), batches, loop), name="read input", daemon=True
    ).start()
    while (lines := await batches.get()) is not None:
        for line in lines:
            if len(line) > _MAX_LINE_BYTES:
                raise MessageTooLarge(len(line), _MAX_LINE_BYTES, "a line")
            yield line


def _read(
    source: RawIOBase, batches: asyncio.Queue[list[bytes] | None], loop: asyncio.AbstractEventLoop
) -> None:
    """Put batches of lines into the queue until the input ends, then None."""
    from concurrent.futures import CancelledError

    for lines in chain(_split_lines(_without_bom(_chunks(source))), [None]):
        putting = batches.put(lines)
        try:
            asyncio.run_coroutine_threadsafe(putting, loop).result()
        except RuntimeError:  # The loop is closed and did not run the coroutine.
            putting.close()
            return
        except CancelledError:
            return


def _chunks(source: RawIOBase) -> Iterator[bytes]:
    with suppress(OSError, ValueError):  # A closed stream raises ValueError.
        while chunk := source.read(_CHUNK_SIZE):
            yield chunk


def _without_bom(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Remove a byte order mark, and convert UTF-16 to UTF-8."""
    head = b""
    for chunk in chunks:
        head += chunk
        ends_inside_newline = head.startswith(codecs.BOM_UTF16_LE) and head.endswith(b"\0\n")
        if len(head) >= _CHUNK_SIZE or (b"\n" in head and not ends_inside_newline):
            break
    if not _is_utf_16(head):
        yield head.removeprefix(codecs.BOM_UTF8)
        yield from chunks
        return
    for text in codecs.iterdecode(chain([head], chunks), "utf-16", "replace"):
        yield text.encode()


def _is_utf_16(head: bytes) -> bool:
    """Distinguish UTF-16 from binary lines that happen to begin like it, by the first line ending."""
    if not head.startswith(_UTF_16_BOMS):
        return False
    try:
        text = codecs.getincrementaldecoder("utf-16")().decode(head)
    except UnicodeError:
        return False
    return "\n" in text or (len(head) % 2 == 0 and not head.endswith(b"\n"))


def _split_lines(chunks: Iterator[bytes]) -> Iterator[list[bytes]]:
    """Yield the lines that each chunk completes. Stop after a line that is too long."""
    rest = bytearray()
    has_crlf = False
    for chunk in chunks:
        head, *lines = chunk.split(b"\n")
        rest += head
        if lines:
            lines.insert(0, bytes(rest))
            rest = bytearray(lines.pop())
            has_crlf = lines[-1].endswith(b"\r")
            yield [_from_windows(line[:-1]) if line.endswith(b"\r") else line for line in lines]
        if len(rest) > _MAX_LINE_BYTES:
            yield [bytes(rest)]
            return
    if rest:
        last = bytes(rest).removesuffix(b"\r")
        yield [_from_windows(last) if has_crlf else last]


def _from_windows(line: bytes) -> bytes:
    """Convert a line of Windows-1252 text to UTF-8; return UTF-8 and binary data unchanged."""
    try:
        line.decode()
    except UnicodeDecodeError:
        if not _CONTROL_BYTE.search(line):
            with suppress(UnicodeDecodeError):
                return line.decode("cp1252").encode()
    return line
