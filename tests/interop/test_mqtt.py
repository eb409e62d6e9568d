"""Compares kept values and last words with MQTT's retained messages and wills, using mosquitto and paho-mqtt."""

import asyncio
import importlib.util
import random
import shutil
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from covey.mesh.topics.pattern import TopicPattern
from tests.conftest import missing
from tests.interop.driver import PEERS, Driver
from tests.lan import Program
from tests.lan.host import environment


class Peers:
    """Programs that talk through covey or through mosquitto."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.all: list[Driver] = []

    async def start(self, name: str, *will: str) -> Driver:
        command = [sys.executable, str(PEERS / "topic_peer.py"), self.kind, name, *will]
        peer = await Driver.launch(command)
        self.all.append(peer)
        async with asyncio.timeout(60):
            assert await peer.events.get() == {"event": "ready"}
        return peer


@pytest.fixture(params=["covey", "mqtt"])
async def peers(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Peers]:
    """Start peers; each test runs with covey and with mosquitto, and expects the same of both."""
    found, running = Peers(request.param), []
    try:
        if found.kind == "mqtt":
            program = shutil.which("mosquitto", path="/usr/sbin:/usr/bin")
            if program is None or importlib.util.find_spec("paho") is None:
                missing("Debian's mosquitto and PyPI's paho-mqtt")
            settings = tmp_path / "mosquitto.conf"
            settings.write_text("listener 1883 127.0.0.1\nallow_anonymous true\nlog_dest stderr\nuser root\n")
            running.append(await Program.start([], [program, "-c", str(settings)], environment()))
            await accepts("127.0.0.1", 1883)
        yield found
    finally:
        for process in (*found.all, *running):
            await process.close()


async def accepts(host: str, port: int) -> None:
    """Wait until a server listens."""
    async with asyncio.timeout(60):
        while True:
            try:
                _, writer = await asyncio.open_connection(host, port)
            except OSError:
                await asyncio.sleep(0.05)
            else:
                writer.close()
                return


async def heard(peer: Driver, last: str) -> list[tuple[str, str, bool]]:
    """Return (topic, text, kept) of each message, up to the one whose text is `last`."""
    messages: list[Any] = []
    async with asyncio.timeout(30):
        while not messages or messages[-1][1] != last:
            messages.append(tuple((await peer.events.get()).values()))
    return messages


@pytest.mark.interop
async def test_newcomers_get_the_latest_kept_value_first(peers: Peers) -> None:
    robot, early = await peers.start("robot"), await peers.start("early")
    await early.ask("subscribe", pattern="robot/**")
    for number in range(3):
        await robot.ask("publish", topic="robot/pose", text=str(number), keep=True)
    late = await peers.start("late")
    await late.ask("subscribe", pattern="robot/**")
    assert await heard(late, "2") == [("robot/pose", "2", True)]
    await robot.ask("publish", topic="robot/pose", text="3", keep=True)
    assert await heard(late, "3") == [("robot/pose", "3", False)]
    poses = [("robot/pose", str(number), False) for number in range(4)]
    assert await heard(early, "3") == poses
    await late.ask("subscribe", pattern="robot/*")
    assert await heard(late, "3") == [("robot/pose", "3", True)]


@pytest.mark.interop
async def test_a_forgotten_value_is_gone(peers: Peers) -> None:
    robot, late = await peers.start("robot"), await peers.start("late")
    for topic in ("robot/a", "robot/b"):
        await robot.ask("publish", topic=topic, text="on", keep=True)
    await robot.ask("forget", topic="robot/a")
    await late.ask("subscribe", pattern="robot/**")
    assert await heard(late, "on") == [("robot/b", "on", True)]


def test_patterns_mean_the_same() -> None:
    if importlib.util.find_spec("paho") is None:
        missing("PyPI's paho-mqtt")
    from paho.mqtt.client import topic_matches_sub

    rng = random.Random(7)
    for _ in range(5000):
        pattern = [rng.choice(["a", "b", "", "*"]) for _ in range(rng.randint(1, 4))]
        pattern[-1] = rng.choice(["*", "**"])  # without stars, ours is a prefix
        topic = "/".join(rng.choice(["a", "b", ""]) for _ in range(rng.randint(1, 5)))
        theirs = "/".join(pattern).replace("**", "#").replace("*", "+")
        if topic:  # MQTT has no empty topic
            matches = TopicPattern("/".join(pattern)).matches(topic.encode())
            assert matches == topic_matches_sub(theirs, topic), (pattern, topic)


@pytest.mark.interop
async def test_last_words_come_after_a_death_and_not_after_a_goodbye(peers: Peers) -> None:
    watch = await peers.start("watch")
    await watch.ask("subscribe", pattern="robot/**")
    for name in ("polite", "dead"):
        robot = await peers.start(name, f"robot/{name}", "lost")
        await robot.ask("publish", topic=f"robot/{name}", text="online", keep=True)
        assert await heard(watch, "online") == [(f"robot/{name}", "online", False)]
        if name == "polite":
            await robot.ask("leave")
        else:
            robot.program.kill()
    assert await heard(watch, "lost") == [("robot/dead", "lost", False)]
    # Here covey differs on purpose: kept values are gone with their publisher, unless a keeper stores them.
    other, late = await peers.start("other"), await peers.start("late")
    await other.ask("publish", topic="robot/other", text="online", keep=True)
    await late.ask("subscribe", pattern="robot/**")
    await other.ask("publish", topic="robot/other", text="end", keep=False)
    found = {topic for topic, _, is_kept in await heard(late, "end") if is_kept}
    assert found == {"robot/other"} | ({"robot/polite", "robot/dead"} if peers.kind == "mqtt" else set())
