"""covey's PUB and SUB over epgm, opened through the public API."""

import asyncio
import sys
import time
from collections.abc import Sequence
from typing import Any

import covey
from covey.util import timers

from .stream import (
    GROUP,
    MAX_BATCH,
    PORT,
    STALL_TIMEOUT,
    Observer,
    Pacer,
    PeerSpec,
    batches,
    print_json,
    stamped,
)

BURST = 1 << 20
"""Maximum bytes between two clock readings."""


def _endpoint(spec: PeerSpec) -> str:
    return f"epgm://{spec.address};{GROUP}:{PORT}"


def receive(spec: PeerSpec) -> None:
    """Subscribe, and measure the stream."""
    asyncio.run(_receive(spec))


def send(spec: PeerSpec) -> None:
    """Publish until killed; report CPU time and counters on request."""
    asyncio.run(_send(spec))


async def _receive(spec: PeerSpec) -> None:
    async with covey.Sub(linger=0, rate=-1) as sub:
        sub.subscribe(b"")
        await sub.connect(_endpoint(spec))
        print_json(ready=True)
        observer = Observer(spec)
        receive_batch = _receive_many if spec.implementation == "covey-batch" else _receive_individually
        while not observer.is_done:
            try:
                async with timers.timeout(STALL_TIMEOUT):
                    observer.record(await receive_batch(sub, spec))
            except TimeoutError:
                observer.check_stalled()
        print_json(result=observer.result())


async def _receive_many(sub: Any, _spec: PeerSpec) -> Sequence[bytes]:
    messages: Sequence[bytes] = await sub.recv_many(MAX_BATCH)
    return messages


async def _receive_individually(sub: Any, spec: PeerSpec) -> Sequence[bytes]:
    receive = sub.recv
    count = 1 if spec.rate else max(1, min(MAX_BATCH, BURST // spec.size))
    return [await receive() for _ in range(count)]


async def _send(spec: PeerSpec) -> None:
    options: dict[str, Any] = {"parity_group": spec.parity, "parity_packets": 0} if spec.parity else {}
    async with covey.Pub(linger=0, rate=-1, xpub_nodrop=True, **options) as pub:
        await pub.bind(_endpoint(spec))
        print_json(ready=True)
        loop = asyncio.get_running_loop()
        go = asyncio.Event()
        loop.add_reader(sys.stdin.fileno(), _on_input, pub, go)
        await go.wait()
        if not spec.rate:
            await _flood(pub, spec)
        pacer = Pacer(spec)
        while True:
            for _ in range(pacer.due()):
                await pub.send(stamped(pacer.sent, spec.size))
                pacer.sent += 1
            await asyncio.sleep(spec.tick)


def _on_input(pub: Any, go: asyncio.Event) -> None:
    """Start sending at the first line of input, and print the counters at every line."""
    line = sys.stdin.readline()
    if not line:
        asyncio.get_running_loop().remove_reader(sys.stdin.fileno())
        return
    go.set()
    counters = pub.statistics().connections[0].multicast
    print_json(
        cpu=time.process_time(),
        at=time.monotonic(),
        octets=counters.octets,
        repair_octets=counters.repair_octets,
        naks=counters.naks,
    )


async def _flood(pub: Any, spec: PeerSpec) -> None:
    if spec.implementation == "covey-batch":
        for batch in batches(spec.size):
            await pub.send_many(batch)
    send_one = pub.send
    for batch in batches(spec.size):
        for message in batch:
            await send_one(message)
