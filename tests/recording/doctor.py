"""Reports the same errors and warnings as MCAP's own checker, `mcap doctor`."""

import zlib
from collections import Counter
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from typing import Any

from mcap.data_stream import ReadDataStream
from mcap.opcode import Opcode
from mcap.records import Channel, Chunk, ChunkIndex, Message, Schema, Statistics

from covey.recording.formats import MAGIC, RECORD

__all__ = ["complaints"]
_PARSED: dict[int, Any] = {
    Opcode.SCHEMA: Schema,
    Opcode.CHANNEL: Channel,
    Opcode.CHUNK: Chunk,
    Opcode.CHUNK_INDEX: ChunkIndex,
    Opcode.STATISTICS: Statistics,
}


def _records(data: bytes, position: int = 0) -> Iterator[tuple[int, int, Any]]:
    """Yield position, kind and content of records."""
    while position < len(data):
        kind, length = RECORD.unpack_from(data, position)
        body = data[position + RECORD.size : position + RECORD.size + length]
        assert len(body) == length
        stream = ReadDataStream(BytesIO(body))
        if kind == Opcode.MESSAGE:
            yield position, kind, Message.read(stream, length)
        else:
            yield position, kind, _PARSED[kind].read(stream) if kind in _PARSED else body
        position += RECORD.size + length
        if kind == Opcode.FOOTER:
            return


class _Doctor:
    def __init__(self) -> None:
        self.found: list[str] = []
        self.data: dict[tuple[int, int], object] = {}
        """Schemas and channels in the data, by kind and number."""
        self.repeated: list[tuple[int, int]] = []
        """Those in the summary."""
        self.times: list[int] = []
        self.counts: Counter[int] = Counter()

    def say(self, text: str, *, when: object) -> None:
        if when:
            self.found.append(text)

    def define(self, kind: int, record: Any, *, is_summary: bool) -> None:
        key = (kind, record.id)
        known = self.data.get(key)
        self.say(f"two records for {record}", when=known not in (None, record))
        self.say(f"{record} is only in the summary", when=is_summary and known is None)
        self.say(f"{record} is there twice", when=not is_summary and known is not None)
        if is_summary:
            self.repeated.append(key)
        else:
            self.data[key] = record
        if kind == Opcode.CHANNEL and record.schema_id:
            self.say(f"no schema for {record}", when=(Opcode.SCHEMA, record.schema_id) not in self.data)

    def open(self, position: int, chunk: Chunk) -> None:
        self.say(
            f"checksum of the chunk at {position}", when=zlib.crc32(chunk.data) != chunk.uncompressed_crc
        )
        times = []
        for _, kind, record in _records(chunk.data):
            if kind == Opcode.MESSAGE:
                is_known = (Opcode.CHANNEL, record.channel_id) in self.data
                self.say(f"no channel {record.channel_id} for message {record.log_time}", when=not is_known)
                times.append(record.log_time)
                self.counts[record.channel_id] += 1
            else:
                self.define(kind, record, is_summary=False)
        declared = [chunk.message_start_time, chunk.message_end_time]
        self.say(f"times of the chunk at {position}", when=times and declared != [min(times), max(times)])
        self.times += times


def complaints(path: Path) -> list[str]:
    """Return the problems found in a file."""
    doctor = _Doctor()
    content = path.read_bytes()
    assert content.startswith(MAGIC)
    assert content.endswith(MAGIC)
    chunks: dict[int, Chunk] = {}
    is_summary = False
    for position, kind, record in _records(content[: -len(MAGIC)], len(MAGIC)):
        if kind in (Opcode.SCHEMA, Opcode.CHANNEL):
            doctor.define(kind, record, is_summary=is_summary)
        elif kind == Opcode.CHUNK:
            chunks[position] = record
            doctor.open(position, record)
        elif kind == Opcode.DATA_END:
            is_summary = True
        elif kind == Opcode.CHUNK_INDEX:
            chunk = chunks.pop(record.chunk_start_offset, None)
            declared = (record.message_start_time, record.message_end_time, record.uncompressed_size)
            is_right = chunk and declared == (
                chunk.message_start_time,
                chunk.message_end_time,
                chunk.uncompressed_size,
            )
            doctor.say(f"{record} differs from its chunk", when=not is_right)
        elif kind == Opcode.STATISTICS:
            doctor.say("channels are missing in the summary", when=set(doctor.repeated) != set(doctor.data))
            times = doctor.times or [0]
            is_right = (
                record.message_count == len(doctor.times)
                and (record.message_start_time, record.message_end_time) == (min(times), max(times))
                and record.channel_message_counts == doctor.counts
                and (record.channel_count, record.schema_count)
                == tuple(
                    sum(opcode == wanted for opcode, _ in doctor.data)
                    for wanted in (Opcode.CHANNEL, Opcode.SCHEMA)
                )
            )
            doctor.say(f"wrong {record}", when=not is_right)
        elif kind == Opcode.FOOTER:
            end = position + RECORD.size + len(record) + len(MAGIC)
            doctor.say("data after the footer", when=end != len(content))
        doctor.say(f"unknown record {kind}", when=kind > Opcode.DATA_END)
    doctor.say("no footer", when=kind != Opcode.FOOTER)
    doctor.say("chunks without an index", when=chunks)
    doctor.say("messages are not in order", when=doctor.times != sorted(doctor.times))
    return doctor.found
