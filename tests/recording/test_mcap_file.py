from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from mcap.reader import NonSeekingReader, make_reader

from covey.recording.chunks import Channels, ChunkBuilder
from covey.recording.mcap_file import McapFile
from tests.recording.doctor import complaints
from tests.recording.messages import message
from tests.tools.cli import covey_environment

_WRITE_FOR_EVER = """
import sys
from covey.recording.chunks import Channels, ChunkBuilder
from covey.recording.mcap_file import McapFile
from tests.recording.messages import message

channels = Channels()
file, builder = McapFile(sys.argv[1], channels), ChunkBuilder(channels)
number = 0
while True:
    for _ in range(int(sys.argv[2])):
        number += 1
        builder.add(iter([message(f"a/{number % 7}", b"x" * int(sys.argv[3]))]), number)
    file.append(builder.take())
    print(number, flush=True)
"""


def times(path: Path) -> list[int]:
    """Return the receive times of the messages, read both backwards and forwards."""
    assert complaints(path) == []
    indexed = read_times(path, make_reader)
    assert read_times(path, NonSeekingReader) == indexed
    return indexed


def read_times(path, reader):
    with path.open("rb") as stream:
        return [message.log_time for _, _, message in reader(stream).iter_messages()]


@pytest.mark.integration
def test_a_file_is_complete_after_each_chunk(tmp_path: Path) -> None:
    path, rng, number = tmp_path / "run.mcap", random.Random(1), 0
    channels = Channels()
    file, builder = McapFile(path, channels), ChunkBuilder(channels)
    assert times(path) == []
    for _ in range(150):
        for _ in range(rng.randrange(1, 20)):
            number += 1
            builder.add(iter([message(f"a/{rng.randrange(9)}", b"x" * rng.choice([3, 3, 9000]))]), number)
        file.append(builder.take())
        if rng.random() < 0.1:
            assert times(path) == [*range(1, number + 1)]
    file.close()
    assert times(path) == [*range(1, number + 1)]
    assert path.stat().st_size == file.total
    with path.open("rb") as stream:
        summary = make_reader(stream).get_summary()
    assert summary is not None
    assert summary.statistics is not None
    assert summary.statistics.message_count == number
    assert len(summary.chunk_indexes) < 60, "small chunks are merged"


@pytest.mark.integration
@pytest.mark.parametrize(("at_once", "size"), [(1, 9), (100, 50_000)])
def test_a_killed_process_leaves_a_complete_file(tmp_path: Path, at_once: int, size: int) -> None:
    rng = random.Random(at_once)
    for attempt in range(3):
        path = tmp_path / f"{attempt}.mcap"
        with subprocess.Popen(
            [sys.executable, "-c", _WRITE_FOR_EVER, path, str(at_once), str(size)],
            env=covey_environment(),
            stdout=subprocess.PIPE,
        ) as process:
            assert process.stdout is not None
            for _ in range(rng.randrange(1, 300 if at_once == 1 else 30)):
                process.stdout.readline()
            process.send_signal(signal.SIGKILL)
            written = int((process.stdout.read().split() or [b"0"])[-1])
        # The summary and the chunk's header are two writes, so the readers may differ about the last chunk.
        for found in (read_times(path, make_reader), sorted(set(read_times(path, NonSeekingReader)))):
            assert found == [*range(1, len(found) + 1)]
            assert len(found) >= written


@pytest.mark.integration
def test_a_full_disk_leaves_a_valid_file_and_writing_resumes(small_disk: Path) -> None:
    path, other = small_disk / "run.mcap", small_disk / "other"
    other.write_bytes(bytes(300_000))
    channels = Channels()
    file, builder = McapFile(path, channels), ChunkBuilder(channels)
    number = written = 0
    while True:
        for _ in range(100):
            number += 1
            builder.add(iter([message("a", os.urandom(500))]), number)
        chunk = builder.take()
        try:
            file.append(chunk)
        except OSError:
            break
        written = number
    assert written > 500
    assert times(path) == [*range(1, written + 1)]
    other.unlink()
    file.append(chunk)
    assert times(path) == [*range(1, number + 1)]
    file.close()
    assert times(path) == [*range(1, number + 1)]


def test_an_existing_file_is_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / "run.mcap").write_text("precious")
    with pytest.raises(FileExistsError):
        McapFile(tmp_path / "run.mcap", Channels())
    assert (tmp_path / "run.mcap").read_text() == "precious"


def test_only_the_owner_can_read_a_recording(tmp_path: Path) -> None:
    former = os.umask(0)
    try:
        McapFile(tmp_path / "run.mcap", Channels()).close()
    finally:
        os.umask(former)
    assert (tmp_path / "run.mcap").stat().st_mode & 0o777 == 0o600
