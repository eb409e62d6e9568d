"""A member that exchanges everything with its peers, using only what every release has. It prints what it got.

Arguments: its name, the names of its peers, the security mode, and the folder with the keys.
"""

import asyncio
import json
import sys
from pathlib import Path

import covey

COUNT = 60


def say(**fields):
    print(json.dumps(fields), flush=True)


def credentials(name, mode, folder):
    if mode == "secret":
        return {"secret": covey.Secret.load(folder / "secret")}
    if mode == "pinned":
        return {"trust": covey.Pinned(folder / "pinned", folder / "keys" / f"{name}.secret")}
    return {"trust": covey.Authority(folder / name)} if mode == "authority" else {}


async def read_numbers(messages, peers):
    """Return the numbers of each peer, and the losses that their messages report."""
    numbers, missed = {peer: [] for peer in peers}, 0
    async for message in messages:
        numbers[message.sender.name].append(message.value["number"])
        missed += message.missed
        if all(got and got[-1] == COUNT - 1 for got in numbers.values()):
            break
    return numbers, missed


async def publish_numbers(node):
    for number in range(COUNT):
        await node.publish("numbers", {"number": number, "fill": bytes(30_000 * (number % 7 == 0))})
        await asyncio.sleep(0.05)


async def report_events(node):
    async for event in node.events():
        if isinstance(event, covey.Exited):
            say(exited=event.peer.name, reason=event.reason)


async def main(name, peers, mode, folder):
    node = covey.Node(name, mesh="lab", discover="beacon", **credentials(name, mode, folder))
    async with (
        node,
        node.serve(f"double/{name}", lambda call: 2 * call.value),
        node.subscribe("numbers") as messages,
    ):
        await node.publish(f"state/{name}", "online", keep=True)
        await node.wait_subscribed("numbers", len(peers))
        say(step="subscribed")
        (numbers, missed), _ = await asyncio.gather(read_numbers(messages, peers), publish_numbers(node))
        answers = {}
        for peer in peers:
            await node.wait_for_service(f"double/{peer}")
            answers[peer] = await node.call(f"double/{peer}", 21, timeout=None)
        kept = {message.topic: message.value for message in await node.get("state/", timeout=None)}
        say(step="done", numbers=numbers, missed=missed, answers=answers, kept=kept, source=covey.__file__)
        reporting = asyncio.create_task(report_events(node))
        await asyncio.to_thread(sys.stdin.readline)
        reporting.cancel()


asyncio.run(main(sys.argv[1], sys.argv[2].split(","), sys.argv[3], Path(sys.argv[4])))
