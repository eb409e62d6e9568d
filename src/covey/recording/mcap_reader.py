"""Reads the messages of an MCAP file by any program, also of one that was cut or damaged.

Files with an index are read in the order of time, others from the beginning to the end, and only a few chunks are in
memory. The reader of the package mcap takes ten times as long, returns what is left of a message that was cut as if it
were whole, and reads files without an index into memory.
"""

from __future__ import annotations

import zlib
from bisect import bisect_left
from collections.abc import Callable, Iterator
from io import SEEK_END, BytesIO
from math import inf
from operator import itemgetter
from struct import Struct
from struct import error as StructError
from typing import BinaryIO, Generic, TypeVar

from mcap.data_stream import ReadDataStream
from mcap.exceptions import McapError
from mcap.opcode import Opcode
from mcap.records import Channel

from .compression import LARGEST, decompress
from .formats import MAGIC, MESSAGE, RECORD, Damage

T = TypeVar("T")
_LOOSE = (Opcode.SCHEMA, Opcode.CHANNEL, Opcode.MESSAGE)
"""Kinds of records that stand in chunks or, in files without chunks, between the others."""
_AT_ONCE = 1 << 20
"""Bytes that are read at a time outside of chunks."""
_SORTED = 16 << 20
"""Bytes of records without an index that are sorted at a time."""
_TAIL = Struct("<BQQQI8s")
"""The footer, and the magic bytes after it."""
_CHECKED = 25
"""Bytes of the footer that belong to the checksum of the summary."""
_CHUNK = Struct("<QQQII")
"""The head of a chunk: times of the first and the last message, size, checksum, length of the compression's name."""
_CHUNK_INDEX = Struct("<QQQ")
"""The head of a chunk's index: times of the first and the last message, position of the chunk."""
_STATISTICS = Struct("<QHIIIIQQ")
"""The head of the statistics; its last fields are the number of chunks, and the times of the first and last message."""
_LENGTH, _CHECKSUM = Struct("<Q"), Struct("<I")
_MESSAGE = int(Opcode.MESSAGE)
"""As a number, because looking up an enumeration member takes a tenth of the time for a message."""
_MESSAGE_HEAD = MESSAGE.size - RECORD.size
_received = itemgetter(0)


