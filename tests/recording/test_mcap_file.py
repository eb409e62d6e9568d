import errno
import os
import random
import signal
import sys
from contextlib import suppress
from io import BytesIO
from itertools import count, islice, pairwise
from pathlib import Path

import pytest
from mcap.reader import NonSeekingReader, SeekingReader, make_reader

from covey.recording import mcap_file
from covey.recording.chunks import Channels, ChunkBuilder
from covey.recording.formats import CorruptFile
from covey.recording.mcap_file import McapFile
from covey.recording.mcap_reader import McapReader
from covey.system.files import write_at
from tests.lan.forking import python_popen
from tests.marks import not_on_windows
from tests.recording.doctor import complaints
from tests.recording.messages import message
from tests.recording.snapshots import chunks, small_limits, take_snapshots
from tests.tools.cli import covey_environment

_WRITE_FOR_EVER = """
import os, sys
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
    os.write(1, b"%d\\n" % number)
"""


def times(path: Path) -> list[int]:
    """Return the receive times of the messages in a file that must be strictly valid."""
    assert complaints(path) == []
    first, *others = read_with_all_readers(path.read_bytes())
    assert others == [first] * len(others)
    return first


def read_with_all_readers(data: bytes) -> list[list[int]]:
    """Return the receive times that the indexed and streaming readers of `mcap` and of covey find."""
    found = [
        [message.log_time for _, _, message in reader.iter_messages(log_time_order=False)]
        for reader in (
            SeekingReader(BytesIO(data), validate_crcs=True),
            NonSeekingReader(BytesIO(data), validate_crcs=True),
        )
    ]
    return found + [
        [received for received, *_ in McapReader(stream, str).messages()]
        for stream in (BytesIO(data), Pipe(data))
    ]


class Pipe(BytesIO):
    def seekable(self):
        return False


def salvage(data: bytes) -> list[int]:
    """Return the receive times that covey finds before it reports any damage."""
    found = []
    with suppress(CorruptFile):
        for received, *_ in McapReader(BytesIO(data), str).messages():
            found.append(received)
    return found


def assert_each_once(found: list[int], acknowledged: int) -> None:
    assert found == [*range(1, len(found) + 1)]
    assert len(found) >= acknowledged


@pytest.mark.integration
@pytest.mark.parametrize("gap_margin", [0, 64 << 10])
def test_all_readers_find_each_message_once_after_every_system_call(tmp_path: Path, gap_margin: int) -> None:
    path, was_valid = tmp_path / "run.mcap", True
    for snapshot in take_snapshots(path, gap_margin):
        for found in read_with_all_readers(snapshot.data):
            assert_each_once(found, snapshot.acknowledged)
        path.write_bytes(snapshot.data)
        is_valid = not complaints(path)
        assert is_valid or was_valid, "a file is inconsistent only between the two steps of a commit"
        was_valid = is_valid
    assert was_valid


@pytest.mark.integration
def test_covey_finds_each_message_once_after_an_interrupted_write(tmp_path: Path) -> None:
    for before, after in pairwise(take_snapshots(tmp_path / "run.mcap")):
        for cut in range(after.written.start, after.written.stop, max(1, len(after.written) // 9)):
            found = salvage(after.data[:cut] + before.data[cut:])
            assert_each_once(found, after.acknowledged)


@pytest.mark.integration
def test_a_file_is_valid_whichever_write_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def write_or_fail(descriptor, parts, position):
        if next(calls) != failing:
            return write_at(descriptor, parts, position)
        if len(data := b"".join(parts)) > 20:  # A record header is too short to be split by a full disk.
            write_at(descriptor, [data[: len(data) // 2]], position)
        raise OSError(errno.ENOSPC, "No space left on device")

    def checked_times(path):
        """Most states of the file recur in each round, so each is read only once."""
        if (data := path.read_bytes()) not in known:
            known[data] = times(path)
        return known[data]

    known = {}
    monkeypatch.setattr(mcap_file, "write_at", write_or_fail)
    with small_limits():
        for failing in count(1):
            calls, path, channels = count(), tmp_path / f"{failing}.mcap", Channels()
            file = McapFile(path, channels)
            for number, chunk in enumerate(islice(chunks(channels), 9)):
                try:
                    file.append(chunk)
                except OSError:
                    assert checked_times(path) == [*range(1, number + 1)]
                    file.append(chunk)
                assert checked_times(path) == [*range(1, number + 2)]
            file.close()
            assert checked_times(path) == [*range(1, 10)]
            if next(calls) <= failing:
                break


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
def test_a_killed_process_leaves_every_acknowledged_message(tmp_path: Path, at_once: int, size: int) -> None:
    rng = random.Random(at_once)
    for attempt in range(3):
        path = tmp_path / f"{attempt}.mcap"
        command = [sys.executable, "-c", _WRITE_FOR_EVER, path, str(at_once), str(size)]
        process = python_popen(command, covey_environment())
        with process.stdout:
            lines = [process.stdout.readline() for _ in range(rng.randrange(1, 300 if at_once == 1 else 30))]
            process.send_signal(signal.SIGKILL)
            acknowledged = int([*lines, *process.stdout][-1])
        process.wait()
        # The signal can cut a write short. That can defeat other readers even if covey's sees no damage.
        assert_each_once(salvage(path.read_bytes()), acknowledged)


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


@not_on_windows("Windows has no permission bits")
def test_only_the_owner_can_read_a_recording(tmp_path: Path) -> None:
    former = os.umask(0)
    try:
        McapFile(tmp_path / "run.mcap", Channels()).close()
    finally:
        os.umask(former)
    assert (tmp_path / "run.mcap").stat().st_mode & 0o777 == 0o600
