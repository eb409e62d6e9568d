"""SIGTERM does not give up the messages of a blocking node that is already leaving."""

import pytest

from tests.blocking.test_blocking import run
from tests.marks import not_on_windows

pytestmark = [pytest.mark.integration, not_on_windows("Windows has no SIGTERM")]

PROGRAM = """
import asyncio, atexit, os, signal, sys, threading, time
atexit.register(lambda: collector.join(10))
import covey, covey.blocking

async def collect():
    async with covey.Node("collector") as node, node.subscribe("blocks") as blocks:
        await blocks.next()
        has_published.wait()  # This blocks the collector's loop, so the other messages stay at the publisher.
        time.sleep(0.3)
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(1.5)  # An aborted node would have left by now.
        for _ in range(150):
            await blocks.next()
        print("has all", flush=True)

def upload(node):
    node.wait_subscribed("blocks", timeout=20)
    for _ in range(151):
        node.publish("blocks", bytes(100_000), wait=True)
    has_published.set()

signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
has_published = threading.Event()
collector = threading.Thread(target=asyncio.run, args=[collect()], daemon=True)
collector.start()
"""


@pytest.mark.parametrize(
    "ending",
    ["with covey.blocking.Node() as node: upload(node)", "node = covey.blocking.Node().open(); upload(node)"],
    ids=["with", "open"],
)
def test_a_leaving_node_delivers_its_reliable_messages_after_sigterm(ending):
    assert run(PROGRAM + ending, expected=143) == "has all\n"
