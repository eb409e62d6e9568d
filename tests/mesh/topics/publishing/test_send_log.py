"""Counting the messages that a cut cable holds back."""

import sys

import pytest

from covey.mesh.topics.publishing.send_log import SendLog

_READER = """
import asyncio, json, covey
async def main():
    async with covey.Node("reader") as node, node.subscribe("t") as messages:
        async for message in messages:
            print(json.dumps({"got": message.value}), flush=True)
asyncio.run(main())
"""
_PUBLISHER = """
import asyncio, json, sys, covey
async def main(wait):
    async with covey.Node("publisher") as node:
        await node.wait_subscribed("t")
        for number in range(60):
            await node.publish("t", number, wait=wait)
            await asyncio.sleep(0.002)
            if number == 9:
                await node.flush()
                print(json.dumps({"ready": True}), flush=True)
                await asyncio.to_thread(input)
            if number == 39 and wait:
                while await node.publish("t", "lost", wait=True):
                    await asyncio.sleep(0.1)
    counters = node.statistics()
    print(json.dumps({"event": "left", "arrived": counters.published - counters.publish_dropped}), flush=True)
asyncio.run(main(sys.argv[1] == "True"))
"""


@pytest.mark.parametrize(
    ("position", "count"), [(0, 12), (99, 12), (100, 11), (150, 11), (700, 5), (1200, 0)]
)
def test_messages_that_end_after_a_position_are_counted(position, count):
    log = SendLog()
    for totals in [(100, 1), (200, 2), (200, 2), (1200, 12)]:
        log.record(*totals)
    assert log.count_after(position) == count


@pytest.mark.lan
@pytest.mark.parametrize("wait", [False, True], ids=["still connected", "disconnected"])
async def test_a_leaving_publisher_counts_what_a_subscriber_that_is_cut_off_lacks(lan, wait):
    first, second = lan(hosts=2).hosts
    reader = await second.start([sys.executable, "-c", _READER])
    publisher = await first.start([sys.executable, "-c", _PUBLISHER, str(wait)])
    await publisher.read_json(ready=True)
    await reader.read_json(got=9)
    second.cut()
    await publisher.write("\n")
    assert (await publisher.read_json(event="left", timeout=60))["arrived"] == 10
