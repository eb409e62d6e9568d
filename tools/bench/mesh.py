"""Benchmarks topics between nodes on loopback, compared with zenoh.

covey nodes use `await publish` and `async for`, and discover each other through beacons in a private mesh. zenoh
sessions use its blocking calls, and are given the endpoint to connect to.

Both publish a new object each time, as a camera would. covey copies a large object into shared memory only once, so
repeating the same one would spare it a copy that zenoh has to make.
"""

import asyncio
import os
import socket
import threading
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any

from .spec import WARM_UP_SECONDS, ProgressReporter, ThroughputMeter, WorkerSpec, percentile

if TYPE_CHECKING:
    from covey import Node

_STREAM = "bench/stream"
_REQUEST = "bench/request"
_REPLY = "bench/reply"
_POLL_INTERVAL = 0.01
_DELIVERIES_AHEAD = 20_000
"""Several subscribers share one event loop. If the publisher ran further ahead, an iteration would outlast a round."""


def _new_node(name: str, mesh: str, secret: str) -> Node:
    import covey
    from covey.mesh.environment import forget_variables

    forget_variables()
    return covey.Node(
        name, mesh=mesh, trust=covey.Secret(bytes.fromhex(secret)) if secret else "open", interface="lo"
    )


def _mesh_settings(spec: WorkerSpec) -> dict[str, str]:
    """Return the mesh name and secret that the nodes of a run share."""
    return {
        "mesh": f"bench-{os.getpid()}",
        "secret": os.urandom(32).hex() if spec.implementation == "secret-node" else "",
    }


class _Counter:
    """Counts the messages of several receivers."""

    def __init__(self) -> None:
        self.messages = 0

    def measure(self, spec: WorkerSpec) -> float:
        """Block while the receivers run, and return their messages per second."""
        _wait_until(lambda: self.messages >= spec.peers)
        # The warm-up is longer than usual, because a node loads modules in its first second.
        meter = ThroughputMeter(spec, warm_up=max(WARM_UP_SECONDS, min(1.0, spec.seconds)))
        while meter.update(self.messages):
            time.sleep(max(meter.time_left, _POLL_INTERVAL))
        return meter.rate


# -- a stream, to one or many subscribers


async def subscribe(_adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    """Start the requested number of nodes, and measure the deliveries to all of them."""
    if spec.implementation == "zenoh":
        await asyncio.to_thread(_subscribe_zenoh, spec, reporter)
        return
    rendezvous = _mesh_settings(spec)
    counter = _Counter()

    async def listen(node: Node) -> None:
        async with node.subscribe(_STREAM) as messages:
            async for message in messages:
                assert message.data
                counter.messages += 1

    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        for number in range(spec.peers):
            node = await stack.enter_async_context(_new_node(f"subscriber-{number}", **rendezvous))
            tasks.create_task(listen(node))
        reporter.ready(**rendezvous)
        reporter.result(await asyncio.to_thread(counter.measure, spec))


async def publish_stream(_adapter: Any, spec: WorkerSpec, _reporter: ProgressReporter) -> None:
    """Publish until killed, with one call for each message."""
    template = bytearray(max(1, spec.size))
    if spec.implementation == "zenoh":
        import zenoh

        session = _open_zenoh(spec.rendezvous["endpoint"])  # The session closes when it is garbage collected.
        publisher = session.declare_publisher(_STREAM, congestion_control=zenoh.CongestionControl.BLOCK)
        while True:
            publisher.put(bytes(template))
    async with _new_node("publisher", **spec.rendezvous) as node:
        await node.wait_subscribed(_STREAM, spec.peers, timeout=60)
        publish = node.publish
        while True:
            for _ in range(_DELIVERIES_AHEAD // spec.peers):
                await publish(_STREAM, bytes(template))
            if spec.peers > 1:
                await node.flush()


def _subscribe_zenoh(spec: WorkerSpec, reporter: ProgressReporter) -> None:
    counter = _Counter()
    endpoint = _free_endpoint()

    def listen(subscriber: Any) -> None:
        for sample in subscriber:
            assert sample.payload.to_bytes()
            counter.messages += 1

    sessions = [_open_zenoh(endpoint, listen=True)]
    sessions += [_open_zenoh(endpoint) for _ in range(spec.peers - 1)]
    for session in sessions:
        threading.Thread(target=listen, args=(session.declare_subscriber(_STREAM),), daemon=True).start()
    reporter.ready(endpoint=endpoint)
    reporter.result(counter.measure(spec))


# -- requests and replies


async def reply(_adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    """Echo each request on the reply topic until killed."""
    if spec.implementation == "zenoh":
        endpoint = _free_endpoint()
        session = _open_zenoh(endpoint, listen=True)
        requests = session.declare_subscriber(_REQUEST)
        replies = session.declare_publisher(_REPLY)
        reporter.ready(endpoint=endpoint)
        for sample in requests:
            replies.put(sample.payload.to_bytes())
    rendezvous = _mesh_settings(spec)
    async with _new_node("server", **rendezvous) as node, node.subscribe(_REQUEST) as requests:
        reporter.ready(**rendezvous)
        async for message in requests:
            await node.publish(_REPLY, message.data)


async def request(_adapter: Any, spec: WorkerSpec, reporter: ProgressReporter) -> None:
    """Publish one request at a time; the result is the median round trip after the warm-up."""
    template = bytearray(max(1, spec.size))
    if spec.implementation == "zenoh":
        session = _open_zenoh(spec.rendezvous["endpoint"])
        replies = session.declare_subscriber(_REPLY)
        requests = session.declare_publisher(_REQUEST)
        _wait_until(lambda: requests.matching_status.matching)
        _measure_round_trips(spec, reporter, lambda: (requests.put(bytes(template)), replies.recv()))
        return
    async with _new_node("client", **spec.rendezvous) as node, node.subscribe(_REPLY) as replies:
        await node.wait_subscribed(_REQUEST, timeout=60)
        await node.publish(_REQUEST, bytes(template))
        await anext(replies)
        meter = ThroughputMeter(spec)
        samples = list[float]()
        clock = time.perf_counter
        while burst := meter.next_burst():
            for _ in range(burst):
                started = clock()
                await node.publish(_REQUEST, bytes(template))
                await anext(replies)
                samples.append(clock() - started)
        _report_round_trips(reporter, samples[-meter.measured :])


def _measure_round_trips(spec: WorkerSpec, reporter: ProgressReporter, trip: Callable[[], object]) -> None:
    meter = ThroughputMeter(spec)
    samples = list[float]()
    clock = time.perf_counter
    while burst := meter.next_burst():
        for _ in range(burst):
            started = clock()
            trip()
            samples.append(clock() - started)
    _report_round_trips(reporter, samples[-meter.measured :])


def _report_round_trips(reporter: ProgressReporter, samples: list[float]) -> None:
    reporter.result(percentile(samples, 50) * 1e6, p99_microseconds=percentile(samples, 99) * 1e6)


# -- zenoh


def _free_endpoint() -> str:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"tcp/127.0.0.1:{free.getsockname()[1]}"


def _open_zenoh(endpoint: str, *, listen: bool = False) -> Any:
    import zenoh

    config = zenoh.Config()
    config.insert_json5("scouting/multicast/enabled", "false")
    config.insert_json5("listen/endpoints", f'["{endpoint}"]' if listen else "[]")
    config.insert_json5("connect/endpoints", "[]" if listen else f'["{endpoint}"]')
    return zenoh.open(config)


def _wait_until(condition: Callable[[], bool]) -> None:
    while not condition():
        time.sleep(_POLL_INTERVAL)
