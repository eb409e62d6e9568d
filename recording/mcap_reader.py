"""Reads the messages of any MCAP file, even a truncated or corrupt one.

Indexed files are read in time order and others sequentially, with only a few chunks in memory. We do not use the
`mcap` package's reader: it takes ten times as long, returns a truncated message as if it were complete,
and reads files without an index into memory.
"""

import zlib
from bisect import bisect_left
from collections.abc import Callable, Iterator
from io import SEEK_END, BytesIO
from math import inf
from operator import itemgetter
from struct import Struct
from struct import error as StructError
from typing import BinaryIO

from mcap.data_stream import ReadDataStream
from mcap.exceptions import McapError
from mcap.opcode import Opcode
from mcap.records import Channel

from .compression import MAX_RECORD_SIZE, decompress
from .formats import MAGIC, MESSAGE, RECORD, CorruptFile

_DATA_OPCODES = (Opcode.SCHEMA, Opcode.CHANNEL, Opcode.MESSAGE)
"""Records that appear in chunks or, in files without chunks, at the top level."""
_READ_SIZE = 1 << 20
"""Read size in bytes outside of chunks."""
_SORT_WINDOW = 16 << 20
"""Size in bytes of the window within which unindexed records are sorted."""
_TAIL = Struct("<BQQQI8s")
"""The footer, and the magic bytes after it."""
_FOOTER_CRC_SIZE = 25
"""Number of footer bytes that the summary's checksum covers."""
_CHUNK = Struct("<QQQII")
"""The header of a chunk: start and end time, size, checksum, and length of the compression's name."""
_CHUNK_INDEX = Struct("<QQQ")
"""The start of a chunk index record: start time, end time and offset of the chunk."""
_STATISTICS = Struct("<QHIIIIQQ")
"""The header of the statistics; it ends with the number of chunks, and the start and end time."""
_LENGTH = Struct("<Q")
_CHECKSUM = Struct("<I")
_MESSAGE = int(Opcode.MESSAGE)
"""A plain int, because looking up an enum member takes a tenth of the time for a message."""
_MESSAGE_HEADER_SIZE = MESSAGE.size - RECORD.size
_received = itemgetter(0)


