"""Runs in a kernel without TIPC: nodes start first, and then get the module, a bearer, and finally IP."""

import asyncio
import sys

import covey
from tests.tipc.cluster import Cluster, Node, run

KEY = b"\1" * 32
REMOTE = f"""
import covey

async def main():
    async with covey.Node("there", secret=covey.Secret({KEY!r})) as node, covey.Push(node=node) as push:
        await push.bind("mesh://jobs")
        await node.publish("state", "kept", keep=True)
        async with node.serve("echo", lambda call: call.value):
            print("up", flush=True)
            await push.send(b"job")
            await node.forever()

covey.run(main())
"""


async def main(cluster, remote):
    secret = covey.Secret(KEY)
    async with covey.Node("here", secret=secret) as node, covey.Pull(node=node) as pull:
        await pull.connect("mesh://jobs")
        await asyncio.to_thread(remote.stdout.readline)
        # A node with a peer on its own machine has opened its connections before the cluster exists.
        async with covey.Node("neighbour", secret=secret) as neighbour, neighbour.serve("near", lambda _: 1):
            await node.wait_for_service("near", timeout=60)
            await node.call("near", timeout=60)
        await asyncio.to_thread(run, "/run/modprobe", "tipc")
        await asyncio.to_thread(cluster.enable)
        await node.wait_for_service("echo", timeout=60)
        print(await node.call("echo", "answered", timeout=60))
        async with node.subscribe("state") as states:
            print((await states.next(timeout=60)).value)
        await asyncio.to_thread(cluster.add_addresses)
        async with asyncio.timeout(60):
            print((await pull.recv()).decode())


if __name__ == "__main__":
    cluster = Cluster()
    # Beacons avoid a device whose name suggests a container.
    cluster.nodes = tuple(Node(node.name, "eth0") for node in cluster.nodes)
    cluster.wire()
    here, there = cluster.nodes
    here.run("ip", "link", "set", "lo", "up")
    with there.spawn([sys.executable, "-c", REMOTE]) as remote, here.entered():
        try:
            asyncio.run(main(cluster, remote))
        finally:
            remote.kill()
