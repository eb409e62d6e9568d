import asyncio
import json
import logging
import threading
from pathlib import Path

import numpy
import pytest
from mcap.reader import make_reader
from mcap.writer import Writer

import covey
from covey.errors import InvalidValue
from covey.mesh.topics.properties import encode_properties
from covey.mesh.values.codec import Encoding
from tests.recording.messages import BEGIN, message, write
from tests.tools.fakes import peer
from tests.waiting import until

HOSTILE = "<img src=x onerror=alert(1)>/\x1b[2J\x00\u202e" + "x" * 10_000


async def test_messages_are_read_as_they_were_recorded(tmp_path: Path) -> None:
    messages = [
        message("robot/7", {"x": 1}, kept=True),
        message(HOSTILE, "text\x00", 1),
        message("raw", b"\xff\x00", 2, missed=3),
        message("array", numpy.arange(3), 3, stored=True),
        message("robot/7", {"x": 2}, 4),
        message("robot/7", {"x": 3}, 5, keep=True, _properties=encode_properties({"unit": "m"})),
    ]
    recording = covey.open_recording(write(tmp_path / "run.mcap", messages))
    read = [message async for message in recording]
    assert read == messages
    for copy, original in zip(read, messages, strict=True):
        for field in ("encoding", "kept", "stored", "missed", "keep", "properties"):
            assert getattr(copy, field) == getattr(original, field)
        assert copy.sender.name == original.sender.name


def test_a_topic_becomes_a_table(tmp_path: Path) -> None:
    path = write(
        tmp_path / "run.mcap",
        [
            message("pose", {"at": {"x": 1, "y": 2}, "mode": "a"}, 0),
            message("pose/other", {"z": 1}, 1),
            message("pose", {"at": {"x": 3}, "mode": "b"}, 2),
        ],
    )
    table = covey.open_recording(path).to_table("pose")
    assert table.dtype.names == ("time", "sender", "at.x", "at.y", "mode")
    assert table["time"].tolist() == [BEGIN * 10**9, (BEGIN + 2) * 10**9]
    assert table["at.x"].tolist() == [1, 3]
    assert numpy.isnan(table["at.y"][1])
    assert table["mode"].tolist() == ["a", "b"]
    assert covey.open_recording(path).to_table("pose/**")["topic"].tolist() == ["pose", "pose/other", "pose"]


