"""A covey node that prints its membership events. SIGUSR1 makes it join a group, and SIGINT makes it leave the mesh.

It imports only covey's public names, so that it also runs with earlier versions.
"""

import asyncio
import json
import logging
import signal
import sys
from typing import Any

import covey

_KINDS = {covey.Entered: "Join", covey.Exited: "Leave", covey.Joined: "Update"}
"""Events are printed as Serf logs them."""


async def run(name: str, options: dict[str, Any]) -> None:
    """Run a node until a command ends it. The options are those of `Node`, with paths for credentials."""
    logging.basicConfig(level=logging.ERROR)
    if "secret" in options:
        options["secret"] = covey.Secret.load(options["secret"])
    if "trust" in options:
        options["trust"] = covey.Authority(options["trust"])
    elif "secret" not in options:
        options["trust"] = "open"
    subscribes = options.pop("subscribe")
    loop, signals = asyncio.get_running_loop(), asyncio.Queue[int]()
    for number in (signal.SIGINT, signal.SIGUSR1):
        loop.add_signal_handler(number, signals.put_nowait, number)
    async with covey.Node(name, **options) as node:
        tasks = [asyncio.create_task(_print_events(node))]
        if subscribes:
            tasks.append(asyncio.create_task(_subscribe(node)))
        while await signals.get() == signal.SIGUSR1:
            await node.join("tagged")
        for task in tasks:
            task.cancel()


async def _print_events(node: covey.Node) -> None:
    async for event in node.events():
        if kind := _KINDS.get(type(event)):
            print(f"EventMember{kind}: {event.peer.name}", getattr(event, "reason", ""), flush=True)


async def _subscribe(node: covey.Node) -> None:
    await node.publish(f"status/{node.name}", "up")
    async with node.subscribe("status/") as messages:
        async for _ in messages:
            pass


if __name__ == "__main__":
    asyncio.run(run(sys.argv[1], json.loads(sys.argv[2])))
