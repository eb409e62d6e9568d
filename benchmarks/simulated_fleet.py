"""Counts the connections and packets of a fleet at rest, in the tests' simulator.

The nodes do the work of `benchmarks.fleet`, but in virtual time, so the fleet can be larger than this machine could
run. The mesh has a secret. It is measured on one link, and then on routed links of ten nodes each, with a seed that
counts as one more node. The cost is quadratic: 300 nodes take several minutes.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Sequence
from functools import partial

import covey
from tests.simulation import Host, Packet, World

from .fleet import work

_MAX_HOSTS_PER_LINK = 250
_HOSTS_PER_ROUTED_LINK = 10
_MAX_NODES = 1000
_SETTLE = 10.0
"""Seconds in which covey closes the connections that it made while the mesh was small."""
_REST = 30.0
"""Seconds in which packets are counted. Connections exchange checkpoints once in that time."""
_TIME_LIMIT = 200.0


def _hosts_on_one_link(world: World, size: int) -> list[Host]:
    """Return a host for each node. Nodes share hosts once the link has run out of addresses."""
    link = world.link()
    hosts = [world.host(f"host{number}", link) for number in range(min(size, _MAX_HOSTS_PER_LINK))]
    return [hosts[number % len(hosts)] for number in range(size)]


def _hosts_on_routed_links(world: World, size: int) -> list[Host]:
    links = [world.link(routed=True) for _ in range(0, size, _HOSTS_PER_ROUTED_LINK)]
    return [world.host(f"host{number}", links[number // _HOSTS_PER_ROUTED_LINK]) for number in range(size)]


async def _measure(world: World, size: int, *, has_seed: bool) -> tuple[int, float]:
    """Run a fleet, and return the number of its connections, and the packets that a node sends per second."""
    options: dict[str, object] = {"secret": covey.Secret.generate()}
    if has_seed:
        await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670", **options)
        options["seeds"] = "seed"
        hosts = _hosts_on_routed_links(world, size)
    else:
        hosts = _hosts_on_one_link(world, size)
    members = size + 1 if has_seed else size

    async def start(number: int, host: Host) -> None:
        await asyncio.sleep(number / size)
        process = await host.start_node(f"node{number}", **options)
        await process.run(work(process.node, number, size))
        await process.run(process.node.wait_for_peers(members - 1))

    await asyncio.gather(*(start(number, host) for number, host in enumerate(hosts)))
    await asyncio.sleep(_SETTLE)
    packets = 0

    def count(_packet: Packet) -> None:
        nonlocal packets
        packets += 1

    world.network.taps.append(count)
    await asyncio.sleep(_REST)
    connections = sum(len(host.connections) for host in world.hosts.values()) // 2
    return connections, packets / members / _REST


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark, print each row when it is ready, and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.simulated_fleet",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--nodes", type=int, default=300, help="the robots and the dashboard (default: %(default)s)"
    )
    size = parser.parse_args(argv).nodes
    if not 2 <= size <= _MAX_NODES:
        parser.error(f"--nodes must be between 2 and {_MAX_NODES}")

    print(f"| {size} nodes | connections | packets per node and second |")
    print("| --- | ---: | ---: |", flush=True)
    for layout, has_seed in (("one link", False), ("routed, with a seed", True)):
        scenario = partial(_measure, size=size, has_seed=has_seed)
        try:
            connections, packets = World().run(scenario, time_limit=_TIME_LIMIT)
        except TimeoutError:
            sys.exit(f"{layout}: a node lacks peers or messages")
        except KeyboardInterrupt:
            return 130
        print(f"| {layout} | {connections} | {packets:.1f} |", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