@pytest.mark.parametrize(
    "content", [b"", b"no recording at all, but long enough for one", b"\x89MCAP0\r\n" * 9]
)
def test_other_files_are_refused(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "other"
    path.write_bytes(content)
    with pytest.raises(InvalidValue, match=r"is not a recording, or is damaged \(.+\)"):
        list(covey.open_recording(path))


@pytest.mark.integration
def test_a_damaged_file_is_refused(tmp_path: Path) -> None:
    path = write(tmp_path / "run.mcap", [message("a", {"x": number}, number) for number in range(9)])
    whole = path.read_bytes()
    for position in range(8, len(whole), 3):
        path.write_bytes(whole[:position] + bytes([whole[position] ^ 0xFF]) + whole[position + 1 :])
        try:
            assert [message.value["x"] for message in covey.open_recording(path)] == [*range(9)]
        except InvalidValue:
            pass


async def test_a_truncated_recording_yields_its_readable_messages(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = write(tmp_path / "run.mcap", [message("a", {"x": number}, number) for number in range(99)])
    other = write(tmp_path / "run-2.mcap", [message("a", {"x": 99}, 99)])
    path.write_bytes(path.read_bytes()[:3000])
    read: list[int] = []

    async def read_all() -> None:
        async for entry in covey.open_recording(path, other):
            read.append(entry.value["x"])  # noqa: PERF401 - those before the error count

    with pytest.raises(InvalidValue, match=r"run\.mcap is damaged \(.+ byte \d+"):
        await read_all()
    assert 20 < len(read) < 100
    assert read == [*range(len(read) - 1), 99]
    with caplog.at_level(logging.WARNING):
        table = await asyncio.to_thread(covey.open_recording(path, other).to_table, "a")
    assert table["x"].tolist() == read
    assert "run.mcap is damaged" in caplog.text


def test_files_that_scripts_have_rewritten_are_read(tmp_path: Path) -> None:
    values = ["text", 1.5, {"x": 1}, {"x": b"\0"}, b"\xff", [None]]
    messages = [message(f"a/{number}", value, number) for number, value in enumerate(values)]
    path, copy = write(tmp_path / "run.mcap", messages), tmp_path / "copy.mcap"
    with path.open("rb") as file:
        reader = make_reader(file)
        header, found = reader.get_header(), list(reader.iter_messages())
    for encode, encoding in (
        (lambda data: data, None),  # a filter
        (lambda data: json.dumps(json.loads(data), indent=1).encode(), None),  # a program that changes some
        (lambda data: data, "cbor"),  # a converter that keeps the metadata
    ):
        writer = Writer(str(copy))
        writer.start(header.profile, header.library)
        for _, channel, record in found:
            is_json = channel.message_encoding == "json"
            number = writer.register_channel(
                channel.topic, encoding or channel.message_encoding, 0, channel.metadata
            )
            writer.add_message(
                number, record.log_time, encode(record.data) if is_json else record.data, record.publish_time
            )
        writer.finish()
        read = list(covey.open_recording(copy))
        if encoding:
            assert [message.value for message in read] == [message.data for _, _, message in found]
        else:
            assert [message.value for message in read] == values


def test_foreign_metadata_is_ignored(tmp_path: Path) -> None:
    writer = Writer(str(tmp_path / "run.mcap"))
    writer.start()
    about = {"uuid": "robot 7", "encoding": "text", "form": "value", "kept": "no", "covey-uuid": "none"}
    writer.add_message(writer.register_channel("a", "json", 0, about), 5, b'{"x": 1}', 3)
    writer.finish()
    (read,) = covey.open_recording(tmp_path / "run.mcap").read()
    assert (read.time, read.message.value, read.message.kept) == (5, {"x": 1}, False)


def test_messages_keep_their_intervals_when_a_clock_is_set(tmp_path: Path) -> None:
    second, begin = 10**9, BEGIN * 10**9
    path = tmp_path / "run.mcap"
    writer = Writer(str(path))
    writer.start()
    channel = writer.register_channel("a", "json", 0, {"covey-uuid": str(peer().uuid)})
    for number, (late, set_by) in enumerate([(0, 0), (0.1, 0), (0, 0), (0, 3600), (0, -3600), (0.1, -3600)]):
        published = begin + number * second
        writer.add_message(channel, published + int(late * second), b"1", published + set_by * second)
    writer.finish()
    times = [entry.time for entry in covey.open_recording(path).read()]
    assert [(time - begin) / second for time in times] == [*range(6)]


def test_a_keepers_history_becomes_a_table_too(tmp_path: Path) -> None:
    messages = [message(f"temp/{'ab'[number % 2]}", {"x": number}, number) for number in range(4)]
    stored, recorded = covey.open_recording(messages), covey.open_recording(write(tmp_path / "a", messages))
    for topic in ("temp/a", "temp/*"):
        assert stored.to_table(topic).tolist() == recorded.to_table(topic).tolist()
        assert stored.to_table(topic).dtype == recorded.to_table(topic).dtype
    assert list(stored) == messages


def test_the_any_encoding_is_resolved_when_recording(tmp_path: Path) -> None:
    sent = [message("t", data, encoding=Encoding.ANY) for data in (b"21.5", b"on", b"\xff")]
    with_others = [*sent, message("t", "on")]
    read = [message for _, message in covey.open_recording(write(tmp_path / "a.mcap", with_others)).read()]
    assert [message.value for message in read] == [21.5, "on", b"\xff", "on"]
    assert [message.data for message in read] == [b"21.5", b"on", b"\xff", b"on"]


async def test_a_reader_can_be_cancelled_while_its_thread_reads(tmp_path, monkeypatch) -> None:
    is_reading = threading.Event()
    may_continue = threading.Event()

    def read_slowly(*_arguments, **_options):
        is_reading.set()
        may_continue.wait(60)
        yield from ()

    write(tmp_path / "run.mcap", [message("t", 1)])
    recording = covey.open_recording(tmp_path / "run.mcap")
    monkeypatch.setattr(type(recording), "read", read_slowly)
    reading = asyncio.ensure_future(anext(aiter(recording)))
    await until(is_reading.is_set)
    reading.cancel()
    await asyncio.wait([reading], timeout=0.1)
    may_continue.set()
    with pytest.raises(asyncio.CancelledError):
        await reading
