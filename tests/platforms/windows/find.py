"""Joins several meshes in sequence and waits for a peer in each: `find.py OPTIONS...` (JSON objects).

In the last mesh it sets last words, and exits without a goodbye when it reads a line.
"""

import asyncio
import json
import os
import sys

import covey


async def main() -> None:
    *others, last = [json.loads(word) for word in sys.argv[1:]]
    for options in others:
        async with covey.Node("win", interface="lo", **options) as node:
            await node.wait_for_peers(timeout=30)
            print(node.mesh, flush=True)
    async with covey.Node("win", interface="lo", **last) as node:
        await node.wait_for_listeners(timeout=30)
        await node.last_words("win/state", "offline")
        await node.publish("win/state", "online")
        print(node.mesh, flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        os._exit(0)


asyncio.run(main())
