import errno
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import covey
from covey.recording.chunks import Chunk
from covey.recording.mcap_file import McapFile
from covey.recording.writer import RecordingWriter
from tests.marks import not_on_windows
from tests.recording.doctor import complaints
from tests.recording.messages import BEGIN, message
from tests.tools.fakes import peer

NOW = BEGIN * 10**9


@contextmanager
def limited_files(size: int) -> Iterator[None]:
    """Limit the size of files, as some file systems do."""
    import resource

    former = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, former[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, former)


def numbers(writer: RecordingWriter) -> list[int]:
    """Return the values that are in the files."""
    return [message.value["x"] for message in covey.open_recording(*writer.paths)]


def test_files_are_split_by_size(tmp_path: Path) -> None:
    writer = RecordingWriter(tmp_path / "run.mcap", split_size=100_000, notice=print)
    for number in range(300):
        writer.put([message(f"a/{number % 3}", {"x": number, "data": "x" * 1000})], NOW + number)
    writer.close()
    assert [path.name for path in writer.paths[:2]] == ["run.mcap", "run-2.mcap"]
    assert all(path.stat().st_size <= 100_000 for path in writer.paths)
    assert numbers(writer) == [*range(300)]
    assert (writer.messages, writer.missed) == (300, 0)
    for path in writer.paths:
        assert complaints(path) == []


@pytest.mark.integration
def test_a_file_that_cannot_grow_is_followed_by_another(tmp_path: Path) -> None:
    with limited_files(40 << 20):
        writer = RecordingWriter(tmp_path / "run.mcap", notice=print)
        for number in range(1000):
            writer.put([message("a", {"x": number, "data": "x" * 60_000})], NOW + number)
        writer.close()
    assert len(writer.paths) > 1
    assert numbers(writer) == [*range(1000)]


@pytest.mark.integration
def test_a_recording_waits_for_disk_space(small_disk: Path) -> None:
    other = small_disk / "other"
    other.write_bytes(bytes(900_000))
    notices: list[str] = []
    is_full = threading.Event()

    def notice(text: str) -> None:
        notices.append(text)
        is_full.set()

    writer = RecordingWriter(small_disk / "run.mcap", notice=notice)
    writer.put([message("a", {"x": number, "data": "x" * 1000}) for number in range(300)], NOW)
    assert is_full.wait(20)
    assert list(covey.open_recording(*writer.paths)) == []
    other.unlink()
    while writer.messages < 300:
        threading.Event().wait(0.05)
    writer.close()
    assert numbers(writer) == [*range(300)]
    assert notices == [
        f"{small_disk}/run.mcap: No space left on device; recording will resume when space is available",
        "disk space is available again; recording resumed",
    ]


@pytest.mark.integration
def test_a_disk_that_stays_full_is_reported_as_the_failure(small_disk: Path) -> None:
    (small_disk / "other").write_bytes(bytes(900_000))
    writer = RecordingWriter(small_disk / "run.mcap", notice=lambda _: None)
    writer.put([message("a", {"x": number, "data": "x" * 1000}) for number in range(300)], NOW)
    writer.close()
    assert numbers(writer) == []
    assert (writer.messages, writer.unwritten) == (0, 300)
    with pytest.raises(OSError, match="No space left"):
        writer.check()


def test_lost_messages_are_in_the_recording(tmp_path: Path) -> None:
    writer = RecordingWriter(tmp_path / "run.mcap", notice=print)
    writer.put([message("a", 1), message("a", 2, missed=5)], NOW)
    writer.miss(2)
    writer.close()
    recording = covey.open_recording(*writer.paths)
    assert [message.missed for message in recording] == [0, 5]
    assert (writer.messages, writer.missed, recording.missed) == (2, 7, 7)


