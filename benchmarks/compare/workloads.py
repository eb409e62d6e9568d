"""Generates a workload from each seed on the command line, runs it in the simulator, and prints a line of JSON.

This file runs as a script, with the `covey` and the simulator of the tree that is measured. So it may use only the
public API, and only those parts of the simulator that earlier commits have. To cover a new situation, widen a range.

Earlier simulators cannot be changed, so `correct_simulator` and `release_hashed_objects` correct their faults here.
"""

import asyncio
import cProfile
import inspect
import json
import logging
import math
import multiprocessing
import resource
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from statistics import fmean
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field

import covey
from tests.simulation import TCP, Link, Packet, Process, World
from tests.simulation.world import network, tcp

Spec = dict[str, Any]
Figures = dict[str, float]

_MAX_BYTES = 40e6
"""The payload that one workload transfers. With the limits below, it keeps a run to some seconds of CPU time."""
_MAX_CALLS = 120
_MAX_MESSAGES = 8000
_MAX_RETAINED = 600
_MAX_BURSTS = 120
_SECRET = bytes(range(32))
"""Both versions must encrypt, whatever their defaults are."""
_PRELOADING_TIME = 10.0
_SETTLE = 3.0
_MAX_IDLE_TIME = 60
"""Seconds between bursts. Longer pauses show nothing new, and would exceed the time limit of a workload."""
_DRAIN = 20.0
"""Seconds after the last message in which subscribers may catch up. Later messages count as lost."""
_ITEMS_PER_STREAM = 10
_NUMBER_SIZE = 4
_RELEASE_INTERVAL = 1e6
"""The bytes of traffic between calls of `release_hashed_objects`."""


class Reading(BaseModel):
    """A flat model."""

    sensor: str
    at: datetime
    value: float


class Text(BaseModel):
    """One alternative of a tagged union."""

    type: Literal["text"] = "text"
    text: str


class Image(BaseModel):
    """The other alternative."""

    type: Literal["image"] = "image"
    url: str


class Turn(BaseModel):
    """A model with nested unions."""

    role: Literal["user", "assistant"]
    content: str | list[Annotated[Text | Image, Field(discriminator="type")]]


class Readings(BaseModel):
    """A message of flat models."""

    items: list[Reading]
    number: int = 0


class Chat(BaseModel):
    """A message of models with unions."""

    items: list[Turn]
    number: int = 0


def value_of(kind: str, size: int) -> Any:
    """Return a value that takes roughly `size` bytes."""
    count = 1 + size // 100
    reading = Reading(sensor="hall/" + "t" * 50, at=datetime(2026, 1, 1, tzinfo=UTC), value=21.5)
    if kind == "dict":
        return {"items": [reading.model_dump()] * count}
    if kind == "model":
        return Readings(items=[reading] * count)
    if kind == "unions":
        turn = Turn(role="user", content=[Text(text="What is this?"), Image(url="a.png")])
        return Chat(items=[turn] * count)
    return b"x" * size


def numbered(value: Any, number: int) -> Any:
    """Return a copy of a value that holds a number. A property would keep all messages off their usual path."""
    if isinstance(value, bytes):
        return number.to_bytes(_NUMBER_SIZE) + value
    if isinstance(value, dict):
        return value | {"number": number}
    return value.model_copy(update={"number": number})


def number_of(value: Any) -> int:
    """Return the number of a value from `numbered`."""
    if isinstance(value, bytes):
        return int.from_bytes(value[:_NUMBER_SIZE])
    return value["number"] if isinstance(value, dict) else value.number


def between(random: Random, low: float, high: float) -> float:
    """Return a number whose order of magnitude is uniformly distributed."""
    return float(f"{math.exp(random.uniform(math.log(low), math.log(high))):.2g}")


def choose_callers(random: Random, counts: list[int]) -> Spec:
    return {
        "count": random.choice(counts),
        "style": random.choice(["random", "random", "loop", "loop", "map", "map", "stream"]),
        "computes": random.choice([None, None, None, None, "between", "during"]),
        "request": int(between(random, 10, random.choice([1e3, 4e6]))),
        "answer": int(between(random, 10, random.choice([1e3, 4e6, 4e6]))),
        "mbit": random.choice([20, 100, 1000]),
    }


