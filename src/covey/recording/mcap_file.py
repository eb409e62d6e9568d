"""Writes an MCAP file that every reader can open at any moment, even after `kill -9` or on a full disk.

Readers begin at the end of a file, where the summary lists the positions of the chunks. This writer leaves a gap
between the last chunk and the summary, in the form of empty metadata, which readers skip::

    header  chunk  chunk ... chunk  [gap]  summary  footer

New chunks are written into the gap, where an interrupted write does no harm. Then a new summary, which lists them,
replaces the old one. If the gap is too small, the summary first moves further back.
"""

from __future__ import annotations

import os
import zlib
from array import array
from collections.abc import Collection, Sequence
from struct import Struct
from typing import NamedTuple

from mcap.opcode import Opcode
from mcap.records import ChunkIndex, DataEnd, Footer, Header, Statistics, SummaryOffset

from covey.system.files import BINARY, write_at

from .chunks import Channels, Chunk, chunk_of, encode, merge, message_record
from .formats import KEPT, MAGIC, MESSAGE, RECORD

_GAP = Struct("<BQII")
"""The header of a gap: a metadata record with no name and no entries, whose remaining bytes readers ignore."""
_FOOTER = Struct("<BQQQ")
"""The part of the footer that its checksum covers."""
_GAP_MARGIN = 64 << 10
"""When the summary moves, the new gap has room for two chunks plus this many bytes."""
_SMALL_CHUNK_SIZE = 4 << 20
"""Smaller chunks are merged with their neighbours, so that the summary of a long recording stays short."""
_MERGE_SIZE = 16 << 20
"""Small chunks are merged when they total this many bytes."""
_MAX_SMALL_CHUNKS = 60
"""This many small chunks are merged regardless of their total size."""
_MAX_SUMMARY_BYTES = 32 << 20
"""Maximum size of the summary, which is rewritten several times a second."""


class _IndexedChunk:
    """A chunk in the file, with its entry in the summary."""

    __slots__ = ("chunk", "index", "length")

    def __init__(self, chunk: Chunk, at: int, length: int, indexes: tuple[bytes, dict[int, int]]) -> None:
        self.chunk = chunk if len(chunk.records) < _SMALL_CHUNK_SIZE else None
        """Only kept for small chunks, which may be merged."""
        self.length = length
        encoded, offsets = indexes
        end = at + length - len(encoded)
        record = ChunkIndex(
            chunk_length=end - at,
            chunk_start_offset=at,
            compression="",
            compressed_size=len(chunk.records),
            message_end_time=chunk.end,
            message_index_length=len(encoded),
            message_index_offsets={channel: end + offset for channel, offset in offsets.items()},
            message_start_time=chunk.start,
            uncompressed_size=len(chunk.records),
        )
        self.index = encode(record)


class _Content(NamedTuple):
    """The summary's totals over all chunks."""

    schemas: dict[int, bytes]
    channels: dict[int, bytes]
    """Their records, by their numbers."""
    counts: dict[int, int]
    """Number of messages by channel."""
    start: int = 0
    end: int = 0

    def with_chunk(self, chunk: Chunk, known: Channels) -> tuple[_Content, Chunk]:
        """Return the content with one more chunk, and this chunk with the channels that the file lacks."""
        schemas, channels, counts = self.schemas.copy(), self.channels.copy(), self.counts.copy()
        missing: list[bytes] = []
        for channel, index in chunk.indexes.items():
            if channel not in channels:
                schema_id, schema, channels[channel] = known.define(channel)
                if schema_id and schema_id not in schemas:
                    schemas[schema_id] = schema
                    missing.append(schema)
                missing.append(channels[channel])
            counts[channel] = counts.get(channel, 0) + len(index) // 2
        content = _Content(schemas, channels, counts, self.start or chunk.start, max(self.end, chunk.end))
        return content, merge([Chunk(b"".join(missing), {}, 0, 0), chunk]) if missing else chunk


