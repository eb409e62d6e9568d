"""The benchmark cases: which sockets each of the two processes opens, and which one measures.

`server` binds and starts first, `client` connects. Blocking implementations run the same code without `async` and
`await` (`sockets.without_await`), so measured loops must not use any other asyncio feature.
"""

import gc
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from covey.system.limits import raise_file_limit, resident_memory

from . import mesh
from .spec import PYZMQ, ProgressReporter, ThroughputMeter, WorkerSpec, percentile
from .window import Window

LOOPBACK = "tcp://127.0.0.1:*"
ZERO_COPY_SIZE = 64 << 10
"""From this size on, pyzmq is faster with `copy=False`. It is pyzmq's own `COPY_THRESHOLD`."""
Role = Callable[[Any, WorkerSpec, ProgressReporter], Any]
"""The function that one process runs; it receives an adapter that opens sockets."""


@dataclass(frozen=True, slots=True)
class Case:
    """A benchmark: its two roles, its defaults and how to report it."""

    title: str
    unit: str
    server: Role
    client: Role | None = None
    """None if there is only one process."""
    higher_is_better: bool = True
    size: int = 32
    """Default payload size in bytes."""
    peers: int = 1
    """Default number of sockets, subscriptions or connections."""
    peer_label: str = "sockets"
    """What `peers` counts, for the headline."""
    is_stream: bool = False
    """Whether this is a one-way stream from `flood` to `drain`, which supports batches and mixed sizes."""
    shows_bytes: bool = False
    """Whether the report also shows throughput in bytes."""
    sizes: tuple[int, ...] = ()
    """Payload sizes in bytes to measure in sequence, instead of `size`."""
    variants: tuple[str, ...] = ()
    """Variants to measure instead of the usual implementations; the first is compared with the others."""


def fastest(method: Callable[..., Any], spec: WorkerSpec) -> Callable[..., Any]:
    """Return a socket's method for sending or receiving, with the options that suit the size of the messages."""
    uses_libzmq = spec.implementation in PYZMQ and spec.implementation != "covey.pyzmq"
    return partial(method, copy=False) if uses_libzmq and spec.size >= ZERO_COPY_SIZE else method


# -- one-way streams


