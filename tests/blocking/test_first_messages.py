"""`publish(wait=True)` waits for connecting subscribers, although blocking calls begin without a task."""

import sys

import pytest

pytestmark = pytest.mark.lan

PROGRAM = """
import covey.blocking as covey
with covey.Node() as node:
    for _ in range(40):
        node.publish("file", bytes(1 << 20), wait=True)
"""


async def test_a_new_node_publishes_more_than_its_replay_buffer_holds(lan):
    (host,) = lan(["host"]).hosts
    assert "Traceback" not in (await host.run([sys.executable, "-c", PROGRAM])).errors