class McapFile:
    """A new MCAP file, which only its owner can read.

    Attributes:
        size: bytes of the header and all chunks.
        channels: the channels of its messages.

    Raises:
        OSError: the file exists, or cannot be written.
    """

    def __init__(self, path: str | os.PathLike[str], channels: Channels) -> None:
        self.channels = channels
        self._newest: dict[int, int] = {}
        """Position of the newest message of each channel."""
        self._path = path
        self._entries: list[_IndexedChunk] = []
        self._content = _Content({}, {}, {})
        header = MAGIC + encode(Header("", "covey"))
        self.size = self._tail_at = len(header)
        self._tail = self._summary(self.size, self._entries, self._content)
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | BINARY, 0o600)
        try:
            self._write(0, header + self._tail)
        except OSError:
            os.close(self._descriptor)
            os.unlink(path)
            raise

    @property
    def is_empty(self) -> bool:
        """Whether the file has no chunks."""
        return not self._entries

    @property
    def is_deleted(self) -> bool:
        """Whether the file has been deleted, so that further writes would be lost."""
        return os.fstat(self._descriptor).st_nlink == 0 and not os.path.lexists(self._path)

    @property
    def total(self) -> int:
        """The size of the file in bytes if it were closed now."""
        return self.size + len(self._tail)

    @property
    def is_full(self) -> bool:
        """Whether the next messages must go into another file, as the summary is too long."""
        return len(self._tail) > _MAX_SUMMARY_BYTES

    def total_with(self, chunk: Chunk) -> int:
        """Return the size of the file with one more chunk."""
        missing = chunk.indexes.keys() - self._content.channels.keys()
        definitions = sum(len(part) for number in missing for part in self.channels.define(number)[1:])
        indexes = sum(8 * len(index) for index in chunk.indexes.values())
        return self.total + len(chunk.records) + 2 * definitions + indexes + 50 * len(chunk.indexes) + 200

    def append(self, chunk: Chunk) -> None:
        """Add a chunk. Once this returns, the chunk survives even if the process is killed.

        Raises:
            OSError: for example, the disk is full. The file is valid, without the chunk.
        """
        content, chunk = self._content.with_chunk(chunk, self.channels)
        self._entries = self._write_chunk(self.size, chunk, self._entries, content)
        self._content = content
        self.size += self._entries[-1].length
        self._merge()

    def kept_values(
        self, kept: Collection[tuple[str, str]] | None, channels: Channels, start: int
    ) -> Chunk | None:
        """Return the newest values of topics for the beginning of the next file; None if there are none.

        Args:
            kept: the topics, each with the uuid of its publisher; None for those that had a kept value before.
            channels: the next file's channels.
            start: the time of its first message.
        """
        newest: dict[tuple[str, str], tuple[int, int]] = {}
        before = set()
        for number, position in self._newest.items():
            record = self.channels[number]
            key = record.topic, record.metadata.get("covey-uuid", "")
            newest[key] = max(newest.get(key, (0, 0)), (position, number))
            if KEPT in record.metadata:
                before.add(key)
        records: list[bytes] = []
        indexes: dict[int, array[int]] = {}
        size = 0
        for position, number in sorted(
            newest[key] for key in newest.keys() & (before if kept is None else kept)
        ):
            published, content = self._read(position)
            channel = channels.add_kept(self.channels, number)
            records.append(message_record(channel, start, published, content))
            indexes[channel] = array("Q", (start, size))
            size += len(records[-1])
        return chunk_of(b"".join(records), indexes) if records else None

    def _read(self, position: int) -> tuple[int, bytes]:
        """Return the time of publication and the content of a message."""
        os.lseek(self._descriptor, position, os.SEEK_SET)
        _, length, _, _, _, published = MESSAGE.unpack(os.read(self._descriptor, MESSAGE.size))
        return published, os.read(self._descriptor, length - MESSAGE.size + RECORD.size)

    def _merge(self) -> None:
        """Merge the small chunks at the end of the file into one, if there are many."""
        small: list[Chunk] = []
        for entry in reversed(self._entries):
            if entry.chunk is None:
                break
            small.append(entry.chunk)
        count = len(small)
        if count < 2 or (
            count < _MAX_SMALL_CHUNKS and sum(len(chunk.records) for chunk in small) < _MERGE_SIZE
        ):
            return
        merged = merge(small[::-1])
        begin, others = (
            self.size - sum(entry.length for entry in self._entries[-count:]),
            self._entries[:-count],
        )
        try:
            # First after the small chunks, then in their place: the summary never lists a chunk during its write.
            self._entries = self._write_chunk(self.size, merged, others, self._content)
            self._write(begin, _gap(begin, self.size))
            self.size += self._entries[-1].length
            self._entries = self._write_chunk(begin, merged, others, self._content)
            self.size = begin + self._entries[-1].length
        except OSError:
            pass  # the disk is full; the file is valid, but larger than necessary

    def _write_chunk(
        self, at: int, chunk: Chunk, others: list[_IndexedChunk], content: _Content
    ) -> list[_IndexedChunk]:
        """Write a chunk at a position that the summary does not use; return the new list of chunks."""
        head, indexes = chunk.head(), chunk.encoded_indexes()
        records_at = at + len(head)
        end = records_at + len(chunk.records) + len(indexes[0])
        if end + _GAP.size > self._tail_at:
            new_tail_at = max(end + (end - at) + _GAP_MARGIN, self._tail_at + len(self._tail))
            self._replace_tail(new_tail_at, self._entries, self._content)
            self._write(self.size, _gap(self.size, new_tail_at))
        begin = _GAP.size
        self._write(at + begin, head[begin:], chunk.records, indexes[0] + _gap(end, self._tail_at))
        entries = [*others, _IndexedChunk(chunk, at, end - at, indexes)]
        self._replace_tail(self._tail_at, entries, content)
        self._write(at, head[:begin])  # now readers that start at the beginning find the chunk
        self._newest |= {channel: records_at + index[-1] for channel, index in chunk.indexes.items()}
        return entries

    def _replace_tail(self, at: int, entries: Sequence[_IndexedChunk], content: _Content) -> None:
        """Write a new summary; if the disk has no room for it, restore the previous one."""
        tail = self._summary(at, entries, content)
        if at == self._tail_at and (shorter := len(self._tail) - len(tail)) > 0:
            # Otherwise the file would still end with the end of the previous summary.
            tail = self._summary(at, entries, content, max(shorter, _GAP.size))
        try:
            self._write(at, tail)
        except OSError:
            self._write(self._tail_at, self._tail)
            os.ftruncate(self._descriptor, self._tail_at + len(self._tail))
            raise
        self._tail, self._tail_at = tail, at

    def _summary(
        self, at: int, entries: Sequence[_IndexedChunk], content: _Content, padding: int = 0
    ) -> bytes:
        """Return the part from the end of the data to the end of the file, for position `at`.

        Args:
            at: its position in the file.
            entries: the chunks.
            content: their content.
            padding: bytes to insert; 0, or enough for a gap.
        """
        data_end = (_gap(0, padding).ljust(padding, b"\0") if padding else b"") + encode(DataEnd(0))
        statistics = Statistics(
            attachment_count=0,
            channel_count=len(content.channels),
            channel_message_counts=content.counts,
            chunk_count=len(entries),
            message_count=sum(content.counts.values()),
            message_end_time=content.end,
            message_start_time=content.start,
            metadata_count=0,
            schema_count=len(content.schemas),
        )
        groups = (
            (Opcode.SCHEMA, b"".join(content.schemas.values())),
            (Opcode.CHANNEL, b"".join(content.channels.values())),
            (Opcode.STATISTICS, encode(statistics)),
            (Opcode.CHUNK_INDEX, b"".join([entry.index for entry in entries])),
        )
        begin = position = at + len(data_end)
        offsets: list[SummaryOffset] = []
        for opcode, group in groups:
            if group:
                offsets.append(SummaryOffset(opcode, position, len(group)))
                position += len(group)
        summary = b"".join([group for _, group in groups]) + encode(*offsets)
        crc = zlib.crc32(_FOOTER.pack(Opcode.FOOTER, 20, begin, position), zlib.crc32(summary))
        return data_end + summary + encode(Footer(begin, position, crc)) + MAGIC

    def _write(self, at: int, *parts: bytes) -> None:
        """Write all parts, usually with one system call, because each call releases the GIL."""
        remaining = [memoryview(part) for part in parts]
        while remaining:
            written = write_at(self._descriptor, remaining, at)
            at += written
            while remaining and written >= len(remaining[0]):
                written -= len(remaining.pop(0))
            if remaining:
                remaining[0] = remaining[0][written:]

    def close(self) -> None:
        """Remove the gap, and close the file."""
        try:
            tail = self._summary(self.size, self._entries, self._content)
            try:
                self._write(self.size, tail)
                os.ftruncate(self._descriptor, self.size + len(tail))
                self._tail = tail
            except OSError:  # the disk is full; the gap remains
                self._write(self.size, _gap(self.size, self._tail_at))
        finally:
            os.close(self._descriptor)


def _gap(begin: int, end: int) -> bytes:
    """Return the header of a gap from `begin` to `end`."""
    return _GAP.pack(Opcode.METADATA, end - begin - RECORD.size, 0, 0)