def choose(seed: int) -> Spec:
    """Return a farm of workers for an odd seed, and topics for an even one."""
    random = Random(seed)
    rtt = random.choice([0.0004, 0.0004, 0.004, 0.02, 0.1])
    if seed % 2:
        return {
            "rtt": rtt,
            "workers": random.choice([1, 2, 4, 8]),
            "limit": random.choice([1, 1, 4]),
            "job": between(random, 0.003, 1),
            "long_jobs": random.choice([0, 0, 0.1]),
            "one_fails": random.random() < 0.1,
            "load": random.choice([0.3, 0.7, 0.9]),
            "callers": choose_callers(random, [1, 2, 4, 12]),
            "others": choose_callers(random, [1]) if random.random() < 0.4 else None,
        }
    kind = random.choice(["bytes"] * 5 + ["dict", "model", "unions"])
    mbit = random.choice([20, 100, 1000])
    spec: Spec = {
        "rtt": rtt,
        "mbit": mbit,
        "subscribers": random.choice([1, 1, 2, 5]),
        "topics": random.choice([1, 10, 1000]),
        "value": kind,
        "size": int(between(random, 30, 2e6 if kind == "bytes" else 1e4)),
        "load": random.choice([0.01, 0.3, 0.6, 0.8]),
        "burst": random.choice([100, 1, 20, 500]),
        "keep": random.random() < 0.4,
        "subscribes": random.choice(["before", "during"]),
        "overlap": random.choice([None, None, {}, {"latest": True}, {"max_age": 1}]),
        "late_subscriptions": random.choice([1, 50]),
        "one_machine": mbit == 1000 and random.choice([False, True]),
        "wait": random.random() < 0.4,
    }
    # Outages matter most with `wait=True`, which must lose nothing in them.
    outage = random.choice([0, 0.5, 3] if spec["wait"] else [0, 0, 0, 0.5, 3])
    spec["outage"] = 0 if spec["one_machine"] else outage
    spec["retain"] = not spec["wait"] and random.random() < 0.45
    spec["keepers"] = random.choice([1, 1, 2]) if spec["retain"] else 0
    spec["keep"] &= not spec["retain"]
    return spec


def correct_simulator() -> None:
    """Remove two effects that a real kernel does not have, and that would decide a workload's figures by chance."""
    # The shortcut for a short queue lets a small segment overtake a large one, which TCP takes for a loss.
    network._SHORT_QUEUE = 0
    send_more = tcp.Connection._send_more

    def send_whole_segments(connection: tcp.Connection) -> None:
        # After a loss, the window grows by a few bytes at a time, and each step would become a segment of its own.
        room = connection._acknowledged + connection._congestion_window - connection._next
        remainder = room % tcp._MSS
        connection._congestion_window -= remainder
        send_more(connection)
        connection._congestion_window += remainder

    tcp.Connection._send_more = send_whole_segments


def release_hashed_objects() -> None:
    """Free the objects that only the simulator's table of hashes keeps alive.

    Each finished call would otherwise keep its data, and the peak memory would grow with the traffic.
    """
    # The simulators differ in where they keep the objects and their numbers, but not in how.
    variables = inspect.getclosurevars(covey.Node.__hash__)
    by_type = {type(value): value for value in (variables.globals | variables.nonlocals).values()}
    hashed = by_type[list]
    numbers = by_type[dict]
    instances = [*hashed, object()]
    hashed.clear()
    references = [sys.getrefcount(instance) for instance in instances]
    unused = references.pop()  # Nothing else refers to the last instance.
    for instance, count in zip(instances, references, strict=False):
        if count > unused:
            hashed.append(instance)
        else:
            # The entry stays under a key that is no address, because the table's length is the next number.
            numbers[object()] = numbers.pop(id(instance))


class Meter:
    """Measures what all nodes together use, from its creation until `stop`."""

    def __init__(self, world: World) -> None:
        self.packets = 0
        self.python_calls = 0
        self.megabytes = 0.0
        self._world = world
        self._unreleased = 0
        self._memory = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        world.network.taps.append(self._count)
        self._profile = cProfile.Profile(builtins=False, subcalls=False)
        self._profile.enable()

    def _count(self, packet: Packet) -> None:
        # Announcements and pings depend on a run's duration instead of its traffic.
        if packet.protocol == TCP or packet.is_multicast:
            self.packets += 1
        self._unreleased += len(packet.data)
        if self._unreleased > _RELEASE_INTERVAL:
            self._unreleased = 0
            release_hashed_objects()

    def stop(self) -> None:
        """End the measurement. Only covey's own functions count, because the simulators differ."""
        self._profile.disable()
        self._world.network.taps.remove(self._count)
        package = str(Path(covey.__file__).parent)
        for entry in self._profile.getstats():
            is_builtin = isinstance(entry.code, str)  # Python 3.15 lists some despite `builtins=False`.
            if not is_builtin and entry.code.co_filename.startswith(package):
                self.python_calls += entry.callcount
        self.megabytes = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - self._memory) / 1024

    def figures(self, operations: int) -> Figures:
        """Return the costs of each call or message."""
        return {
            "packets": self.packets / operations,
            "Python calls": self.python_calls / operations,
            "peak memory, MB": self.megabytes,
        }