class McapReader(Generic[T]):
    """Reads one file, once.

    Args:
        stream: the file at its beginning. If it cannot seek, it is read without its index.
        open_channel: returns what stands for a channel in the results; None leaves out its messages.

    Attributes:
        end: time of the last message; 0 if only reading all messages would tell.

    Raises:
        Damage: this is no MCAP file, or not even its header is whole.
    """

    def __init__(self, stream: BinaryIO, open_channel: Callable[[Channel], T | None]) -> None:
        self.end = 0
        self._stream = stream
        self._open_channel = open_channel
        self._channels: dict[int, tuple[bytes, T | None]] = {}
        """By number: the record of a channel, and what stands for it."""
        self._chunks: list[tuple[int, int, int]] = []
        """Times of the first and the last message and position of each chunk; empty if they are read as they come."""
        self._record = self._at = 0
        """Positions of the current record, and of what is read next."""
        self._checksum: int | None = 0
        """Of everything before; None if not all was read."""
        self._flaw: Damage | None = None
        """What is wrong with the end of the file."""
        self._chunk_count = 0
        """Number of chunks, if the end of the file tells it."""
        if self._read_exactly(len(MAGIC)) != MAGIC:
            raise Damage("it does not begin as an MCAP file")
        kind, length = self._next()
        if kind != Opcode.HEADER:
            raise Damage(f"there is no header at byte {self._record}")
        self._skip(length)
        if stream.seekable():
            self._flaw = self._read_summary() and self._read_summary()  # a recorder may just have written it
            stream.seek(self._at)

    def messages(self, begin: int = 0, end: float = inf) -> Iterator[tuple[int, int, T, bytes]]:
        """Yield the messages that arrived from `begin` until before `end`, in the order of their arrival.

        Each is its time of arrival, its time of publication, what stands for its channel, and its content. Without an
        index, a message may be late by 8 MiB of others, not by more.

        Raises:
            Damage: after all messages that come before the damage.
        """
        waiting: list[tuple[int, int, T, bytes]] = []
        try:
            if self._chunks:
                yield from self._in_order_of_index(waiting, begin, end)
            else:
                yield from self._in_order_of_file(waiting, begin, end)
        except Damage:
            yield from sorted(waiting, key=_received)
            raise
        yield from sorted(waiting, key=_received)

    def _in_order_of_index(
        self, waiting: list[tuple[int, int, T, bytes]], begin: int, end: float
    ) -> Iterator[tuple[int, int, T, bytes]]:
        """Yield messages, and leave the last ones in `waiting`. Chunks may overlap in time."""
        chosen = [one for one in self._chunks if one[1] >= begin and one[0] < end]
        self._checksum = None
        for number, (_, _, position) in enumerate(chosen, 1):
            self._at = self._stream.seek(position)
            kind, length = self._next()
            if kind != Opcode.CHUNK:
                raise Damage(f"there is no chunk at byte {position}")
            for records in self._chunk(length):
                self._collect(records, waiting, begin, end)
            waiting.sort(key=_received)
            if number < len(chosen):
                yield from _take_first(waiting, bisect_left(waiting, chosen[number][0], key=_received))

    def _in_order_of_file(
        self, waiting: list[tuple[int, int, T, bytes]], begin: int, end: float
    ) -> Iterator[tuple[int, int, T, bytes]]:
        """Yield messages, and leave the last ones in `waiting`."""
        size = 0
        for records in self._sequential():
            self._collect(records, waiting, begin, end)
            size += len(records)
            if size > _SORTED:
                size //= 2
                waiting.sort(key=_received)
                yield from _take_first(waiting, len(waiting) // 2)

    def _collect(
        self, records: bytes, found: list[tuple[int, int, T, bytes]], begin: int, end: float
    ) -> None:
        """Add the messages among some records to a list."""
        position, size = 0, len(records)
        channels = self._channels
        try:
            while position < size:
                if records[position] == _MESSAGE:
                    _, length, number, _, received, published = MESSAGE.unpack_from(records, position)
                    following = position + RECORD.size + length
                    if following > size or length < _MESSAGE_HEAD:
                        raise self._not_whole()
                    channel = channels[number][1]
                    if channel is not None and begin <= received < end:
                        content = records[position + MESSAGE.size : following]
                        found.append((received, published, channel, content))
                else:
                    kind, length = RECORD.unpack_from(records, position)
                    following = position + RECORD.size + length
                    if following > size:
                        raise self._not_whole()
                    if kind == Opcode.CHANNEL:
                        self._define(records[position + RECORD.size : following])
                position = following
        except StructError as error:
            raise self._not_whole() from error
        except KeyError as error:
            raise Damage(f"no channel for a message of the record at byte {self._record}") from error

    def _define(self, content: bytes) -> None:
        """Add a channel. Those of the index have a checksum, so they are not replaced."""
        try:
            channel = Channel.read(ReadDataStream(BytesIO(content)))
        except (McapError, StructError, ValueError) as error:
            raise Damage(f"invalid channel in the record at byte {self._record}") from error
        known = self._channels.get(channel.id)
        if known is None or (not self._chunks and known[0] != content):
            self._channels[channel.id] = content, self._open_channel(channel)

    # -- reading

    def _sequential(self) -> Iterator[bytes]:
        """Yield the records of each chunk, and those between the chunks."""
        loose: list[bytes] = []
        size = kind = chunks = 0
        while kind not in (Opcode.DATA_END, Opcode.FOOTER):
            checksum = self._checksum
            try:
                kind, length = self._next()
                if kind in _LOOSE:
                    loose.append(RECORD.pack(kind, length) + self._read_exactly(length))
                    size += length
                    if size < _AT_ONCE:
                        continue
            except Damage:
                yield b"".join(loose)
                raise
            yield b"".join(loose)
            loose, size = [], 0
            if kind == Opcode.CHUNK:
                chunks += 1
                yield from self._chunk(length)
            elif kind not in _LOOSE:
                self._pass_over(kind, length, checksum)
        if self._flaw is not None:
            raise self._flaw
        if chunks < self._chunk_count:
            raise Damage(f"{self._chunk_count - chunks} chunks are missing before byte {self._record}")

    def _pass_over(self, kind: int, length: int, checksum: int | None) -> None:
        """Skip a record without messages; if it ends the data, check that this is the end."""
        if kind == Opcode.DATA_END:
            (expected,) = _CHECKSUM.unpack(self._read_exactly(_CHECKSUM.size))
            if length != _CHECKSUM.size or expected not in (0, checksum):
                raise Damage(f"wrong checksum of everything before byte {self._record}")
            return
        self._skip(length)
        if kind == Opcode.FOOTER and self._read_exactly(len(MAGIC)) != MAGIC:
            raise Damage(f"the footer at byte {self._record} is not at the end")

    def _chunk(self, length: int) -> Iterator[bytes]:
        """Yield the records of the chunk that comes next; if the file ends in it, those that are there."""
        _, _, size, checksum, name_length = _CHUNK.unpack(self._read_exactly(_CHUNK.size))
        name = self._read_exactly(min(name_length, length)).decode(errors="replace")
        (stored,) = _LENGTH.unpack(self._read_exactly(_LENGTH.size))
        rest = length - _CHUNK.size - name_length - _LENGTH.size - stored
        if rest < 0:
            raise self._not_whole()
        if max(size, stored) > LARGEST:
            raise self._too_large()
        data = self._read(stored)
        try:
            records = decompress(name, data, size)
        except ValueError as error:
            raise Damage(f"{error}, in the chunk at byte {self._record}") from error
        if len(data) < stored:
            yield records
            raise self._not_whole()
        if len(records) != size or (checksum and zlib.crc32(records) != checksum):
            raise Damage(f"wrong checksum of the chunk at byte {self._record}")
        yield records
        self._skip(rest)

    def _next(self) -> tuple[int, int]:
        """Return the kind and the length of the next record."""
        self._record = self._at
        kind, length = RECORD.unpack(self._read_exactly(RECORD.size))
        if not kind:
            raise Damage(f"there is no record at byte {self._record}")
        return kind, length

    def _read_exactly(self, size: int) -> bytes:
        """Return the next bytes of a record."""
        if size > LARGEST:
            raise self._too_large()
        data = self._read(size)
        if len(data) < size:
            raise self._not_whole()
        return data

    def _read(self, size: int) -> bytes:
        """Return the next bytes; fewer at the end of the file."""
        try:
            data = self._stream.read(size)
        except OSError:
            raise
        except Exception as error:  # the file is compressed as a whole, and the library has errors of its own
            raise Damage(f"byte {self._at} cannot be read: {error}") from error
        self._at += len(data)
        if self._checksum is not None:
            self._checksum = zlib.crc32(data, self._checksum)
        return data

    def _skip(self, size: int) -> None:
        while size:
            size -= len(self._read_exactly(min(size, _AT_ONCE)))

    def _not_whole(self) -> Damage:
        return Damage(f"the record at byte {self._record} is not whole")

    def _too_large(self) -> Damage:
        return Damage(f"the record at byte {self._record} has more than {LARGEST >> 20} MiB")

    def _read_summary(self) -> Damage | None:
        """Read the index and the channels at the end of the file; return what is wrong with it."""
        size = self._stream.seek(0, SEEK_END)
        tail_at = size - _TAIL.size
        self._stream.seek(max(tail_at, 0))
        tail = self._stream.read(_TAIL.size)
        if tail_at < self._at or len(tail) < _TAIL.size:
            return Damage(f"it ends at byte {size}, too early")
        kind, _, begin, _, checksum, magic = _TAIL.unpack(tail)
        if kind != Opcode.FOOTER or magic != MAGIC or begin > tail_at:
            return Damage(f"it ends at byte {size}, too early")
        if not begin:
            return None
        self._stream.seek(begin)
        summary = self._stream.read(tail_at - begin)
        if checksum and zlib.crc32(tail[:_CHECKED], zlib.crc32(summary)) != checksum:
            return Damage(f"wrong checksum of the summary at byte {begin}")
        try:
            self._take_summary(summary)
        except (Damage, StructError):
            self._chunks = []
            return Damage(f"invalid summary at byte {begin}")
        return None

    def _take_summary(self, summary: bytes) -> None:
        count = position = 0
        while position < len(summary):
            kind, length = RECORD.unpack_from(summary, position)
            position += RECORD.size
            if kind == Opcode.CHANNEL:
                self._define(summary[position : position + length])
            elif kind == Opcode.CHUNK_INDEX:
                self._chunks.append(_CHUNK_INDEX.unpack_from(summary, position))
            elif kind == Opcode.STATISTICS:
                *_, count, _, self.end = _STATISTICS.unpack_from(summary, position)
            position += length
        self._chunk_count = max(count, len(self._chunks))
        if len(self._chunks) < count or not self._channels:
            self._chunks = []
        self._chunks.sort()


def _take_first(messages: list[T], count: int) -> list[T]:
    """Remove the first messages from a list and return them."""
    first = messages[:count]
    del messages[:count]
    return first
