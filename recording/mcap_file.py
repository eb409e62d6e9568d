"""Writes an MCAP file that stays readable after `kill -9` or on a full disk.

Streaming readers follow the records from the start of a file. Indexed readers begin at its tail, whose summary lists
the positions of the chunks. This writer leaves a gap between the last chunk and the tail, in the form of an empty
metadata record, which readers skip::

    header  chunk  chunk ... chunk  [gap]  tail (end of data, summary, footer)

Chunks are written into the gap, where an interrupted write does no harm. Two short steps then commit each change: a
record header for streaming readers, and the tail for indexed readers. They are ordered so that the summary only lists
intact chunks, and so that both kinds of reader find each message once::

    change          first step                       second step
    add a chunk     its header replaces the gap's    the summary lists it
    merge chunks    the summary lists a merged copy  a gap header hides the originals
    grow the gap    a new tail follows the old one   the gap header hides the old tail
    remove the gap  a new tail overwrites the gap    the old tail is truncated

A single write could do both, but it would have to span the whole chunk. Linux stops a write between two pages when the
process is killed, so a busy recorder would often lose its index.
"""

import os
import zlib
from array import array
from collections.abc import Collection, Sequence
from contextlib import suppress
from struct import Struct
from typing import NamedTuple

from mcap.opcode import Opcode
from mcap.records import ChunkIndex, DataEnd, Footer, Header, Statistics, SummaryOffset

from covey.system.files import BINARY, write_at

from .chunks import Channels, Chunk, encode, make_chunk, merge, message_record
from .formats import KEEP, KEPT, MAGIC, MESSAGE, RECORD

_GAP = Struct("<BQII")
"""The header of a gap: a metadata record with no name and no entries, whose remaining bytes readers ignore."""
_FOOTER = Struct("<BQQQ")
"""The part of the footer that its checksum covers."""
_FOOTER_LENGTH = 20
"""The length of the footer's content: two offsets and the checksum."""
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

    __slots__ = ("at", "chunk", "end", "index", "records_at")

    def __init__(self, chunk: Chunk, at: int, records_at: int, indexes: tuple[bytes, dict[int, int]]) -> None:
        self.chunk = chunk if len(chunk.records) < _SMALL_CHUNK_SIZE else None
        """Only kept for small chunks, which may be merged."""
        encoded, offsets = indexes
        end = records_at + len(chunk.records)
        self.at = at
        self.records_at = records_at
        self.end = end + len(encoded)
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


class _Totals(NamedTuple):
    """The definitions and statistics that the summary holds for all chunks."""

    schemas: dict[int, bytes]
    channels: dict[int, bytes]
    """Encoded records, keyed by ID."""
    counts: dict[int, int]
    """Number of messages by channel."""
    start: int = 0
    end: int = 0

    def with_chunk(self, chunk: Chunk, known: Channels) -> tuple[_Totals, Chunk]:
        """Return the updated totals, and the chunk prefixed with any definitions that the file still needs."""
        schemas = self.schemas.copy()
        channels = self.channels.copy()
        counts = self.counts.copy()
        missing: list[bytes] = []
        for channel, index in chunk.indexes.items():
            if channel not in channels:
                schema_id, schema, channels[channel] = known.define(channel)
                if schema_id and schema_id not in schemas:
                    schemas[schema_id] = schema
                    missing.append(schema)
                missing.append(channels[channel])
            counts[channel] = counts.get(channel, 0) + len(index) // 2
        totals = _Totals(schemas, channels, counts, self.start or chunk.start, max(self.end, chunk.end))
        if missing:
            definitions = Chunk(b"".join(missing), {}, 0, 0)
            chunk = merge([definitions, chunk])
        return totals, chunk


