import asyncio
import math
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

import covey
from covey.errors import MessageTooLarge
from covey.mesh.topics.message import fields_for
from covey.mesh.topics.properties import DELETED, Attributes
from covey.recording.player import PlaybackClock, Player
from covey.recording.recording import open_recording
from covey.tools.play_view import render
from tests.recording.messages import message, write


class Publisher:
    """A fake node that records what it publishes."""

    def __init__(self) -> None:
        self.topics: list[str] = []
        self.kept: list[str] = []
        self.published = asyncio.Event()

    async def publish(self, topic: str, _data: bytes, *, keep: bool = False, **_options: object) -> int:
        self.topics.append(topic)
        if keep:
            self.kept.append(topic)
        self.published.set()
        return 1


async def test_a_paused_playback_publishes_one_message_per_step(tmp_path: Path) -> None:
    path = write(
        tmp_path / "run.mcap", [message(f"a/{number}", number, 1000 * number) for number in range(4)]
    )
    node, clock = Publisher(), PlaybackClock()
    clock.toggle_pause()
    player = Player(open_recording(path), clock, rename=lambda topic: topic.replace("a/", "\x1b[2J"))
    assert await player.first_topic() == "\x1b[2J0"
    playing = asyncio.create_task(player.play(node))  # type: ignore[arg-type]
    for count in (1, 2, 3):
        node.published.clear()
        clock.step()
        await node.published.wait()
        assert len(node.topics) == count
    assert round(clock.position) == 2000
    console = Console(width=80, record=True, file=(tmp_path / "screen").open("w"))
    console.print(render(player, "title", []))
    assert "2000.0 of 3000.0 s, paused" in console.export_text(clear=False)
    assert "\x1b[2J" not in console.export_text()
    console.file.close()
    clock.step()
    await playing
    assert player.deliveries == 4


async def test_a_part_and_some_topics_are_played(tmp_path: Path) -> None:
    path = write(
        tmp_path / "run.mcap",
        [message(f"{'ab'[number % 2]}/{number}", number, number) for number in range(9)],
    )
    node = Publisher()
    player = Player(open_recording(path), PlaybackClock(1e6), ["a/", "b/3"], 2, 6)
    assert await player.first_topic() == "a/2"
    await player.play(node)  # type: ignore[arg-type]
    assert node.topics == ["a/2", "b/3", "a/4"]


async def test_a_value_that_replaced_a_kept_one_is_kept(tmp_path: Path) -> None:
    messages = [message("map", 1, kept=True), message("pose", 2, 1), message("map", 3, 2)]
    player = Player(open_recording(write(tmp_path / "run.mcap", messages)), PlaybackClock(1e6))
    await player.first_topic()
    node = Publisher()
    await player.play(node)  # type: ignore[arg-type]
    assert (node.topics, node.kept) == (["map", "pose", "map"], ["map", "map"])


@pytest.mark.parametrize(("topics", "waits"), [("a", [0, 1, 0]), ("ab", [0, 0, 1]), ("aa", [0, 0, 0])])
async def test_a_loop_pauses_if_no_topic_repeats(tmp_path: Path, topics: str, waits: list[int]) -> None:
    positions = []

    class Clock(PlaybackClock):
        async def wait_until(self, position: float) -> None:
            positions.append(round(position))
            if len(positions) == len(waits):
                raise EOFError

    path = write(tmp_path / "run.mcap", [message(topic, 1) for topic in topics])
    player = Player(open_recording(path), Clock())
    await player.first_topic()
    with pytest.raises(EOFError):
        await player.loop(Publisher())  # type: ignore[arg-type]
    assert positions == waits


async def test_a_truncated_recording_is_played_up_to_the_cut(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = write(tmp_path / "run.mcap", [message("a", number, number) for number in range(100)])
    path.write_bytes(path.read_bytes()[:2000])
    node, player = Publisher(), Player(open_recording(path), PlaybackClock(1e6))
    assert await player.first_topic() == "a"
    for _ in range(2):  # as with --loop
        await player.play(node)  # type: ignore[arg-type]
    assert 20 < player.messages < 200
    assert caplog.text.count("run.mcap is damaged") == 1
    console = Console(width=80, record=True, file=(tmp_path / "screen").open("w"))
    console.print(render(player, "title", []))
    console.file.close()
    assert " s, 1e+06 times as fast" in console.export_text()
    assert " of " not in console.export_text(), "its length is unknown"


async def test_messages_that_nodes_refuse_are_counted(tmp_path: Path) -> None:
    class Strict(Publisher):
        async def publish(self, topic: str, data: bytes, **options: Any) -> int:
            if data == b"large":
                raise MessageTooLarge(5, 4, "a message")
            return await super().publish(topic, data, **options)

    path = write(tmp_path / "run.mcap", [message("a", b"large"), message("a", b"ok", 1)])
    player = Player(open_recording(path), PlaybackClock(1e6))
    await player.first_topic()
    await player.play(Strict())  # type: ignore[arg-type]
    assert (player.messages, player.too_large) == (1, 1)


@pytest.mark.integration
async def test_a_deletion_keeps_its_mark_in_a_file_a_table_and_playback(
    tmp_path: Path, loopback: str
) -> None:
    deletion = fields_for(Attributes(keep=True, properties={DELETED: "1"}))
    messages = [
        message("target", 21.5, keep=True),
        message("target", b"", keep=True),
        message("target", b"", **deletion),
    ]
    recording = open_recording(write(tmp_path / "run.mcap", messages))
    marks = [(one.deleted, one.properties) async for one in recording]
    assert marks == [(False, {}), (False, {}), (True, {})]
    without_empty = open_recording(write(tmp_path / "numbers.mcap", messages[::2]))
    numbers = (await asyncio.to_thread(without_empty.to_table, "target"))["value"]
    assert numbers[0] == 21.5
    assert math.isnan(numbers[1])

    player = Player(recording, PlaybackClock())
    await player.first_topic()
    async with covey.Node("player", interface=loopback) as node, node.subscribe("target", own=True) as played:
        await player.play(node)
        assert [(await anext(played)).deleted for _ in messages] == [False, False, True]


async def test_an_event_on_the_topic_of_a_kept_value_is_not_kept(tmp_path):
    messages = [message("target", 21, kept=True, keep=True), message("target", 35, 1)]
    node = Publisher()
    player = Player(open_recording(write(tmp_path / "run.mcap", messages)), PlaybackClock(1e6))
    await player.first_topic()
    await player.play(node)
    assert (node.topics, node.kept) == (["target", "target"], ["target"])
