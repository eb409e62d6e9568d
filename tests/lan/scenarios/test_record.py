"""`covey record` behind a link that is slower than its publisher."""

import asyncio
import sys

import pytest

import covey

pytestmark = pytest.mark.lan

ROBOT = """
import covey.blocking as covey
with covey.Node() as node:
    for topic in ("robot/camera", "crash"):
        node.wait_subscribed(topic, timeout=60)
    for _ in range(10):
        node.publish("robot/camera", bytes(200_000))
    node.publish("robot/log", "the cause")
    node.publish("crash", True)
    node.flush(timeout=60)
"""


async def test_a_trigger_does_not_overtake_the_messages_before_it(lan, tmp_path):
    robot, station = lan(hosts=2).hosts
    robot.shell("tc qdisc add dev eth0 root tbf rate 16mbit burst 32kb latency 50ms")
    path = tmp_path / "box.mcap"
    options = ["--last", "60s", "--trigger", "crash", "-o", str(path)]
    recorder = await station.start([sys.executable, "-m", "covey", "record", "robot/", *options])
    await robot.run([sys.executable, "-c", ROBOT])
    await recorder.readline()
    recorded = await asyncio.to_thread(lambda: list(covey.open_recording(path)))
    assert [message.topic for message in recorded] == ["robot/camera"] * 10 + ["robot/log"]
