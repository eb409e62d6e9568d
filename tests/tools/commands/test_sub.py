import asyncio
import json
from contextlib import nullcontext
from datetime import datetime

import pytest

from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.state.marks import deletion_of
from covey.tools.commands.sub import print_messages
from tests.simulation import simulated
from tests.tools.fakes import FakeNode, FakeSubscription, peer

MESSAGES = [
    TopicMessage("temp/kitchen", b"21.5", peer()),
    TopicMessage("temp/cellar", b"\x00\xff", peer()),
    TopicMessage("temp/attic", b"30", peer()),
]


async def test_messages_are_printed_until_the_count_is_reached(capfd: pytest.CaptureFixture[str]) -> None:
    node = FakeNode(messages=MESSAGES)
    await print_messages(node, ["temp/"], 2, as_json=False)
    assert node.patterns == ["temp/"]
    assert capfd.readouterr().out == "temp/kitchen 21.5\ntemp/cellar \\x00\\xff\n"


async def test_timestamps_begin_each_line(capfd: pytest.CaptureFixture[str]) -> None:
    message = TopicMessage("t", b"1", peer(), published=1_700_000_000_250_000_000)
    await print_messages(FakeNode(messages=[message]), [""], 1, as_json=False, timestamps=True)
    time, line = capfd.readouterr().out.split(" ", 1)
    assert (datetime.fromisoformat(time).timestamp(), line) == (1_700_000_000.25, "t 1\n")


async def test_losses_are_reported_once(capfd: pytest.CaptureFixture[str], monkeypatch) -> None:
    monkeypatch.setattr(FakeSubscription, "missed", 7)
    await print_messages(FakeNode(messages=MESSAGES), [""], 2, as_json=False)
    assert capfd.readouterr().err.count("7 messages missed") == 1


async def test_json_tells_a_deletion_from_an_empty_message(capfd) -> None:
    empty = TopicMessage("t", b"", peer(), keep=True)
    await print_messages(FakeNode(messages=[empty, deletion_of(empty)]), [""], 2, as_json=True)
    assert [json.loads(line).get("deleted") for line in capfd.readouterr().out.splitlines()] == [None, True]


async def test_json_keeps_every_byte(capfd: pytest.CaptureFixture[str]) -> None:
    await print_messages(FakeNode(messages=MESSAGES), [""], 2, as_json=True)
    first, second = map(json.loads, capfd.readouterr().out.splitlines())
    assert (first["topic"], first["data"]) == ("temp/kitchen", "21.5")
    assert second["data_base64"] == "AP8="


@pytest.mark.parametrize("count", [1, 2, 3])
async def test_the_count_applies_to_all_patterns_together(capfd, count) -> None:
    await print_messages(FakeNode(messages=MESSAGES), ["*/cellar", "temp/", "temp/"], count, as_json=False)
    topics = [line.split()[0] for line in capfd.readouterr().out.splitlines()]
    assert len(topics) == len(set(topics)) == count


@pytest.mark.integration
@pytest.mark.parametrize(("count", "unprinted", "dropped"), [(None, 0, 9), (4, 0, 3), (None, 1, "up to 10")])
@simulated
async def test_a_stopped_command_says_how_many_messages_it_drops(
    world, monkeypatch, capfd, count, unprinted, dropped
):
    class StalledWriter(nullcontext):
        """Takes one line, and then makes its caller wait."""

        async def write(self, _line):
            await asyncio.Event().wait()

        def count_unprinted(self):
            return unprinted

    monkeypatch.setattr("covey.tools.commands.sub.LineWriter", StalledWriter)
    lan = world.link()
    sensor, desk = [await world.host(name, lan).start_node() for name in ("sensor", "desk")]
    printing = desk.run(print_messages(desk.node, ["temp/", "*/cellar"], count, as_json=False))
    await sensor.run(sensor.node.wait_subscribed("temp/cellar"))
    await asyncio.sleep(1)
    await sensor.run(sensor.node.publish_many("temp/cellar", range(10)))
    await asyncio.sleep(1)
    printing.cancel()
    await asyncio.sleep(1)
    assert f"{dropped} messages dropped, because the command was stopped" in capfd.readouterr().err