def payloads(spec: WorkerSpec) -> list[bytes]:
    """Return the messages of one burst: all of one size, or from half to one and a half times that size.

    Equal sizes are typical of telemetry, and implementations may be optimized for them.
    """
    burst = ThroughputMeter(spec).burst
    if not spec.mixed:
        return [bytes(spec.size)] * burst
    # A stride of 7 keeps consecutive sizes well apart.
    steps = (7 * number % burst for number in range(burst))
    return [bytes(spec.size // 2 + spec.size * (2 * step + 1) // (2 * burst)) for step in steps]


async def flood(socks: list[Any], spec: WorkerSpec) -> None:
    """Send to the sockets round-robin until killed."""
    batch = payloads(spec)
    while spec.implementation == "covey-batch":
        for sock in socks:
            await sock.send_many(batch)
    senders = [fastest(sock.send, spec) for sock in socks]
    while True:
        for send in senders:
            for payload in batch:
                await send(payload)


async def drain(sock: Any, spec: WorkerSpec) -> float:
    """Receive until the measurement is over, and return messages per second."""
    receive = fastest(sock.recv, spec)
    await receive()
    meter = ThroughputMeter(spec)
    while burst := meter.next_burst():
        if spec.implementation == "covey-batch":
            while burst > 0:
                burst -= len(await sock.recv_many(burst))
        else:
            for _ in range(burst):
                await receive()
    return meter.rate


async def pull(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    sock = adapter.open("pull")
    endpoint = "tipc://<*>" if spec.case == "tipc" else LOOPBACK
    reporter.ready(endpoint=await adapter.bind(sock, endpoint))
    reporter.result(await drain(sock, spec))


async def push(adapter: Any, spec: WorkerSpec, _reporter: ProgressReporter) -> None:
    socks = [adapter.open("push") for _ in range(spec.peers)]
    for sock in socks:
        await adapter.connect(sock, spec.rendezvous["endpoint"])
    await flood(socks, spec)


def mechanism(spec: WorkerSpec) -> str:
    return {"plain": "", "noise": "noise"}.get(spec.implementation, "curve")


async def pull_secure(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    keys = adapter.new_keys()
    sock = adapter.open_secure("pull", mechanism(spec), keys)
    reporter.ready(endpoint=await adapter.bind(sock, LOOPBACK), server_key=keys[0])
    reporter.result(await drain(sock, spec))


async def push_secure(adapter: Any, spec: WorkerSpec, _reporter: ProgressReporter) -> None:
    sock = adapter.open_secure("push", mechanism(spec), adapter.new_keys(), spec.rendezvous["server_key"])
    await adapter.connect(sock, spec.rendezvous["endpoint"])
    await flood([sock], spec)


INPROC = "inproc://covey-bench"


async def pull_inproc(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    sock = adapter.open("pull")
    await adapter.bind(sock, INPROC)
    adapter.run_concurrently(push_inproc, adapter, spec)
    reporter.result(await drain(sock, spec))


async def push_inproc(adapter: Any, spec: WorkerSpec) -> None:
    sock = adapter.open("push")
    await adapter.connect(sock, INPROC)
    await flood([sock], spec)


# -- RADIO and DISH, sealed and unencrypted (covey only)

GROUP = "bench"


async def dish(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    """Receive the sender's keys, then measure its stream."""
    keys = sealed_group(spec)
    # Use a different port in each process, so that concurrent runs rarely collide.
    group_endpoint = f"epgm://127.0.0.1;239.192.77.77:{20_000 + os.getpid() % 10_000}"
    sock = adapter.open("dish", security=keys)
    key_socket = adapter.open("pull")
    sock.join(GROUP)
    await adapter.connect(sock, group_endpoint)
    reporter.ready(endpoint=group_endpoint, keys=await adapter.bind(key_socket, LOOPBACK))
    key_message = await key_socket.recv()
    if keys is not None:
        keys.welcome("radio")
        keys.take("radio", key_message)
    reporter.result(await drain(sock, spec))


async def radio(adapter: Any, spec: WorkerSpec, _reporter: ProgressReporter) -> None:
    """Send the keys to the receiver, then flood it."""
    keys = sealed_group(spec)
    key_socket = adapter.open("push")
    await adapter.connect(key_socket, spec.rendezvous["keys"])
    await key_socket.send(keys.welcome("dish")[0][1] if keys is not None else b"clear")
    sock = adapter.open("radio", security=keys, rate=-1, xpub_nodrop=True)
    await adapter.connect(sock, spec.rendezvous["endpoint"])
    batch = payloads(spec)
    while True:
        for payload in batch:
            await sock.send(payload, GROUP)


def sealed_group(spec: WorkerSpec) -> Any:
    from covey import SealedGroup

    return SealedGroup(GROUP) if spec.implementation == "sealed" else None


# -- PUB and SUB
#
# PUB drops messages at its high-water mark, so an unthrottled publisher would only measure dropping. We
# therefore disable the limit and use credit-based flow control: SUB acknowledges over a second socket, and at
# most two bursts are in flight. (With the default limit of 1000, libzmq drops with fewer than 600 in flight,
# because its publisher learns of progress only every 500 messages.)
#
# Subscriptions take a moment to propagate, so the publisher repeats SYNC until the subscriber has seen it on
# every socket and replied. It then sends GO, followed by the measured messages.

SYNC = b"sync"
GO = b"go"
SYNC_SECONDS = 0.02


async def publish(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    pub = adapter.open_unlimited("pub")
    acks = adapter.open("pull")
    endpoint = await adapter.bind(pub, LOOPBACK)
    reporter.ready(endpoint=endpoint, acks=await adapter.bind(acks, LOOPBACK))
    await pub.send(SYNC)
    while not await adapter.try_receive(acks, SYNC_SECONDS):
        await pub.send(SYNC)
    await pub.send(GO)
    payload = bytes(spec.size)
    credit = 2 * ThroughputMeter(spec).burst
    send = fastest(pub.send, spec)
    while True:
        for _ in range(credit):
            await send(payload)
        credit = int(await acks.recv())


async def subscribe(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    acks = adapter.open("push")
    subs = [adapter.open_unlimited("sub") for _ in range(spec.peers)]
    await adapter.connect(acks, spec.rendezvous["acks"])
    for sub in subs:
        adapter.subscribe(sub, b"")
        await adapter.connect(sub, spec.rendezvous["endpoint"])
    for sub in subs:
        await sub.recv()
    await acks.send(b"ready")
    for sub in subs:
        while await sub.recv() != GO:
            pass
    meter = ThroughputMeter(spec)
    while burst := meter.next_burst():
        for sub in subs:
            receive = fastest(sub.recv, spec)
            for _ in range(burst):
                await receive()
        await acks.send(b"%d" % burst)
    reporter.result(meter.rate * len(subs))


# -- requests and replies

IN_FLIGHT = 100
"""Requests that a DEALER keeps in flight."""


async def reply(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    """Echo each request until killed."""
    sock = adapter.open("rep")
    reporter.ready(endpoint=await adapter.bind(sock, LOOPBACK))
    send = fastest(sock.send, spec)
    receive = fastest(sock.recv, spec)
    while True:
        await send(await receive())


async def route(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    """Echo each message until killed."""
    sock = adapter.open("router")
    reporter.ready(endpoint=await adapter.bind(sock, LOOPBACK))
    send = fastest(sock.send_multipart, spec)
    receive = fastest(sock.recv_multipart, spec)
    while True:
        await send(await receive())


async def request(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    """Send one request at a time; the result is the median round trip after the warm-up."""
    sock = adapter.open("req")
    await adapter.connect(sock, spec.rendezvous["endpoint"])
    payload = bytes(spec.size)
    samples = list[float]()
    clock = time.perf_counter
    send = fastest(sock.send, spec)
    receive = fastest(sock.recv, spec)
    await send(payload)
    await receive()
    meter = ThroughputMeter(spec)
    while burst := meter.next_burst():
        for _ in range(burst):
            started = clock()
            await send(payload)
            await receive()
            samples.append(clock() - started)
    measured = samples[-meter.measured :]
    median = percentile(measured, 50) * 1e6
    slow = percentile(measured, 99) * 1e6
    reporter.result(median, p99_microseconds=slow, per_second=meter.rate)


async def deal(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    """Keep many requests in flight, and count the replies."""
    sock = adapter.open("dealer")
    await adapter.connect(sock, spec.rendezvous["endpoint"])
    payload = bytes(spec.size)
    send = fastest(sock.send, spec)
    receive = fastest(sock.recv, spec)
    for _ in range(IN_FLIGHT):
        await send(payload)
    await receive()
    meter = ThroughputMeter(spec)
    while burst := meter.next_burst():
        for _ in range(burst):
            await send(payload)
            await receive()
    reporter.result(meter.rate)


# -- the cost of many subscriptions, relative to a few
#
# The published messages match no subscription, so the publisher does nothing but topic matching. Their topics
# differ from the subscribed ones only in the last digit.

FEW = 10
TOPICS = 1000


async def publish_unmatched(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    """Measure an XPUB with few subscriptions and one with many."""
    few = adapter.open_unlimited("xpub")
    many = adapter.open_unlimited("xpub")
    endpoint = await adapter.bind(few, LOOPBACK)
    reporter.ready(few=endpoint, many=await adapter.bind(many, LOOPBACK))
    for sock, count in ((few, FEW), (many, spec.peers)):
        for _ in range(count):
            await sock.recv()
    await seconds_per_publish(few, FEW, spec)  # This run is a warm-up.
    few_cost = await seconds_per_publish(few, FEW, spec)
    many_cost = await seconds_per_publish(many, spec.peers, spec)
    reporter.result(many_cost / few_cost, few_nanoseconds=few_cost * 1e9, many_nanoseconds=many_cost * 1e9)


async def seconds_per_publish(sock: Any, count: int, spec: WorkerSpec) -> float:
    """Return the time to publish one message on a socket with `count` subscriptions."""
    numbers = (2 * (count * index // TOPICS) + 1 for index in range(TOPICS))
    messages = [b"sensor/%08d/" % number + bytes(spec.size) for number in numbers]
    sent = 0
    send = sock.send
    window = Window(time.perf_counter(), spec.seconds / 2)
    while not window.is_over(time.perf_counter(), sent):
        for message in messages:
            await send(message)
        sent += TOPICS
    return 1 / window.rate(time.perf_counter(), sent)


async def subscribe_many(adapter: Any, spec: WorkerSpec, _reporter: ProgressReporter) -> None:
    """Subscribe one SUB to few prefixes and one to many. They get even numbers; the publisher uses odd ones."""
    few = adapter.open_unlimited("sub")
    many = adapter.open_unlimited("sub")
    for name, sock, count in (("few", few, FEW), ("many", many, spec.peers)):
        for number in range(count):
            adapter.subscribe(sock, b"sensor/%08d/" % (2 * number))
        await adapter.connect(sock, spec.rendezvous[name])
    await few.recv()


# -- memory of idle connections

WARM_UP_CONNECTIONS = 10
"""Connections opened before the baseline is measured, to exclude one-time costs."""
CONNECT_BATCH = 100
"""Connections opened per batch; with too many pending, the accepting process would close some."""


def resident() -> int:
    """Return this process's resident memory in bytes."""
    gc.collect()
    return resident_memory()


async def accept(adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    """Accept connections, and receive one message on each."""
    raise_file_limit()
    sock = adapter.open("pull")
    signal = adapter.open("push")
    endpoint = await adapter.bind(sock, LOOPBACK)
    reporter.ready(endpoint=endpoint, signal=await adapter.bind(signal, LOOPBACK))
    for _ in range(WARM_UP_CONNECTIONS):
        await sock.recv()
    before = resident()
    for number in range(spec.peers):
        if number % CONNECT_BATCH == 0:
            await signal.send(b"next batch")
        await sock.recv()
    reporter.result((resident() - before) / spec.peers / 1024)


async def connect(adapter: Any, spec: WorkerSpec, _reporter: ProgressReporter) -> None:
    """Connect many PUSH sockets, send one message on each, and keep them open."""
    raise_file_limit()
    signal = adapter.open("pull")
    await adapter.connect(signal, spec.rendezvous["signal"])
    socks = [adapter.open("push") for _ in range(WARM_UP_CONNECTIONS + spec.peers)]
    for number, sock in enumerate(socks):
        if number % CONNECT_BATCH == WARM_UP_CONNECTIONS:
            await signal.recv()
        await adapter.connect(sock, spec.rendezvous["endpoint"])
        await sock.send(b"here")
    await signal.recv()


_PUSH_PULL = Case(
    "PUSH to PULL, two processes over TCP", "msg/s", pull, push, is_stream=True, shows_bytes=True
)
_PUB_SUB = Case("PUB to SUB, two processes over TCP", "msg/s", publish, subscribe, shows_bytes=True)
CASES = {
    "push-pull": _PUSH_PULL,
    "pub-sub": _PUB_SUB,
    "req-rep": Case(
        "REQ to REP, median round trip, two processes over TCP",
        "µs",
        reply,
        request,
        higher_is_better=False,
    ),
    "dealer-router": Case(
        f"DEALER to ROUTER round trips, {IN_FLIGHT} requests in flight, two processes over TCP",
        "round trips/s",
        route,
        deal,
    ),
    "fan-out": replace(
        _PUB_SUB,
        title="One PUB to many SUB sockets in one process over TCP",
        unit="deliveries/s",
        size=256,
        peers=50,
    ),
    "fan-in": replace(
        _PUSH_PULL, title="Many PUSH sockets in one process to one PULL over TCP", size=256, peers=50
    ),
    "subscriptions": Case(
        f"Publishing without a matching subscription: cost with many subscriptions, relative to {FEW}",
        "times",
        publish_unmatched,
        subscribe_many,
        higher_is_better=False,
        peers=100_000,
        peer_label="subscriptions",
    ),
    "connections": Case(
        "Resident memory of the accepting process per idle TCP connection",
        "KiB",
        accept,
        connect,
        higher_is_better=False,
        peers=1000,
        peer_label="connections",
    ),
    "inproc": replace(
        _PUSH_PULL,
        title="PUSH to PULL inside one process (tasks, or threads for blocking pyzmq)",
        server=pull_inproc,
        client=None,
    ),
    "curve": replace(
        _PUSH_PULL,
        title="PUSH to PULL encrypted with CURVE, two processes over TCP",
        server=pull_secure,
        client=push_secure,
        size=1024,
    ),
    "tipc": replace(_PUSH_PULL, title="PUSH to PULL, two processes over TIPC"),
    "secure": replace(
        _PUSH_PULL,
        title="PUSH to PULL with NOISE, unencrypted, and with pyzmq's CURVE, two processes over TCP",
        server=pull_secure,
        client=push_secure,
        sizes=(32, 1024, 65_536),
        variants=("noise", "plain", "pyzmq-curve"),
    ),
    "secure-multicast": replace(
        _PUSH_PULL,
        title="RADIO to DISH over PGM on loopback, sealed and unencrypted, two processes",
        server=dish,
        client=radio,
        sizes=(32, 1024),
        variants=("sealed", "clear"),
    ),
}
_BLOCKING = ("covey.blocking", "covey.pyzmq", "pyzmq")
CASES |= {
    "blocking": replace(
        _PUSH_PULL, title="PUSH to PULL without asyncio, two processes over TCP", variants=_BLOCKING
    ),
    "blocking-req-rep": replace(
        CASES["req-rep"],
        title="REQ to REP without asyncio, median round trip, two processes over TCP",
        variants=_BLOCKING,
    ),
}
_MESH = Case(
    "publish() to `async for` between nodes, compared with zenoh, two processes",
    "msg/s",
    mesh.subscribe,
    mesh.publish_stream,
    shows_bytes=True,
    peer_label="subscribers",
    sizes=(32, 1024, 16_384, 65_536),
    variants=("node", "secret-node", "zenoh"),
)
CASES |= {
    "mesh": _MESH,
    "mesh-round-trip": replace(
        _MESH,
        title="publish() and another node's published reply, median round trip, two processes",
        unit="µs",
        server=mesh.reply,
        client=mesh.request,
        higher_is_better=False,
        shows_bytes=False,
        sizes=(),
    ),
    "mesh-10": replace(
        _MESH, title="publish() to ten nodes in one process", unit="deliveries/s", peers=10, sizes=()
    ),
    "mesh-50": replace(
        _MESH, title="publish() to fifty nodes in one process", unit="deliveries/s", peers=50, sizes=()
    ),
}
PARTS = {
    "blocking": ("blocking-req-rep",),
    "mesh": ("mesh-round-trip", "mesh-10", "mesh-50"),
    "secure": ("secure-multicast",),
}
"""Additional cases that run as part of another."""
VARIANTS = tuple(variant for case in CASES.values() for variant in case.variants)
"""The variants of all cases, for `--only`."""
ON_REQUEST = frozenset({"tipc", *PARTS, *(part for parts in PARTS.values() for part in parts)})
"""Cases that are measured only on request: few machines can run them, or they compare covey with itself."""
