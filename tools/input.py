"""Reads what users provide: lines of standard input, and names of programs."""

import asyncio
import codecs
import os
import select
import stat
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from io import RawIOBase
from typing import TextIO

from covey.errors import InvalidValue, MessageTooLarge, OptionError
from covey.system.terminal import unbuffered

_CHUNK_SIZE = 1 << 18
_READ_AHEAD_CHUNKS = 16
_MAX_BATCH_LINES = 1000
_MAX_LINE_BYTES = 256 << 20
"""Nodes do not accept longer messages."""
_UTF_16_BOMS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)

_Batch = list[bytes] | Exception | None
"""Lines, or the error that has ended the input, or None at its end."""


def is_pipe(stream: TextIO) -> bool:
    """Return whether a stream is a pipe."""
    try:
        return stat.S_ISFIFO(os.fstat(stream.fileno()).st_mode)
    except OSError, ValueError:
        return False


async def messages_from(data: str, stream: TextIO) -> AsyncIterator[bytes]:
    """Yield a command line argument as one message or, if it is `-`, each line of the stream."""
    async for messages in batches_from(data, stream):
        for message in messages:
            yield message


def lines_from(stream: TextIO) -> AsyncIterator[bytes]:
    """Yield each line of the stream, as `batches_from` reads them."""
    return messages_from("-", stream)


async def batches_from(data: str, stream: TextIO) -> AsyncIterator[list[bytes]]:
    """Like `messages_from`, but yield together up to 1000 lines that have already arrived.

    A line ends with LF, CR LF or the input, and is yielded without that end. A leading byte order mark of UTF-8 is
    removed. All other bytes pass unchanged.

    Nothing else may read from the stream. A thread reads it, because an event loop cannot watch files and /dev/null.

    Raises:
        InvalidValue: the input begins with the byte order mark of UTF-16, or cannot be read to its end.
        MessageTooLarge: a line is longer than 256 MiB.
    """
    if data != "-":
        yield [data.encode("utf-8", "surrogateescape")]
        return
    batches: asyncio.Queue[_Batch] = asyncio.Queue(_READ_AHEAD_CHUNKS)
    loop = asyncio.get_running_loop()
    source = unbuffered(stream)
    threading.Thread(target=_read, args=(source, batches, loop), name="read input", daemon=True).start()
    lines = await batches.get()
    if isinstance(lines, list) and lines[0].startswith(_UTF_16_BOMS):
        raise InvalidValue(
            "the input is in UTF-16, as its first two bytes show; save it as UTF-8, or use `iconv -f UTF-16 -t UTF-8`"
        )
    while lines is not None:
        if isinstance(lines, Exception):
            raise InvalidValue(f"the input cannot be read: {lines}") from lines
        if len(lines[0]) > _MAX_LINE_BYTES:  # Only the first line can span several reads.
            raise MessageTooLarge(len(lines[0]), _MAX_LINE_BYTES, "a line")
        for start in range(0, len(lines), _MAX_BATCH_LINES):
            yield lines[start : start + _MAX_BATCH_LINES]
        lines = await batches.get()


def found_program(program: Sequence[str]) -> tuple[str, ...]:
    """Resolve a command's program to its path, which Windows needs. Raises OptionError if it is not found."""
    if not program or any("\0" in word for word in program):
        raise OptionError("command", 'must be a program with its arguments, such as ["uptime", "-p"]')
    import shutil  # It loads three compression libraries, and few commands need it.

    if (path := shutil.which(program[0])) is None:
        is_relative = bool(os.path.dirname(program[0])) and not os.path.isabs(program[0])
        where = f" in the working folder {os.getcwd()}" if is_relative else ""
        raise OptionError("command", f"program {program[0]!r} was not found{where}, or is not executable")
    return (path, *program[1:])


def _read(source: RawIOBase, batches: asyncio.Queue[_Batch], loop: asyncio.AbstractEventLoop) -> None:
    """Put batches into the queue until the input ends."""
    from concurrent.futures import CancelledError

    for lines in _batches(source):
        put = batches.put(lines)
        try:
            asyncio.run_coroutine_threadsafe(put, loop).result()
        except RuntimeError:  # The loop is closed and did not run the coroutine.
            put.close()
            return
        except CancelledError:
            return


def _batches(source: RawIOBase) -> Iterator[_Batch]:
    try:
        yield from _split_lines(_chunks(source))
    except (OSError, ValueError) as error:  # A closed stream raises ValueError.
        yield error
    else:
        yield None


def _chunks(source: RawIOBase) -> Iterator[bytes]:
    while (chunk := source.read(_CHUNK_SIZE)) != b"":
        if chunk is None:  # Another program has made the pipe or the terminal non-blocking.
            select.select([source], [], [])
        else:
            yield chunk


def _split_lines(chunks: Iterator[bytes]) -> Iterator[list[bytes]]:
    """Yield the lines that each chunk completes. Stop after a line that is too long."""
    rest = bytearray()
    mark = codecs.BOM_UTF8
    for chunk in chunks:
        head, *lines = chunk.split(b"\n")
        rest += head
        if lines:
            lines.insert(0, bytes(rest).removeprefix(mark))
            mark = b""
            rest = bytearray(lines.pop())
            yield [line.removesuffix(b"\r") for line in lines]
        if len(rest) > _MAX_LINE_BYTES:
            yield [bytes(rest)]
            return
    if last := bytes(rest).removeprefix(mark):
        yield [last]
