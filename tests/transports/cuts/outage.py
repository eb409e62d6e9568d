"""Cuts off a blocking child while it starts, runs and dies, and prints what an asyncio node sees."""

import asyncio
import subprocess
import sys

import covey
import covey.testing

PUMP = """
import itertools, time, covey.blocking as covey
with covey.Node("pump") as node:
    node.last_words("status", "offline")
    node.publish("status", "online", keep=True)
    print(flush=True)
    for number in itertools.count():
        node.publish("pressure", number)
        time.sleep(0.1)
"""
EXPECTED = [
    "during its start: 0 peers",
    "online",
    "offline expired",
    "online",
    "backlog: complete",
    "killed: offline expired",
]


async def main(network: covey.testing.Network) -> None:
    async def next_exit() -> str:
        status = await statuses.next(timeout=30)
        async for event in events:
            if isinstance(event, covey.Exited):
                return f"{status.value} {event.reason}"
        raise AssertionError

    async with (
        covey.Node("watchdog") as node,
        node.subscribe("status") as statuses,
        node.subscribe("pressure") as pressures,
    ):
        events = node.events()
        pump = None
        try:
            with network.cut("pump"):
                pump = subprocess.Popen([sys.executable, "-c", PUMP], stdout=subprocess.PIPE)  # noqa: ASYNC220
                await asyncio.to_thread(pump.stdout.readline)
                await asyncio.sleep(1.5)
                print(f"during its start: {len(node.peers())} peers")
            print((await statuses.next(timeout=30)).value)
            first = (await pressures.next(timeout=30)).value
            with network.cut("pump"):
                print(await next_exit())
            print((await statuses.next(timeout=30)).value)
            numbers = [(await pressures.next(timeout=30)).value - first for _ in range(80)]
            print("backlog:", "complete" if numbers == list(range(1, 81)) else numbers)
            with network.cut("pump"):
                pump.kill()
                print("killed:", await next_exit())
        finally:
            if pump is not None:
                pump.kill()
                pump.communicate()


if __name__ == "__main__":
    with covey.testing.network() as own:
        asyncio.run(main(own))
