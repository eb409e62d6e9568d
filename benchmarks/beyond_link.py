"""Measures a node with a thousand off-link peers: its resource use, and how fast changes propagate each way.

    python -m benchmarks.beyond_link [--nodes 1000] [--idle 40] [--json]

The measured node is real and runs in its own process. The peers are simulated just enough to convince it:
each has an address and a UDP port on loopback, a record in a real etcd, and covey's announcement and probe
engines.
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import json
import os
import resource
import socket
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from uuid import UUID

from benchmarks.etcd_scale import write

from covey.discovery.announce.announcer import AnnouncementListener, Announcer
from covey.discovery.announce.wire import Advertisement, OpenSealing, Word
from covey.discovery.etcd import EtcdStore
from covey.discovery.etcd.gateway import Gateway
from covey.discovery.sighting import Place, new_uuid
from covey.mesh.events import Joined
from covey.mesh.peer import Timings
from covey.mesh.peers.actions import Ask
from covey.mesh.peers.table import PeerTable
from tests.discovery.etcd_server import EtcdServer
from tests.lan import isolate

__all__ = ["main", "measure"]

_PORT = 4001
_NETWORK = "127.1"
_DELETE = "/v3/kv/deleterange"
_TICK = 0.05

_NODE = """
import asyncio, json, os, resource, sys, time
import covey
from covey.discovery.etcd import EtcdStore

def say(**row):
    used = resource.getrusage(resource.RUSAGE_SELF)
    pages = int(open("/proc/self/statm").read().split()[1])
    row |= {"cpu": used.ru_utime + used.ru_stime, "mib": pages * resource.getpagesize() / (1 << 20)}
    print(json.dumps(row | {"files": len(os.listdir("/proc/self/fd")), "at": time.monotonic()}), flush=True)

async def main(url, count, idle):
    async with covey.Node(interface="lo", discover="beacon", etcd=EtcdStore((url,))) as node:
        say()
        await node.wait_for_peers(count)
        say()
        await asyncio.sleep(idle)
        say()
        await node.join("news")
        async for event in node.events():
            if isinstance(event, covey.Exited):
                say(reason=event.reason)
                return

