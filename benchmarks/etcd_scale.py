"""Measures the cost of watching thousands of nodes through a real etcd.

    python -m benchmarks.etcd_scale [--records 3000] [--changes 300] [--json]

One process writes the records of fictitious nodes to an etcd on loopback. A follower then reads them all,
watches while some change or disappear, and reconnects after etcd is killed and restarted.
"""

import argparse
import asyncio
import json
import resource
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from uuid import UUID, uuid4

from covey.discovery.etcd import EtcdSource, EtcdStore, OpenRecords
from covey.discovery.etcd.gateway import Gateway
from covey.discovery.etcd.wire import GRANT, decode_lease, put_request
from covey.discovery.medium import Announcement
from covey.discovery.sighting import Sighting
from tests.discovery.etcd_server import EtcdServer
from tests.lan import isolate

__all__ = ["main", "measure"]

_TRANSACTION = "/v3/kv/txn"
_BATCH_SIZE = 100
"""Records per transaction; etcd allows 128."""
_TTL = 600


class Follower:
    """Counts the sightings that an etcd source reports."""

    def __init__(self, store: EtcdStore) -> None:
        self.reported = 0
        self.source = EtcdSource(Announcement(uuid4(), 4000), self._count_sighting, store, host="10.0.0.1")

    def _count_sighting(self, _: Sighting) -> None:
        self.reported += 1

    async def until(self, condition: Callable[[EtcdSource], bool]) -> float:
        """Wait until a condition holds, and return the elapsed seconds."""
        start = time.monotonic()
        while not condition(self.source):  # noqa: ASYNC110 - counters send no events
            await asyncio.sleep(0.001)
        return time.monotonic() - start


async def write(store: EtcdStore, uuids: Sequence[UUID], port: int, network: str = "10.1") -> None:
    """Write a record with a distinct address for each node, in batched transactions under one lease."""
    codec = OpenRecords("covey")
    async with Gateway(store, store.endpoints[0]) as gateway:
        lease = decode_lease(await gateway.call(GRANT, {"TTL": str(_TTL)}))
        for batch in range(0, len(uuids), _BATCH_SIZE):
            puts = []
            for number, uuid in enumerate(uuids[batch : batch + _BATCH_SIZE], batch):
                announcement, host = Announcement(uuid, port), f"{network}.{number >> 8}.{number & 255}"
                puts.append(put_request(codec.key_of(announcement), codec.encode(announcement, host), lease))
            await gateway.call(_TRANSACTION, {"success": [{"request_put": put} for put in puts]})


def _memory() -> float:
    """Return the resident memory of this process in MiB."""
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * resource.getpagesize() / (1 << 20)


def _cpu_seconds() -> float:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


async def measure(records: int, changes: int) -> dict[str, float]:
    """Return the results, in seconds and MiB."""
    uuids = [uuid4() for _ in range(records)]
    with tempfile.TemporaryDirectory() as folder:
        async with EtcdServer(Path(folder)) as server:
            store = EtcdStore((server.url,))
            start = time.monotonic()
            await write(store, uuids, 4001)
            row = {"records": float(records), "written": time.monotonic() - start}
            follower = Follower(store)
            memory, cpu_before = _memory(), _cpu_seconds()
            async with follower.source:
                row["taken_in"] = await follower.until(lambda source: source.following.is_set())
                row["cpu"] = _cpu_seconds() - cpu_before
                row["memory_mib"] = _memory() - memory
                assert len(follower.source.core.known) == records
                follower.reported = 0
                writing = asyncio.create_task(write(store, uuids[:changes], 4002))
                row["changes"] = await follower.until(lambda _: follower.reported >= changes)
                await writing
                await server.kill()
                await follower.until(lambda source: not source.following.is_set())
                await server.start()
                row["found_again"] = await follower.until(lambda source: source.sessions == 2)
                row["records_then"] = float(len(follower.source.core.known))
    return {name: round(value, 3) for name, value in row.items()}


def main(argv: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.etcd_scale", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--records", type=int, default=3000)
    parser.add_argument("--changes", type=int, default=300)
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args(argv)
    isolate()
    row = asyncio.run(measure(arguments.records, arguments.changes))
    if arguments.json:
        print(json.dumps(row))
        return
    print("{records:.0f} records written in {written:.1f} s by one process".format_map(row))
    print("loaded in {taken_in:.2f} s, {cpu:.2f} s of CPU time, {memory_mib:.1f} MiB".format_map(row))
    print(f"{arguments.changes} changes followed within {row['changes']:.2f} s of the first")
    print(
        "etcd killed and restarted: resynchronized after {found_again:.2f} s, {records_then:.0f} records".format_map(
            row
        )
    )


if __name__ == "__main__":
    main()
