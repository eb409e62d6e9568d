"""Runs unmodified nodes on a simulated network, in virtual time::

    @simulated
    async def test_a_killed_peer_exits(world):
        lan = world.link()
        first, second = [await world.host(name, lan).start_node() for name in "ab"]
        await first.run(first.node.wait_for_peers(1))
        second.kill()
        await asyncio.sleep(3)
        assert not first.node.peers()

The test itself belongs to no process. It may read a node's state, but whatever sends, subscribes or sets a timer must
run in the node's process: pass a coroutine to `process.run`, a plain function to `process.call`, and a context manager
to `process.enter`. A keeper needs the last two: `await process.enter(process.call(node.keeper, "t/", path))`. The test
fails if a task raises an exception that nobody retrieves. Sleeping costs no real time.

- `World` creates links and hosts, and cuts, drops, delays or watches packets.
- `Link` has latency, loss and reordering. Its `router` may translate addresses or act as a firewall.
- `Host` has interfaces, each with an address, a cable, loss and bandwidth.
- `Process` runs coroutines, and can be killed, stopped or kept busy.

`time.sleep` in a process blocks only that process, from the end of the current callback. Threads run to their end at
once, so they must not wait for each other. There is no IPv6, mDNS, etcd, TIPC or `covey.blocking`.

All tests are in `scenarios/`. The rest is their machinery: `world/` is the simulator, `explorer/` and `fan_out.py`
generate scenarios from seeds, `meshes.py` builds common networks, `twins.py` has one in both the world and the
kernel, `cameras.py` fills slow links, and `mqtt/` has devices and a model of a broker.
"""

from .world.hosts import Host, Interface
from .world.network import TCP, UDP, Link, Packet
from .world.processes import Process
from .world.routers import Router
from .world.world import World, simulated

__all__ = ["TCP", "UDP", "Host", "Interface", "Link", "Packet", "Process", "Router", "World", "simulated"]