class McapReader[T]:
    """Reads one file, once.

    Args:
        stream: the file, positioned at its start. If it is not seekable, the index is not used.
        open_channel: returns the object that represents a channel in the results; None skips its messages.

    Attributes:
        end: time of the last message; 0 if it is unknown without reading all messages.

    Raises:
        CorruptFile: this is not an MCAP file, or its header is truncated.
    """

    def __init__(self, stream: BinaryIO, open_channel: Callable[[Channel], T | None]) -> None:
        self.end = 0
        self._stream = stream
        self._open_channel = open_channel
        self._channels: dict[int, tuple[bytes, T | None]] = {}
        """Each channel's record and the result of `open_channel`, keyed by ID."""
        self._chunks: list[tuple[int, int, int]] = []
        """Start time, end time and position of each chunk; empty if the file is read sequentially."""
        self._record = 0
        self._at = 0
        """File offsets of the current record and of the next read."""
        self._checksum: int | None = 0
        """The CRC of everything read so far; None after a seek."""
        self._summary_error: CorruptFile | None = None
        """The error found in the summary or footer, if any."""
        self._chunk_count = 0
        """Number of chunks, if the summary states it."""
        if self._read_exactly(len(MAGIC)) != MAGIC:
            raise CorruptFile("it does not start with the MCAP magic bytes")
        opcode, length = self._next_record()
        if opcode != Opcode.HEADER:
            raise CorruptFile(f"expected a header at byte {self._record}")
        self._skip(length)
        if stream.seekable():
            self._summary_error = self._read_summary()
            if self._summary_error is not None:
                # Retry once: a running recorder may have been rewriting the summary.
                self._summary_error = self._read_summary()
            stream.seek(self._at)

    def messages(self, begin: int = 0, end: float = inf) -> Iterator[tuple[int, int, T, bytes]]:
        """Yield the messages that arrived from `begin` up to but excluding `end`, in order of arrival.

        Each is a tuple of arrival time, publication time, channel object and content. Without an index, messages are
        sorted only within a window of 8 MiB.

        Raises:
            CorruptFile: after all messages that come before the damage.
        """
        pending: list[tuple[int, int, T, bytes]] = []
        try:
            if self._chunks:
                yield from self._read_indexed(pending, begin, end)
            else:
                yield from self._read_unindexed(pending, begin, end)
        except CorruptFile:
            yield from sorted(pending, key=_received)
            raise
        yield from sorted(pending, key=_received)

    def _read_indexed(
        self, pending: list[tuple[int, int, T, bytes]], begin: int, end: float
    ) -> Iterator[tuple[int, int, T, bytes]]:
        """Yield messages, and leave the last ones in `pending`. Chunks may overlap in time."""
        chosen = [
            (first, position) for first, last, position in self._chunks if last >= begin and first < end
        ]
        self._checksum = None
        for number, (_, position) in enumerate(chosen, 1):
            self._at = self._stream.seek(position)
            opcode, length = self._next_record()
            if opcode != Opcode.CHUNK:
                raise CorruptFile(f"expected a chunk at byte {position}")
            for records in self._read_chunk(length):
                self._collect(records, pending, begin, end)
            pending.sort(key=_received)
            if number < len(chosen):
                next_start, _ = chosen[number]
                yield from _pop_first(pending, bisect_left(pending, next_start, key=_received))

    def _read_unindexed(
        self, pending: list[tuple[int, int, T, bytes]], begin: int, end: float
    ) -> Iterator[tuple[int, int, T, bytes]]:
        """Yield messages, and leave the last ones in `pending`."""
        size = 0
        for records in self._read_sequential():
            self._collect(records, pending, begin, end)
            size += len(records)
            if size > _SORT_WINDOW:
                size //= 2
                pending.sort(key=_received)
                yield from _pop_first(pending, len(pending) // 2)

    def _collect(
        self, records: bytes, found: list[tuple[int, int, T, bytes]], begin: int, end: float
    ) -> None:
        """Parse records, and append the selected messages to `found`."""
        position = 0
        size = len(records)
        channels = self._channels
        try:
            while position < size:
                if records[position] == _MESSAGE:
                    _, length, channel_id, _, received, published = MESSAGE.unpack_from(records, position)
                    next_position = position + RECORD.size + length
                    if next_position > size or length < _MESSAGE_HEADER_SIZE:
                        raise self._truncated()
                    channel = channels[channel_id][1]
                    if channel is not None and begin <= received < end:
                        content = records[position + MESSAGE.size : next_position]
                        found.append((received, published, channel, content))
                else:
                    opcode, length = RECORD.unpack_from(records, position)
                    next_position = position + RECORD.size + length
                    if next_position > size:
                        raise self._truncated()
                    if opcode == Opcode.CHANNEL:
                        self._define(records[position + RECORD.size : next_position])
                position = next_position
        except StructError as error:
            raise self._truncated() from error
        except KeyError as error:
            raise CorruptFile(f"unknown channel ID in the record at byte {self._record}") from error

    def _define(self, content: bytes) -> None:
        """Add a channel. Channels from the summary are covered by a checksum, so they are never replaced."""
        try:
            channel = Channel.read(ReadDataStream(BytesIO(content)))
        except (McapError, StructError, ValueError) as error:
            raise CorruptFile(f"invalid channel in the record at byte {self._record}") from error
        known = self._channels.get(channel.id)
        is_redefined = known is not None and not self._chunks and known[0] != content
        if known is None or is_redefined:
            self._channels[channel.id] = content, self._open_channel(channel)

    # -- reading

    def _read_sequential(self) -> Iterator[bytes]:
        """Yield the records of each chunk, and those between the chunks."""
        unchunked: list[bytes] = []
        size = 0
        opcode = 0
        chunks = 0
        while opcode not in (Opcode.DATA_END, Opcode.FOOTER):
            checksum = self._checksum
            try:
                opcode, length = self._next_record()
                if opcode in _DATA_OPCODES:
                    unchunked.append(RECORD.pack(opcode, length) + self._read_exactly(length))
                    size += length
                    if size < _READ_SIZE:
                        continue
            except CorruptFile:
                yield b"".join(unchunked)
                raise
            yield b"".join(unchunked)
            unchunked = []
            size = 0
            if opcode == Opcode.CHUNK:
                chunks += 1
                yield from self._read_chunk(length)
            elif opcode not in _DATA_OPCODES:
                self._skip_record(opcode, length, checksum)
        if self._summary_error is not None:
            raise self._summary_error
        if chunks < self._chunk_count:
            raise CorruptFile(f"{self._chunk_count - chunks} chunks are missing before byte {self._record}")

    def _skip_record(self, opcode: int, length: int, checksum: int | None) -> None:
        """Skip a record without messages; verify it if it is the end-of-data record or the footer."""
        if opcode == Opcode.DATA_END:
            (expected,) = _CHECKSUM.unpack(self._read_exactly(_CHECKSUM.size))
            if length != _CHECKSUM.size or expected not in (0, checksum):
                raise CorruptFile(f"checksum mismatch in the data before byte {self._record}")
            return
        self._skip(length)
        if opcode == Opcode.FOOTER and self._read_exactly(len(MAGIC)) != MAGIC:
            raise CorruptFile(f"the footer at byte {self._record} is not at the end")

    def _read_chunk(self, length: int) -> Iterator[bytes]:
        """Yield the records of the next chunk, or as many as survive if it is truncated."""
        _, _, size, checksum, name_length = _CHUNK.unpack(self._read_exactly(_CHUNK.size))
        name = self._read_exactly(min(name_length, length)).decode(errors="replace")
        (stored,) = _LENGTH.unpack(self._read_exactly(_LENGTH.size))
        rest = length - _CHUNK.size - name_length - _LENGTH.size - stored
        if rest < 0:
            raise self._truncated()
        if max(size, stored) > MAX_RECORD_SIZE:
            raise self._too_large()
        data = self._read(stored)
        try:
            records = decompress(name, data, size)
        except ValueError as error:
            raise CorruptFile(f"{error}, in the chunk at byte {self._record}") from error
        if len(data) < stored:
            yield records
            raise self._truncated()
        is_intact = not checksum or zlib.crc32(records) == checksum  # A writer may omit the checksum.
        if len(records) != size or not is_intact:
            raise CorruptFile(f"checksum mismatch in the chunk at byte {self._record}")
        yield records
        self._skip(rest)

    def _next_record(self) -> tuple[int, int]:
        """Return the opcode and length of the next record."""
        self._record = self._at
        opcode, length = RECORD.unpack(self._read_exactly(RECORD.size))
        if not opcode:
            raise CorruptFile(f"expected a record at byte {self._record}")
        return opcode, length

    def _read_exactly(self, size: int) -> bytes:
        """Return the next bytes of a record."""
        if size > MAX_RECORD_SIZE:
            raise self._too_large()
        data = self._read(size)
        if len(data) < size:
            raise self._truncated()
        return data

    def _read(self, size: int) -> bytes:
        """Return the next bytes; fewer at the end of the file."""
        try:
            data = self._stream.read(size)
        except OSError:
            raise
        except Exception as error:  # A decompressing stream has its own exception types.
            raise CorruptFile(f"byte {self._at} cannot be read: {error}") from error
        self._at += len(data)
        if self._checksum is not None:
            self._checksum = zlib.crc32(data, self._checksum)
        return data

    def _skip(self, size: int) -> None:
        while size:
            size -= len(self._read_exactly(min(size, _READ_SIZE)))

    def _truncated(self) -> CorruptFile:
        return CorruptFile(f"the record at byte {self._record} is truncated")

    def _too_large(self) -> CorruptFile:
        return CorruptFile(f"the record at byte {self._record} exceeds {MAX_RECORD_SIZE >> 20} MiB")

    def _read_summary(self) -> CorruptFile | None:
        """Read the index and the channels at the end of the file; return the error, if any."""
        size = self._stream.seek(0, SEEK_END)
        tail_at = size - _TAIL.size
        self._stream.seek(max(tail_at, 0))
        tail = self._stream.read(_TAIL.size)
        if tail_at < self._at or len(tail) < _TAIL.size:
            return CorruptFile(f"unexpected end of file at byte {size}")
        opcode, _, begin, _, checksum, magic = _TAIL.unpack(tail)
        if opcode != Opcode.FOOTER or magic != MAGIC or begin > tail_at:
            return CorruptFile(f"unexpected end of file at byte {size}")
        if not begin:
            return None
        self._stream.seek(begin)
        summary = self._stream.read(tail_at - begin)
        if checksum and zlib.crc32(tail[:_FOOTER_CRC_SIZE], zlib.crc32(summary)) != checksum:
            return CorruptFile(f"checksum mismatch in the summary at byte {begin}")
        try:
            self._parse_summary(summary)
        except CorruptFile, StructError:
            self._chunks = []
            return CorruptFile(f"invalid summary at byte {begin}")
        return None

    def _parse_summary(self, summary: bytes) -> None:
        count = 0
        position = 0
        while position < len(summary):
            opcode, length = RECORD.unpack_from(summary, position)
            position += RECORD.size
            if opcode == Opcode.CHANNEL:
                self._define(summary[position : position + length])
            elif opcode == Opcode.CHUNK_INDEX:
                self._chunks.append(_CHUNK_INDEX.unpack_from(summary, position))
            elif opcode == Opcode.STATISTICS:
                *_, count, _, self.end = _STATISTICS.unpack_from(summary, position)
            position += length
        self._chunk_count = max(count, len(self._chunks))
        if len(self._chunks) < count or not self._channels:
            self._chunks = []
        self._chunks.sort()


def _pop_first[T](messages: list[T], count: int) -> list[T]:
    """Remove the first messages from a list and return them."""
    first = messages[:count]
    del messages[:count]
    return first