async def start(world: World, link: Link, name: str, mbit: float) -> Process:
    host = world.host(name, link)
    host.interface.bandwidth = mbit * 1e6 / 8
    return await host.start_node(name, secret=covey.Secret(_SECRET))


class Callers:
    """Programs that all call the farm in the same style."""

    def __init__(self, world: World, farm: Spec, spec: Spec, processes: list[Process]) -> None:
        self.delays: list[float] = []
        self.failures = 0
        self.seconds = 0.0
        self._world = world
        self._farm = farm
        self._spec = spec
        self._processes = processes
        size = spec["request"] + spec["answer"]
        self._each = max(2, min(_MAX_CALLS, int(_MAX_BYTES / size)) // len(processes))
        self.total = self._each * len(processes)
        mean_job = farm["job"] * (1 + 9 * farm["long_jobs"])
        capacity = min(farm["workers"] * farm["limit"] / mean_job, spec["mbit"] * 1e6 / 8 / size)
        self._rate = farm["load"] * capacity / len(processes)

    async def run(self) -> None:
        """Make all calls."""
        began = self._world.now
        await asyncio.gather(*(process.run(self._program(process)) for process in self._processes))
        self.seconds = self._world.now - began

    def _requests(self, random: Random) -> Iterator[list[Any]]:
        # The caller draws each duration, so both trees get the same jobs in whatever order they start.
        for _ in range(self._each):
            factor = 10 if random.random() < self._farm["long_jobs"] else random.uniform(0.5, 1.5)
            yield [self._farm["job"] * factor, self._spec["answer"], b"x" * self._spec["request"]]

    async def _program(self, process: Process) -> None:
        random = Random(process.name)
        requests = self._requests(random)
        if self._spec["style"] == "map":
            async for result in process.node.map("work", requests):
                self.failures += result.error is not None
                if self._spec["computes"]:
                    process.block(self._farm["job"] / 2)
            return
        async with asyncio.TaskGroup() as tasks:
            for request in requests:
                call = tasks.create_task(self._call(process, request))
                await self._compute(process, "during")
                if self._spec["style"] == "random":
                    await asyncio.sleep(random.expovariate(self._rate))
                else:
                    await call
                await self._compute(process, "between")

    async def _compute(self, process: Process, moment: str) -> None:
        if self._spec["computes"] == moment:
            await asyncio.sleep(0)
            process.block(self._farm["job"] / 2)

    async def _call(self, process: Process, request: list[Any]) -> None:
        began = self._world.now
        try:
            if self._spec["style"] == "stream":
                async for _ in process.node.stream("items", request, timeout=600):
                    pass
            else:
                await process.node.call("work", request, timeout=600)
        except covey.CoveyError:
            self.failures += 1
        else:
            self.delays.append(self._world.now - began)

    def figures(self, prefix: str) -> Figures:
        """Return what these programs experienced."""
        return {
            f"{prefix}delay, ms": 1000 * fmean(self.delays or [0]),
            f"{prefix}throughput, 1/s": (self.total - self.failures) / self.seconds,
            f"{prefix}losses": self.failures,
        }


async def farm(world: World, link: Link, spec: Spec) -> Figures:
    async def work(call: covey.Call) -> bytes:
        seconds, size, _ = call.value
        await asyncio.sleep(seconds)
        return b"x" * size

    async def items(call: covey.Call) -> AsyncIterator[bytes]:
        seconds, size, _ = call.value
        for _ in range(_ITEMS_PER_STREAM):
            await asyncio.sleep(seconds / _ITEMS_PER_STREAM)
            yield b"x" * (size // _ITEMS_PER_STREAM)

    async def fail(_call: covey.Call) -> bytes:
        raise OSError("the disk is full")

    handlers = [work] * spec["workers"] + [fail] * spec["one_fails"]
    for number, handler in enumerate(handlers):
        worker = await start(world, link, f"worker{number}", 1000)
        await worker.enter(worker.call(worker.node.serve, "work", handler, limit=spec["limit"]))
        streamer = items if handler is work else fail
        await worker.enter(worker.call(worker.node.serve, "items", streamer, limit=spec["limit"]))
    groups: dict[str, Callers] = {}
    for key, prefix in (("callers", ""), ("others", "other caller's ")):
        if (group := spec[key]) is None:
            continue
        processes = [await start(world, link, f"{key}{n}", group["mbit"]) for n in range(group["count"])]
        groups[prefix] = Callers(world, spec, group, processes)
    await asyncio.sleep(2 * _SETTLE)

    meter = Meter(world)
    await asyncio.gather(*(callers.run() for callers in groups.values()))
    meter.stop()
    figures = meter.figures(sum(callers.total for callers in groups.values()))
    for prefix, callers in groups.items():
        figures |= callers.figures(prefix)
    return figures


class Publisher:
    """A program that publishes bursts, at the share of its link that the workload asks for.

    Attributes:
        measured: the numbers of the messages that count. It publishes until it has sent the last of them.
        sent_at: the time of each message so far.
        seconds: how long the messages that count take to publish.
    """

    def __init__(self, world: World, spec: Spec, process: Process) -> None:
        self.process = process
        self.value = value_of(spec["value"], spec["size"])
        self.measured = range(sys.maxsize, sys.maxsize)
        self.sent_at: list[float] = []
        self._world = world
        self._spec = spec
        wire_size = (spec["size"] + 50) * (spec["subscribers"] + spec["keepers"])
        # Other values than bytes cost far more CPU time for their size.
        max_bytes = _MAX_BYTES if spec["value"] == "bytes" else _MAX_BYTES / 60
        max_count = _MAX_RETAINED if spec["retain"] else _MAX_MESSAGES // spec["subscribers"]
        count = max(12, min(max_count, int(max_bytes / wire_size)))
        self._burst = min(spec["burst"], count // 4)
        self._bursts = min(_MAX_BURSTS, count // self._burst)
        busy_time = self._burst * wire_size / (spec["mbit"] * 1e6 / 8)
        self._interval = max(0.001, min(busy_time / spec["load"], busy_time + _MAX_IDLE_TIME))
        self.seconds = self._interval * self._bursts

    def begin_measuring(self) -> None:
        """Let the next messages count."""
        first = len(self.sent_at)
        self.measured = range(first, first + self._bursts * self._burst)

    async def run(self) -> None:
        """Publish all messages."""
        while len(self.sent_at) < self.measured.stop:
            messages = (self._next_message() for _ in range(self._burst))
            if self._spec["retain"]:
                await asyncio.gather(
                    *(self.process.node.retain(*message, timeout=600) for message in messages)
                )
            else:
                for message in messages:
                    await self.process.node.publish(
                        *message, keep=self._spec["keep"], wait=self._spec["wait"]
                    )
            await asyncio.sleep(self._interval)

    def _next_message(self) -> tuple[str, Any]:
        number = len(self.sent_at)
        self.sent_at.append(self._world.now)
        return f"data/{number % self._spec['topics']}", numbered(self.value, number)

    async def suffer_outage(self) -> None:
        """Lose all packets for the seconds of the workload's outage, after a quarter of the measured messages."""
        if not self._spec["outage"]:
            return
        await asyncio.sleep(self.seconds / 4)
        with self._world.drop(lambda _packet, _host: True):
            await asyncio.sleep(self._spec["outage"])


class Subscribers:
    """Programs that all subscribe to the publisher's topics in the same way."""

    def __init__(self, world: World, link: Link, spec: Spec, publisher: Publisher) -> None:
        self._world = world
        self._link = link
        self._spec = spec
        self._publisher = publisher
        self._delays: list[float] = []
        self._viewed = 0
        self._last_arrival = math.inf
        self._complete = asyncio.Event()

    @property
    def expected(self) -> int:
        """The number of measured messages that all of them together should get."""
        return len(self._publisher.measured) * self._spec["subscribers"]

    async def start(self) -> None:
        """Start the programs, and open their subscriptions."""
        await asyncio.gather(*(self._start(f"reader{n}") for n in range(self._spec["subscribers"])))

    async def _start(self, name: str) -> None:
        if self._spec["one_machine"]:
            reader = await self._publisher.process.host.start_node(name, secret=covey.Secret(_SECRET))
        else:
            reader = await start(self._world, self._link, name, self._spec["mbit"])
        value = self._publisher.value
        typed = {"type": type(value)} if isinstance(value, BaseModel) else {}
        subscription = await reader.enter(reader.call(reader.node.subscribe, "data/", **typed))
        reader.run(self._record(subscription))
        if (options := self._spec["overlap"]) is not None:
            subscription = await reader.enter(reader.call(reader.node.subscribe, "data/", **options))
            reader.run(self._view(subscription))

    async def _record(self, subscription: covey.Subscription) -> None:
        seen = set()  # After an outage, kept values are delivered again.
        async for message in subscription:
            number = number_of(message.value)
            if number in self._publisher.measured and number not in seen:
                seen.add(number)
                self._last_arrival = self._world.now
                self._delays.append(self._world.now - self._publisher.sent_at[number])
                if len(self._delays) == self.expected:
                    self._complete.set()

    async def _view(self, subscription: covey.Subscription) -> None:
        async for message in subscription:
            self._viewed += number_of(message.value) in self._publisher.measured

    async def drain(self) -> None:
        """Wait for the messages that are still on their way."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._complete.wait(), _DRAIN)

    def figures(self, began: float) -> Figures:
        """Return what these programs experienced since the measurement began."""
        figures = {
            "delay, ms": 1000 * fmean(self._delays or [0]),
            "throughput, 1/s": len(self._delays) / (self._last_arrival - began),
            "losses": self.expected - len(self._delays),
        }
        if self._spec["overlap"]:  # Without options, the second subscription is no viewer.
            figures["viewer's frames, %"] = 100 * self._viewed / self.expected
        return figures


async def topics(world: World, link: Link, spec: Spec) -> Figures:
    with TemporaryDirectory() as folder:
        for number in range(spec["keepers"]):
            keeper = await start(world, link, f"keeper{number}", 1000)
            await keeper.enter(keeper.call(keeper.node.keeper, "data/", Path(folder, f"{number}.db")))
        return await publish_and_subscribe(world, link, spec)


async def publish_and_subscribe(world: World, link: Link, spec: Spec) -> Figures:
    publisher = Publisher(world, spec, await start(world, link, "publisher", spec["mbit"]))
    subscribers = Subscribers(world, link, spec, publisher)
    await asyncio.sleep(_SETTLE)
    if spec["subscribes"] == "during":
        pause = min(_SETTLE, publisher.seconds / 4)
        publishing = publisher.process.run(publisher.run())
        await asyncio.sleep(pause)
        await subscribers.start()
        await asyncio.sleep(pause)
    else:
        await subscribers.start()
        await asyncio.sleep(_SETTLE)
        publishing = publisher.process.run(publisher.run())

    publisher.begin_measuring()
    began = world.now
    meter = Meter(world)
    await asyncio.gather(publishing, publisher.suffer_outage())
    await subscribers.drain()
    meter.stop()
    await asyncio.sleep(1)  # A viewer's last frames may follow those of the ordinary subscription.
    figures = meter.figures(subscribers.expected) | subscribers.figures(began)
    if spec["keep"] or spec["retain"]:
        count = min(spec["late_subscriptions"], spec["topics"], len(publisher.sent_at))
        figures |= await subscribe_late(world, await start(world, link, "dashboard", spec["mbit"]), count)
    return figures


async def subscribe_late(world: World, reader: Process, count: int) -> Figures:
    """Measure how a program gets the kept values of `count` topics, with one subscription for each."""

    async def first_value(topic: str) -> None:
        async with reader.node.subscribe(topic, exact=True) as subscription:
            await anext(subscription)

    await asyncio.sleep(1)
    began = world.now
    meter = Meter(world)
    await asyncio.gather(*(reader.run(first_value(f"data/{number}")) for number in range(count)))
    meter.stop()
    return {
        "late subscription's delay, ms": 1000 * (world.now - began),
        "late subscription's Python calls": meter.python_calls / count,
    }


def measure(seed: int) -> dict[str, Any]:
    """Return a seed's workload, with its figures or the error that ended it."""
    spec = choose(seed)
    workload = farm if "workers" in spec else topics
    correct_simulator()

    async def scenario(world: World) -> Figures:
        # Earlier simulators count jitter as time in the switch's queue, so their default loses packets on long paths.
        link = world.link(latency=spec["rtt"] / 2, jitter=1e-4)
        return await workload(world, link, spec)

    try:
        return {"spec": spec, "figures": World(seed).run(scenario, time_limit=3600, cleans_up=False)}
    except Exception as error:
        return {"spec": spec, "error": repr(error)}


async def load_modules(world: World) -> None:
    """Let a node import what it loads on first use, so that no seed pays for that."""
    await start(world, world.link(), "first", 1000)
    await asyncio.sleep(_PRELOADING_TIME)


if __name__ == "__main__":
    logging.disable()
    World().run(load_modules)
    # Each seed gets a new process, so that its figures do not depend on the seeds before it.
    with multiprocessing.get_context("fork").Pool(1, maxtasksperchild=1) as pool:
        for result in pool.imap(measure, map(int, sys.argv[1:])):
            print(json.dumps(result), flush=True)