class McapFile:
    """A new MCAP file, which only its owner can read.

    Attributes:
        size: offset of the end of the last chunk.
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
        self._totals = _Totals({}, {}, {})
        header = MAGIC + encode(Header("", "covey"))
        self.size = len(header)
        self._tail_at = self.size
        self._tail = self._encode_tail(self.size, self._entries, self._totals)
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
        """Whether the summary has reached its size limit, so that a new file must be started."""
        return len(self._tail) > _MAX_SUMMARY_BYTES

    def total_with(self, chunk: Chunk) -> int:
        """Estimate the size of the file after adding a chunk."""
        missing = chunk.indexes.keys() - self._totals.channels.keys()
        definitions = 0
        for channel_id in missing:
            _, schema, channel = self.channels.define(channel_id)
            definitions += len(schema) + len(channel)
        indexes = sum(index.itemsize * len(index) for index in chunk.indexes.values())
        overhead = 50 * len(chunk.indexes) + 200
        # Definitions are written twice: in the chunk, and in the summary.
        return self.total + len(chunk.records) + 2 * definitions + indexes + overhead

    def append(self, chunk: Chunk) -> None:
        """Add a chunk. Once this returns, the chunk survives even if the process is killed.

        Raises:
            OSError: for example, the disk is full. The file is valid, without the chunk.
        """
        totals, chunk = self._totals.with_chunk(chunk, self.channels)
        self._add(self.size, chunk, self._entries, totals)
        self._merge()

    def kept_values(
        self, kept: Collection[tuple[str, str]] | None, channels: Channels, start: int
    ) -> Chunk | None:
        """Return the latest kept values as the first chunk of the next file; None if there are none.

        Args:
            kept: the topics, each with the uuid of its publisher; None for those that had a kept value before.
            channels: the next file's channels.
            start: the time of its first message.
        """
        newest: dict[tuple[str, str], tuple[int, int]] = {}
        for channel_id, position in self._newest.items():
            record = self.channels[channel_id]
            if KEPT in record.metadata or KEEP in record.metadata:
                key = record.topic, record.metadata.get("covey-uuid", "")
                newest[key] = max(newest.get(key, (0, 0)), (position, channel_id))
        records: list[bytes] = []
        indexes: dict[int, array[int]] = {}
        size = 0
        wanted = newest.keys() if kept is None else newest.keys() & kept
        for position, channel_id in sorted(newest[key] for key in wanted):
            published, content = self._read(position)
            channel = channels.add_kept(self.channels, channel_id)
            records.append(message_record(channel, start, published, content))
            indexes[channel] = array("Q", (start, size))
            size += len(records[-1])
        return make_chunk(b"".join(records), indexes) if records else None

    def _read(self, position: int) -> tuple[int, bytes]:
        """Return the publish time and the content of a message."""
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
        if count < 2:
            return
        if count < _MAX_SMALL_CHUNKS and sum(len(chunk.records) for chunk in small) < _MERGE_SIZE:
            return
        merged = merge(small[::-1])
        others = self._entries[:-count]
        begin = self._entries[-count].at
        with suppress(OSError):  # If the disk is full, the file stays valid, but larger than necessary.
            # A temporary copy inside the gap stands in for the small chunks while they are overwritten.
            copy, header = self._write_body(self.size + _GAP.size, merged)
            self._write(copy.at, header)
            tail = self._next_tail([*others, copy], self._totals)
            self._commit((self._tail_at, tail), (begin, _gap(begin, copy.at)))
            self._update(merged, [*others, copy], tail)
            self._add(begin, merged, others, self._totals)

    def _add(self, at: int, chunk: Chunk, others: list[_IndexedChunk], totals: _Totals) -> None:
        """Write a chunk at the start of a gap. It replaces the chunk after that gap, if there is one."""
        entry, header = self._write_body(at, chunk)
        gap_end = self._tail_at if at == self.size else self._entries[-1].at
        tail = self._next_tail([*others, entry], totals)
        try:
            self._commit((at, header), (self._tail_at, tail))
        except OSError:
            self._write(at, _gap(at, gap_end))
            raise
        self._update(chunk, [*others, entry], tail)
        self._totals = totals

    def _write_body(self, at: int, chunk: Chunk) -> tuple[_IndexedChunk, bytes]:
        """Write a chunk into a gap, except for its first bytes, which commit it; return its entry and those bytes."""
        header = chunk.header()
        indexes = chunk.encoded_indexes()
        entry = _IndexedChunk(chunk, at, at + len(header), indexes)
        if entry.end + _GAP.size > self._tail_at:
            self._grow_gap(entry.end + (entry.end - at) + _GAP_MARGIN)
        self._write(
            at + _GAP.size, header[_GAP.size :], chunk.records, indexes[0] + _gap(entry.end, self._tail_at)
        )
        return entry, header[: _GAP.size]

    def _grow_gap(self, end: int) -> None:
        """Move the tail to `end`, or further if it would overlap the current one."""
        at = max(end, self._tail_at + len(self._tail))
        tail = self._encode_tail(at, self._entries, self._totals)
        self._commit((at, tail), (self.size, _gap(self.size, at)))
        self._tail = tail
        self._tail_at = at

    def _commit(self, *writes: tuple[int, bytes]) -> None:
        """Write data at each position, in order; if that fails, restore the previous tail."""
        try:
            for at, data in writes:
                self._write(at, data)
        except OSError:
            self._write(self._tail_at, self._tail)
            os.ftruncate(self._descriptor, self._tail_at + len(self._tail))
            raise

    def _update(self, chunk: Chunk, entries: list[_IndexedChunk], tail: bytes) -> None:
        """Update the state for a committed chunk, which is the last of `entries`."""
        self._entries = entries
        self._tail = tail
        self.size = entries[-1].end
        records_at = entries[-1].records_at
        self._newest |= {channel: records_at + index[-1] for channel, index in chunk.indexes.items()}

    def _next_tail(self, entries: Sequence[_IndexedChunk], totals: _Totals) -> bytes:
        """Return a tail to write over the current one, padded so that none of the old one remains."""
        tail = self._encode_tail(self._tail_at, entries, totals)
        if (shorter := len(self._tail) - len(tail)) > 0:
            return self._encode_tail(self._tail_at, entries, totals, max(shorter, _GAP.size))
        return tail

    def _encode_tail(
        self, at: int, entries: Sequence[_IndexedChunk], totals: _Totals, padding: int = 0
    ) -> bytes:
        """Encode the tail: the end-of-data record, the summary and the footer.

        Args:
            at: its position in the file.
            entries: the chunks.
            totals: the statistics and definitions for those chunks.
            padding: bytes to insert; 0, or enough for a gap.
        """
        gap = _gap(0, padding).ljust(padding, b"\0") if padding else b""
        data_end = gap + encode(DataEnd(0))
        statistics = Statistics(
            attachment_count=0,
            channel_count=len(totals.channels),
            channel_message_counts=totals.counts,
            chunk_count=len(entries),
            message_count=sum(totals.counts.values()),
            message_end_time=totals.end,
            message_start_time=totals.start,
            metadata_count=0,
            schema_count=len(totals.schemas),
        )
        groups = (
            (Opcode.SCHEMA, b"".join(totals.schemas.values())),
            (Opcode.CHANNEL, b"".join(totals.channels.values())),
            (Opcode.STATISTICS, encode(statistics)),
            (Opcode.CHUNK_INDEX, b"".join([entry.index for entry in entries])),
        )
        begin = at + len(data_end)
        position = begin
        offsets: list[SummaryOffset] = []
        for opcode, group in groups:
            if group:
                offsets.append(SummaryOffset(opcode, position, len(group)))
                position += len(group)
        summary = b"".join([group for _, group in groups]) + encode(*offsets)
        crc = zlib.crc32(_FOOTER.pack(Opcode.FOOTER, _FOOTER_LENGTH, begin, position), zlib.crc32(summary))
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
            if self.size < self._tail_at:
                self._remove_gap()
        finally:
            os.close(self._descriptor)

    def _remove_gap(self) -> None:
        tail = self._encode_tail(self.size, self._entries, self._totals)
        end = self.size + len(tail)
        try:
            if end > self._tail_at:  # Indexed readers need the old tail until the truncation.
                self._grow_gap(end)
            self._write(self.size, tail)
            os.ftruncate(self._descriptor, end)
            self._tail = tail
        except OSError:  # The disk is full, so the gap remains.
            self._write(self.size, _gap(self.size, self._tail_at))


def _gap(begin: int, end: int) -> bytes:
    """Return the header of a gap from `begin` to `end`."""
    return _GAP.pack(Opcode.METADATA, end - begin - RECORD.size, 0, 0)
