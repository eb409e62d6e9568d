import asyncio
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

import covey
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.message import fields_for
from covey.mesh.topics.properties import DELETED, Attributes
from covey.mesh.topics.state.marks import as_last_words
from covey.mesh.topics.subscription import Subscription
from covey.recording.clock import steady_time
from covey.recording.recorder import Recorder, RingBuffer
from covey.recording.writer import RecordingWriter
from tests.recording.messages import message


async def test_buffered_messages_follow_the_kept_values(tmp_path: Path) -> None:
    recent = RingBuffer(60, 1 << 20)
    now = steady_time()
    recent.put([message("map", 1), message("old", 1)], now - 90 * 10**9)
    newest = {"shift": now - 10_000_007, "published": 7}
    recent.put([message("pose", 2, **newest)], now)
    kept = [message("map", 1, kept=True), message("pose", 2, kept=True, **newest)]
    writer = await recent.save(tmp_path / "run.mcap", kept, print)
    read = [message async for message in covey.open_recording(*writer.paths)]
    assert [(message.topic, message.value, message.kept) for message in read] == [
        ("map", 1, True),
        ("pose", 2, False),
    ]


@pytest.mark.parametrize("is_split", [True, False])
async def test_last_words_replace_a_kept_value_in_later_files_but_an_event_does_not(tmp_path, is_split):
    earlier = [
        message("target", 21, keep=True),
        message("target", 35, 1),
        message("status", "online", 2, keep=True),
        as_last_words(message("status", "offline", 3), None),
    ]
    later = [message("a", "x" * 10_000, number) for number in range(9)]
    if is_split:
        writer = RecordingWriter(tmp_path / "run.mcap", split_size=50_000, notice=print)
        writer.put(earlier + later, steady_time())
        await asyncio.to_thread(writer.close)
    else:
        recent = RingBuffer(60, 1 << 20)
        recent.put(earlier, steady_time() - 99 * 10**9)
        recent.put(later, steady_time())
        writer = await recent.save(tmp_path / "run.mcap", [], print)
    kept = {one.topic: one.value async for one in covey.open_recording(writer.paths[-1]) if one.kept}
    assert kept == {"target": 21, "status": "offline"}


async def test_a_file_starts_with_the_kept_values_from_before_the_buffer(tmp_path: Path) -> None:
    recent = RingBuffer(60, 1 << 20)
    now = steady_time()
    deletion = fields_for(Attributes(keep=True, properties={DELETED: "1"}))
    recent.put([message("target", 1, keep=True), message("alarm", 1, kept=True)], now - 99 * 10**9)
    recent.put([message("target", 2, keep=True), message("alarm", b"", **deletion)], now - 90 * 10**9)
    recent.put([message("target", 3, keep=True)], now)
    writer = await recent.save(tmp_path / "run.mcap", [], print)
    read = [(one.topic, one.value, one.kept) async for one in covey.open_recording(*writer.paths)]
    assert read == [("target", 2, True), ("target", 3, False)]


@pytest.mark.parametrize("is_running", [True, False])
async def test_an_older_kept_value_ends_with_its_publisher(tmp_path: Path, *, is_running: bool) -> None:
    recent = RingBuffer(60, 1 << 20)
    status = message("status", "online", keep=True)
    recent.put([status], steady_time() - 99 * 10**9)
    writer = await recent.save(tmp_path / "run.mcap", [], print, [status.sender.uuid] if is_running else [])
    assert [one.value async for one in covey.open_recording(*writer.paths)] == (
        ["online"] if is_running else []
    )


@pytest.mark.parametrize(("seconds_ago", "expected"), [(1, ["online"]), (90, [])])
async def test_a_file_has_the_kept_values_of_a_publisher_that_exited_during_its_period(
    tmp_path: Path, seconds_ago: int, expected: list[str]
) -> None:
    recent = RingBuffer(60, 1 << 20)
    status = message("status", "online", keep=True)
    recent.put([status], steady_time() - 99 * 10**9)
    recent.note_exit(status.sender.uuid, steady_time() - seconds_ago * 10**9)
    writer = await recent.save(tmp_path / "run.mcap", [], print)
    assert [one.value async for one in covey.open_recording(*writer.paths)] == expected


async def test_buffered_messages_survive_a_clock_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    recent = RingBuffer(60, 1 << 20)
    recent.put([message("pose", 1)], steady_time())
    year = 365 * 86400 * 10**9
    now = time.time_ns()
    monkeypatch.setattr(time, "time_ns", lambda: now - year)
    recent.put([message("pose", 2)], steady_time())
    writer = await recent.save(tmp_path / "run.mcap", [message("map", 3)], print)
    read = [entry async for entry in covey.open_recording(*writer.paths).read_ahead()]
    assert [entry.message.value for entry in read] == [3, 1, 2]
    assert read[2].time - read[1].time < 10**9
    assert abs(read[0].time - now + year) < 10**9, "the file has the time of the machine"


@pytest.mark.parametrize("sent", [-3, 2**64 // 10**9 + 1])
async def test_a_time_that_mcap_cannot_hold_does_not_stop_the_recording(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sent: int
) -> None:
    recent = RingBuffer(60, 1 << 20)
    recent.put([message("pose", 1, shift=sent * 10**9), message("pose", 2, shift=10**9)], steady_time())
    monkeypatch.setattr(time, "time_ns", lambda: 2 * 10**9)
    writer = await recent.save(tmp_path / "run.mcap", [message("map", 0, shift=sent * 10**9)], print)
    assert writer.failure is None
    assert [message.value async for message in covey.open_recording(*writer.paths)] == [0, 1, 2]


async def test_a_recorder_that_fails_ends_its_block() -> None:
    class Full:
        def put(self, _messages: object, _received: int) -> None:
            raise MemoryError

        def miss(self, _count: int) -> None:
            pass

    subscription: Inbox[object] = Inbox("a", lambda _: None, lambda _: None)
    node = SimpleNamespace(subscribe=lambda _pattern, exact: Subscription(subscription))

    async def record() -> None:
        async with Recorder(node, ["a"], Full()):  # type: ignore[arg-type]
            subscription.put(message("a", 1))
            await asyncio.Event().wait()

    with pytest.raises(ExceptionGroup) as caught:
        await record()
    assert isinstance(caught.value.exceptions[0], MemoryError)