def test_each_file_can_be_played_alone_as_it_begins_with_the_kept_values(tmp_path: Path) -> None:
    writer = RecordingWriter(tmp_path / "run.mcap", split_size=50_000, notice=print)
    writer.put([message("map", "old", kept=True), message("name", "robot", 1, kept=True)], NOW)
    for number in range(100):
        writer.put([message(f"new/{number}", {"x": number, "data": "x" * 1000})], NOW + number)
        if number == 50:
            writer.put([message("map", "new", 2, keep=True), message("map", "event", 3)], NOW + number)
    writer.close()
    assert len(writer.paths) > 2
    for path in writer.paths:
        assert complaints(path) == []
        recorded = list(covey.open_recording(path).read())
        first = recorded[:2]
        assert {entry.message.topic: entry.message.kept for entry in first} == {"map": True, "name": True}
        assert recorded[2].time - first[0].time < 10, "it does not begin before its own messages"
    assert {entry.message.topic: entry.message.value for entry in first} == {"map": "new", "name": "robot"}
    topics = [message.topic for message in covey.open_recording(*writer.paths)]
    assert (len(topics), topics.count("map"), topics.count("name")) == (104, 3, 1), "none comes twice"
    assert writer.messages == 104


def test_kept_values_are_repeated_if_the_mesh_cannot_be_asked(tmp_path: Path) -> None:
    writer = RecordingWriter(tmp_path / "run.mcap", split_size=50_000, notice=print)
    writer.put([message("state", "on", keep=True)], NOW)
    writer.put([message("a", "x" * 10_000, number) for number in range(9)], NOW)
    writer.close()
    first = next(iter(covey.open_recording(writer.paths[-1])))
    assert (first.topic, first.value, first.kept) == ("state", "on", True)


def test_values_that_are_kept_later_are_repeated_too(tmp_path: Path) -> None:
    writer = RecordingWriter(tmp_path / "run.mcap", split_size=50_000, notice=print)
    writer.kept = lambda: {("state", str(peer().uuid))}
    writer.put([message("gone", 1, kept=True), message("state", "on", 1, keep=True)], NOW)
    writer.put([message("a", "x" * 10_000, number) for number in range(9)], NOW)
    writer.close()
    first = next(iter(covey.open_recording(writer.paths[-1])))
    assert (first.topic, first.value, first.kept, first.sent) == ("state", "on", True, BEGIN + 1)


@not_on_windows("Windows cannot remove an open file")
def test_a_recording_continues_when_its_file_is_removed(tmp_path: Path) -> None:
    notices: list[str] = []
    writer = RecordingWriter(tmp_path / "run.mcap", notice=notices.append)
    (tmp_path / "run.mcap").unlink()
    writer.put([message("a", {"x": 1})], NOW)
    writer.close()
    assert [message.value for message in covey.open_recording(tmp_path / "run.mcap")] == [{"x": 1}]
    assert notices == [f"{tmp_path}/run.mcap was removed; recording continues in a new file"]


@pytest.mark.integration
@pytest.mark.parametrize("failures", [1, 2])
def test_a_disk_error_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failures: int) -> None:
    append, left = McapFile.append, [failures]

    def fail(file: McapFile, chunk: Chunk) -> None:
        if not file.is_empty and left[0]:
            left[0] -= 1
            raise OSError(errno.EIO, "Input/output error")
        append(file, chunk)

    notices: list[str] = []
    writer = RecordingWriter(tmp_path / "run.mcap", notice=notices.append)
    writer.put([message("a", {"x": 1}, kept=True)], NOW)
    while not writer.messages:
        threading.Event().wait(0.05)
    monkeypatch.setattr(McapFile, "append", fail)
    writer.put([message("b", {"x": 2})], NOW)
    writer.close()
    if failures == 1:
        assert numbers(writer) == [1, 2]
        assert notices == [
            f"{tmp_path}/run.mcap: Input/output error; recording continues in {tmp_path}/run-2.mcap"
        ]
        writer.check()
    else:
        assert numbers(writer) == [1]
        assert writer.unwritten == 1
        with pytest.raises(OSError, match="Input/output error"):
            writer.put([message("b", {"x": 3})], NOW)


@pytest.mark.integration
def test_a_recorder_without_memory_keeps_what_it_has(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    writer = RecordingWriter(tmp_path / "run.mcap", notice=print)
    writer.put([message("a", {"x": 1})], NOW)
    while not writer.messages:
        threading.Event().wait(0.05)

    def pack(_encoding: int, _data: bytes) -> None:
        raise MemoryError

    with monkeypatch.context() as patch:
        patch.setattr("covey.recording.chunks.pack", pack)
        with pytest.raises(MemoryError):
            writer.put([message("a", {"x": 2})], NOW)
    writer.put([message("a", {"x": 3})], NOW)
    writer.close()
    assert numbers(writer) == [1, 3]
    assert writer.unwritten == 1
