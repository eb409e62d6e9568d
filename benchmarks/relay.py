"""Measures throughput between two members through a relaying seed, compared with a direct connection.

    python -m benchmarks.relay [--seconds 3] [--size 65536] [--rounds 3]

Uses three hosts of the test LAN: the seed, and two clients that the switch isolates from each other in half
of the rounds. One client whispers to the other as fast as it can read; topics would use shared memory,
because the hosts are one machine. Prints the median rates and the seed's CPU load.
"""

import argparse
import asyncio
import statistics
import sys
import time
from collections.abc import Sequence

import covey
from tests.lan import Lan, isolate

__all__ = ["main"]


async def _seed() -> None:
    async with covey.Node("seed", gossip_bind="tcp://*:5670", trust="open"):
        before, started = time.process_time(), time.monotonic()
        await asyncio.to_thread(sys.stdin.readline)
        print((time.process_time() - before) / (time.monotonic() - started))


async def _send(seed: str, size: int) -> None:
    async with covey.Node("sender", seeds=seed, trust="open") as node:
        async for event in node.events():
            if isinstance(event, covey.Entered) and event.peer.name == "receiver":
                break
        data = bytes(size)
        while True:
            await node.whisper("receiver", data)


async def _receive(seed: str, seconds: float) -> None:
    async with covey.Node("receiver", seeds=seed, trust="open") as node:
        received, started = 0, 0.0
        async for event in node.events():
            if isinstance(event, covey.Whisper):
                now = time.monotonic()
                started = started or now + 0.5
                received += len(event.data) * (now >= started)
                if now >= started + seconds:
                    break
        print(received / seconds, int(any(peer.relay for peer in node.peers())))


async def _measure(options: argparse.Namespace) -> dict[bool, list[tuple[float, float]]]:
    found: dict[bool, list[tuple[float, float]]] = {True: [], False: []}
    async with Lan(["seed", "one", "other"]) as lan:
        seed, one, other = lan.hosts
        program = [sys.executable, "-m", "benchmarks.relay", "--as"]
        for number in range(2 * options.rounds):
            is_relayed = number % 2 == 0
            for host in (one, other):
                state = "on" if is_relayed else "off"
                lan.switch.run(f"bridge link set dev {host.links['eth0'].port} isolated {state}")
            serving = await seed.start([*program, "seed"])
            sending = await one.start([*program, f"send {seed.address} {options.size}"])
            done = await other.run([*program, f"receive {seed.address} {options.seconds}"], timeout=60)
            share = await serving.finish(30, "\n")
            await sending.close()
            rate, relay = done.output.split()
            assert is_relayed == bool(int(relay)), "the traffic took the wrong route"
            found[is_relayed].append((float(rate), float(share.output)))
    return found


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark, and print the results."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.relay", description=__doc__.split("\n")[0])
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--size", type=int, default=65_536)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--as", dest="part", help=argparse.SUPPRESS)
    options = parser.parse_args(argv)
    if options.part:
        name, *rest = options.part.split()
        if name == "seed":
            asyncio.run(_seed())
        elif name == "send":
            asyncio.run(_send(rest[0], int(rest[1])))
        else:
            asyncio.run(_receive(rest[0], float(rest[1])))
        return 0
    isolate()
    for is_relayed, rounds in asyncio.run(_measure(options)).items():
        rate, share = (statistics.median(column) for column in zip(*rounds, strict=True))
        print(
            f"{'relayed' if is_relayed else 'direct':8} {rate / 1e6:7.1f} MB/s   seed {share:5.2f} of a core"
        )
    return 0


if __name__ == "__main__":
    sys.exit(main())
