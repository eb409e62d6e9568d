"""The states in which a killed recorder can leave its file."""

import os
from collections.abc import Iterator
from itertools import count, islice
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

from covey.recording import mcap_file
from covey.recording.chunks import Channels, Chunk, ChunkBuilder
from covey.recording.mcap_file import McapFile
from covey.system.files import write_at
from tests.recording.messages import message

__all__ = ["Snapshot", "chunks", "small_limits", "take_snapshots"]


class Snapshot(NamedTuple):
    """A file after a system call."""

    data: bytes
    written: range
    """The positions that the call wrote; empty for a truncation."""
    acknowledged: int
    """Number of messages for which `append` had returned."""


def small_limits(gap_margin: int = 0):
    """Return a context in which a few short chunks are enough to cause merges and to fill the gap."""
    return patch.multiple(mcap_file, _MAX_SMALL_CHUNKS=4, _SMALL_CHUNK_SIZE=5000, _GAP_MARGIN=gap_margin)


def chunks(channels: Channels) -> Iterator[Chunk]:
    """Yield chunks of one message each, received at 1, 2, 3 ...; some are too large to be merged."""
    builder = ChunkBuilder(channels)
    for number in count(1):
        builder.add(iter([message(f"a/{number % 11}", b"x" * (6000 if number % 13 == 5 else 9))]), number)
        yield builder.take()


def take_snapshots(path: Path, gap_margin: int = 0) -> list[Snapshot]:
    """Write and close a recording, and return its content after every write and truncation."""
    snapshots, acknowledged, ftruncate = [], 0, os.ftruncate

    def write(descriptor, parts, position):
        size = write_at(descriptor, parts, position)
        snapshots.append(Snapshot(path.read_bytes(), range(position, position + size), acknowledged))
        return size

    def truncate(descriptor, size):
        ftruncate(descriptor, size)
        snapshots.append(Snapshot(path.read_bytes(), range(0), acknowledged))

    with (
        small_limits(gap_margin),
        patch.object(mcap_file, "write_at", write),
        patch("os.ftruncate", truncate),
    ):
        channels = Channels()
        file = McapFile(path, channels)
        for chunk in islice(chunks(channels), 30):
            file.append(chunk)
            acknowledged += 1
        file.close()
    return snapshots