asyncio.run(main(sys.argv[1], int(sys.argv[2]), float(sys.argv[3])))
"""


class Member(AnnouncementListener):
    """A simulated peer."""

    def __init__(self, number: int, crowd: int) -> None:
        self.uuid = new_uuid(os.urandom)
        self.datagram_count = 0
        self.notified_at = 0.0
        interval = max(1.0, (crowd + 1) / 25)
        self.table = PeerTable("covey", Timings(), lambda: interval)
        self.announcer = Announcer(
            self.uuid, OpenSealing(), self, time.time_ns() // 1000, os.urandom, is_open=True
        )
        self.announcer.update(Advertisement(f"n{number}", _PORT, 0, "covey", interval=interval))
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.socket.bind((f"{_NETWORK}.{number >> 8}.{number & 255}", _PORT))
        self.loop = asyncio.get_running_loop()
        self.loop.add_reader(self.socket.fileno(), self.readable)

    def met(self, uuid: UUID, advertisement: Advertisement, place: Place, *, partial: bool) -> bool:
        self.table.met(uuid, advertisement, place, self.loop.time(), "hello")
        return True

    def heard(self, uuid: UUID, advertisement: Advertisement | None, *, partial: bool) -> None:
        self.table.heard(uuid, advertisement, self.loop.time())
        if any(isinstance(event, Joined) for event in self.table.events):
            self.notified_at = time.monotonic()
        self.table.events.clear()

    def moved(self, uuid: UUID, advertisement: Advertisement, place: Place) -> None:
        """Do nothing: the measured node keeps its address."""

    def relocated(self) -> None:
        """Do nothing: the simulated peers keep their addresses."""

    def doubted(self, witness: UUID, word: Word) -> None:
        """Do nothing: a simulated peer has no other peers."""

    def vouched(self, witness: UUID, word: Word) -> None:
        """Do nothing: a simulated peer does not ask other members."""

    def readable(self) -> None:
        with suppress(BlockingIOError):
            while True:
                datagram, (host, port) = self.socket.recvfrom(2048)
                self.datagram_count += 1
                self.announcer.receive(datagram, Place(host, port, "lo", 1), self.loop.time())
        self.transmit()

    def tick(self, now: float) -> None:
        if self.announcer.next_timeout() <= now:
            self.announcer.handle_timeout(now)
        if self.table.detector.wake_at <= now:
            self.table.detector.handle_timeout(now)
            while self.table.actions:
                if isinstance(action := self.table.actions.popleft(), Ask):
                    self.announcer.ask(action.uuid, now)
        self.transmit()

    def transmit(self) -> None:
        for place, datagram in self.announcer.datagrams_to_send():
            self.datagram_count += 1
            with suppress(BlockingIOError):
                self.socket.sendto(datagram, (place.host, place.port))

    def die(self) -> None:
        self.loop.remove_reader(self.socket.fileno())
        self.socket.close()


async def _tick(members: list[Member]) -> None:
    while True:
        await asyncio.sleep(_TICK)
        now = asyncio.get_running_loop().time()
        for member in members:
            member.tick(now)


async def _delete(store: EtcdStore, uuid: UUID) -> None:
    """Remove a record, as etcd does when its lease expires."""
    async with Gateway(store, store.endpoints[0]) as gateway:
        key = base64.b64encode(f"/covey/1/open/covey/{uuid.hex}".encode()).decode()
        await gateway.call(_DELETE, {"key": key})


async def measure(nodes: int, idle: float) -> dict[str, float | str]:
    """Return the results, in seconds, MiB and counts."""
    members = [Member(number, nodes) for number in range(nodes)]
    ticking = asyncio.create_task(_tick(members))
    with tempfile.TemporaryDirectory() as folder:
        async with EtcdServer(Path(folder)) as server:
            store = EtcdStore((server.url,))
            await write(store, [member.uuid for member in members], _PORT, _NETWORK)
            node = await asyncio.create_subprocess_exec(
                *(sys.executable, "-c", _NODE, server.url, str(nodes), str(idle)),
                stdout=asyncio.subprocess.PIPE,
            )
            assert node.stdout is not None

            async def row() -> dict[str, float]:
                assert node.stdout is not None
                return dict(json.loads(await node.stdout.readline()))

            start, met = await row(), await row()
            before = sum(member.datagram_count for member in members)
            rested = await row()
            datagrams = sum(member.datagram_count for member in members) - before
            while not all(member.notified_at for member in members):  # noqa: ASYNC110 - counters send no events
                await asyncio.sleep(_TICK)
            told = max(member.notified_at for member in members) - rested["at"]
            victim = members[-1]
            ticking.cancel()
            victim.die()
            died = time.monotonic()
            await _delete(store, victim.uuid)
            gone = await row()
            await node.wait()
    return {
        "nodes": nodes,
        "met": met["at"] - start["at"],
        "meeting_cpu": met["cpu"] - start["cpu"],
        "files": met["files"] - start["files"],
        "memory_mib": met["mib"] - start["mib"],
        "idle_cpu_ms": 1000 * (rested["cpu"] - met["cpu"]) / idle,
        "datagrams": datagrams / idle,
        "told": told,
        "gone": gone["at"] - died,
        "reason": str(gone["reason"]),
    }


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.beyond_link", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--idle", type=float, default=40.0, help="seconds to measure while idle")
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args(argv)
    isolate()
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    row = asyncio.run(measure(arguments.nodes, arguments.idle))
    if arguments.json:
        print(
            json.dumps(
                {name: round(value, 3) if isinstance(value, float) else value for name, value in row.items()}
            )
        )
        return
    print("{nodes} nodes met in {met:.1f} s, with {meeting_cpu:.2f} s of CPU time".format_map(row))
    print("{files:.0f} more file descriptors, {memory_mib:.1f} MiB more memory".format_map(row))
    print("idle: {idle_cpu_ms:.1f} ms of CPU time and {datagrams:.0f} datagrams per second".format_map(row))
    print("all peers received a joined group after {told:.2f} s".format_map(row))
    print("a dead peer exited {gone:.2f} s after the removal of its record ({reason})".format_map(row))


if __name__ == "__main__":
    main()
