"""Reads what users provide: lines of standard input, text files from any system, and names of programs."""

from __future__ import annotations

import asyncio
import codecs
import re
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from io import RawIOBase
from itertools import chain
from typing import TextIO

from covey.errors import MessageTooLarge, OptionError
from covey.system.terminal import unbuffered

_CHUNK_SIZE = 1 << 18
_READ_AHEAD_CHUNKS = 16
_MAX_LINE_BYTES = 256 << 20
"""Nodes do not accept longer messages."""
_UTF_16_BOMS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_CONTROL_BYTE = rb"[\x00-\x08\x0a-\x1f\x7f]"


async def messages_from(data: str, stream: TextIO) -> AsyncIterator[bytes]:
    """Yield a command line argument as one message or, if it is `-`, each line of the stream."""
    if data != "-":
        yield data.encode("utf-8", "surrogateescape")
        return
    async for line in lines_from(stream):
        yield line


async def lines_from(stream: TextIO) -> AsyncIterator[bytes]:
    """Yield each line without its line ending (LF or CR LF), including an unterminated last line.

    Text that was written on Windows is converted to plain UTF-8: UTF-8 or UTF-16 with a byte order mark, UTF-16 or
    Windows-1252 with CR LF, and a single unterminated line of Windows-1252. All other bytes pass unchanged.

    Nothing else may read from the stream. A thread reads it, because an event loop cannot watch files and /dev/null.

    Raises:
        MessageTooLarge: a line is longer than 256 MiB.
    """
    batches: asyncio.Queue[list[bytes] | None] = asyncio.Queue(_READ_AHEAD_CHUNKS)
    loop = asyncio.get_running_loop()
    source = unbuffered(stream)
    threading.Thread(target=_read, args=(source, batches, loop), name="read input", daemon=True).start()
    while (lines := await batches.get()) is not None:
        for line in lines:
            if len(line) > _MAX_LINE_BYTES:
                raise MessageTooLarge(len(line), _MAX_LINE_BYTES, "a line")
            yield line


def as_utf_8(data: bytes) -> bytes:
    """Return the contents of a text file with LF line endings, converted as in `lines_from`."""
    return b"\n".join(chain.from_iterable(_split_lines(_as_utf_8(iter([data])))))


def found_program(program: Sequence[str]) -> tuple[str, ...]:
    """Resolve a command's program to its path, which Windows needs. Raises OptionError if it is not found."""
    if not program or any("\0" in word for word in program):
        raise OptionError("command", 'must be a program with its arguments, such as ["uptime", "-p"]')
    import shutil  # It loads three compression libraries, and few commands need it.

    if (path := shutil.which(program[0])) is None:
        raise OptionError("command", f"program {program[0]!r} was not found, or is not executable")
    return (path, *program[1:])


def _read(
    source: RawIOBase, batches: asyncio.Queue[list[bytes] | None], loop: asyncio.AbstractEventLoop
) -> None:
    """Put batches of lines into the queue until the input ends, then None."""
    from concurrent.futures import CancelledError

    for lines in chain(_split_lines(_as_utf_8(_chunks(source))), [None]):
        put = batches.put(lines)
        try:
            asyncio.run_coroutine_threadsafe(put, loop).result()
        except RuntimeError:  # The loop is closed and did not run the coroutine.
            put.close()
            return
        except CancelledError:
            return


def _chunks(source: RawIOBase) -> Iterator[bytes]:
    with suppress(OSError, ValueError):  # A closed stream raises ValueError.
        while chunk := source.read(_CHUNK_SIZE):
            yield chunk


def _as_utf_8(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Remove a byte order mark, and convert UTF-16 to UTF-8."""
    head = b""
    for chunk in chunks:
        head += chunk
        # In UTF-16-LE, a newline has a second byte, which may not have arrived yet.
        half_newline = b"\0\n" if head.startswith(codecs.BOM_UTF16_LE) else b"\r\0\n"
        has_line = b"\n" in head and not head.endswith(half_newline)
        if has_line or len(head) >= _CHUNK_SIZE:
            break
    if (encoding := _utf_16_encoding(head)) is None:
        yield head.removeprefix(codecs.BOM_UTF8)
        yield from chunks
        return
    for text in codecs.iterdecode(chain([head], chunks), encoding, "replace"):
        yield text.encode()


def _utf_16_encoding(head: bytes) -> str | None:
    """Return the codec if the input is UTF-16. The first line ending distinguishes it from binary lines."""
    has_bom = head.startswith(_UTF_16_BOMS)
    encoding = "utf-16" if has_bom else "utf-16-le"  # `cmd /u` writes no byte order mark.
    try:
        text = codecs.getincrementaldecoder(encoding)().decode(head)
    except UnicodeError:
        return None
    if has_bom:
        is_text = "\n" in text or (len(head) % 2 == 0 and not head.endswith(b"\n"))
    else:
        first, newline, _ = head.partition(b"\n")
        is_text = bool(newline) and first.endswith(b"\r\0") and text[len(first) // 2 :].startswith("\n")
    return encoding if is_text else None


def _split_lines(chunks: Iterator[bytes]) -> Iterator[list[bytes]]:
    """Yield the lines that each chunk completes. Stop after a line that is too long."""
    rest = bytearray()
    is_from_windows: bool | None = None
    for chunk in chunks:
        head, *lines = chunk.split(b"\n")
        rest += head
        if lines:
            lines.insert(0, bytes(rest))
            rest = bytearray(lines.pop())
            is_from_windows = lines[-1].endswith(b"\r")
            yield [_from_windows(line[:-1]) if line.endswith(b"\r") else line for line in lines]
        if len(rest) > _MAX_LINE_BYTES:
            yield [bytes(rest)]
            return
    if rest:
        last = bytes(rest).removesuffix(b"\r")
        if is_from_windows is None:
            # Notepad does not terminate a single line, so only the content distinguishes it from binary data.
            is_from_windows = 2 * len(last.decode("ascii", "ignore")) >= len(last)
        yield [_from_windows(last) if is_from_windows else last]


def _from_windows(line: bytes) -> bytes:
    """Convert a line of Windows-1252 text to UTF-8; return UTF-8 and binary data unchanged."""
    try:
        line.decode()
    except UnicodeDecodeError:
        if not re.search(_CONTROL_BYTE, line):
            with suppress(UnicodeDecodeError):
                return line.decode("cp1252").encode()
    return line
