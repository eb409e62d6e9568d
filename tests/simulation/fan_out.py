"""Generates a publisher with subscribers, and checks the promises of multicast.

python -m tests.simulation.fan_out 100 200     seeds 100 to 199
python -m tests.simulation.fan_out 137 -v      one seed, with its scenario and the publisher's log

1. Order holds, and nothing is lost. All scenarios fit into the documented queue.
2. A member that is slow, stopped or cut off from multicast returns to its connection within 2 s, and the other
   subscribers get their messages at most that much later than by TCP.

The third promise, the figures of `benchmarks.fan_out`, has its own tests in `scenarios/test_multicast.py`.
"""

import argparse
import asyncio
import logging
import random
import struct
import sys
import time
from bisect import bisect_left
from dataclasses import dataclass, field, replace
from math import inf
from unittest.mock import patch

import covey
from tests.simulation import World

MBIT = 125_000
"""Bytes per second."""
MAX_DELAY = 2.0
_SAMPLE_INTERVAL = 0.1
_START = 3.0
"""Seconds in which the nodes connect, before anything is published."""
_REPEATED_STALLS = 12
_NUMBER = struct.Struct("!I")


@dataclass(frozen=True)
class Stream:
    """Bursts of `burst` messages, `interval` seconds apart. With `computes`, the pauses block the event loop."""

    topic: str = "t/a"
    size: int = 20_000
    interval: float = 0.05
    count: int = 60
    burst: int = 1
    start: float = 0.0
    computes: bool = False
    wait: bool = False


@dataclass(frozen=True)
class Subscriber:
    """A subscriber on a host of its own. Times are seconds since publishing began.

    Attributes:
        port, port_buffer: the speed of its switch port in Mbit/s, and the bytes that the switch queues for it.
        work: the seconds for which each message blocks its event loop.
        stall, cut: when its process is stopped, and when multicast does not reach it.
        stall_every: the seconds after which the stall repeats, as on a machine that is short of CPU time.
    """

    pattern: str = "t/"
    port: float = 1000
    port_buffer: int = 512 << 10
    is_root: bool = False
    latest: bool = False
    work: float = 0.0
    joins_at: float = -_START
    stall: tuple[float, float] | None = None
    stall_every: float | None = None
    cut: tuple[float, float] | None = None
    loss: float = 0.0
    multicast: bool | None = None

    @property
    def stalls(self):
        if self.stall is None:
            return []
        shifts = [0] if self.stall_every is None else [n * self.stall_every for n in range(_REPEATED_STALLS)]
        return [(self.stall[0] + shift, self.stall[1] + shift) for shift in shifts]

    @property
    def is_healthy(self):
        """Whether it could always keep up with a feed."""
        is_impaired = self.work or self.stall or self.cut or self.loss
        return self.port >= 1000 and not is_impaired


@dataclass(frozen=True)
class Scenario:
    """A publisher with its subscribers.

    Attributes:
        uplink: the publisher's speed in Mbit/s.
        starts_cold: whether the subscribers connect as it publishes.
        stalls: when the publisher's process is stopped.
    """

    streams: tuple[Stream, ...]
    subscribers: tuple[Subscriber, ...]
    uplink: float = 100
    seed: int = 0
    starts_cold: bool = False
    stalls: tuple[tuple[float, float], ...] = ()


@dataclass
class Outcome:
    """What one subscriber got: for each topic the numbers of the messages, and their times of arrival."""

    numbers: dict[str, list[int]] = field(default_factory=dict)
    times: dict[str, list[float]] = field(default_factory=dict)
    missed: int = 0
    in_feed: list[float] = field(default_factory=list)
    """The sampled times at which it was a member of a feed."""

    @property
    def received(self):
        return sum(map(len, self.numbers.values()))

    def arrival(self, topic, number):
        """Return when a message, or a newer one of its topic, arrived."""
        index = bisect_left(self.numbers.get(topic, []), number)
        times = self.times.get(topic, [])
        return times[index] if index < len(times) else inf


@dataclass
class Run:
    outcomes: list[Outcome]
    published: dict[str, list[float]] = field(default_factory=dict)
    """For each topic, the time at which each message was published."""
    payload_bytes: int = 0
    sent_bytes: int = 0
    members: int = 0
    """The subscribers that were in a feed when the last message was published."""

    @property
    def copies(self):
        return self.sent_bytes / self.payload_bytes


def generate(seed, max_bytes=4_000_000):
    """Return a scenario whose streams have about `max_bytes` at most, or a `camera` for one seed in twenty."""
    if seed % 20 == 13:
        return camera(seed, max_bytes)
    chance = random.Random(f"fan-out {seed}")
    choose = chance.choice

    def happens(probability):
        return chance.random() < probability

    seconds = choose((3, 6, 10))
    topics = ["t/a", "t/b"][: choose((1, 1, 2))]
    budget = max_bytes // len(topics)
    streams = []
    for topic in topics:
        size = choose((200, 1024, 8000, 65_536, 150_000, 500_000))
        most = max(2, min(budget // size, 400))
        kind = choose(("steady", "steady", "bursts", "computes"))
        if kind == "bursts":
            count = choose((1, 2, 4))
            shape = {"count": count, "burst": max(1, most // count), "interval": seconds / count}
        elif kind == "computes" and topic == "t/a":
            interval = choose((0.02, 0.1, 0.25))
            shape = {"count": min(most, int(seconds / interval)), "interval": interval, "computes": True}
        else:
            interval = max(choose((0.01, 0.03, 0.1)), seconds / most / choose((1, 3)))
            shape = {"count": min(most, int(seconds / interval)), "interval": interval}
        streams.append(Stream(topic, size, start=choose((0, 0, 1.3)), wait=happens(0.1), **shape))

    def period():
        begin = chance.uniform(-0.5, seconds / 2)
        return begin, begin + choose((0.15, 0.4, 1.5, 5))

    latest = choose((0, 0, 0, 0.5, 1))
    oddity = choose((0.1, 0.25, 0.6))
    is_root = choose((0, 0, 0.5, 1))
    subscribers = []
    for _ in range(choose((4, 5, 6, 8))):
        traits = {"latest": happens(latest), "is_root": happens(is_root)}
        while happens(oddity):
            traits |= choose(
                (
                    {"port": choose((5, 10, 30, 100)), "port_buffer": choose((128 << 10, 512 << 10))},
                    {"port": choose((5, 10))},
                    {"work": choose((0.02, 0.1, 0.25))} if traits["latest"] else {"work": 0.005},
                    {"stall": period()},
                    {"stall": period()},
                    {"cut": period()},
                    {"loss": choose((0.01, 0.05))},
                    {"pattern": "t/a"},
                    {"joins_at": chance.uniform(0, seconds / 2)},
                    {"multicast": False},
                )
            )
        subscribers.append(Subscriber(**traits))
    scenario = Scenario(tuple(streams), tuple(subscribers), choose((20, 100, 100, 1000)), seed, happens(0.15))
    return _overload(scenario, max_bytes)


def camera(seed, max_bytes=4_000_000):
    """Return a scenario in which `latest` subscribers compute for about as long as the interval between large frames.

    It has several times `max_bytes`, because a lower frame rate shows only after some seconds.
    """
    choose = random.Random(f"detectors {seed}").choice
    size = choose((100_000, 200_000, 300_000, 500_000))
    interval = choose((0.02, 0.033, 0.05, 0.1))
    loads = choose(((0, 0.6, 1.2, 1.8), (0, 1.2, 1.8, 3, 5), (0.6, 0.6, 2.2), (1.2,)))
    subscribers = [
        Subscriber(latest=True, work=min(0.25, interval * choose(loads))) for _ in range(choose((4, 5, 6)))
    ]
    stream = Stream(size=size, interval=interval, count=min(8 * max_bytes // size, int(8 / interval)))
    return Scenario((stream,), tuple(subscribers), choose((100, 1000, 1000)), seed)


def _overload(scenario, max_bytes):
    """Sometimes starve subscribers of CPU time, or give `latest` subscribers more frames than the link can carry."""
    chance = random.Random(f"stress {scenario.seed}")
    is_starved, is_flooded = chance.choice(
        ((False, False),) * 9 + ((True, False), (False, True), (True, True))
    )
    streams = scenario.streams
    subscribers = [*scenario.subscribers]
    uplink = scenario.uplink
    if is_starved:
        for index in chance.sample(range(len(subscribers)), chance.choice((1, 2, len(subscribers)))):
            begin = chance.uniform(0, 1)
            length = chance.choice((0.05, 0.1, 0.2))
            every = length * chance.choice((2, 4))
            subscribers[index] = replace(subscribers[index], stall=(begin, begin + length), stall_every=every)
    if is_flooded:
        size = chance.choice((30_000, 150_000))
        uplink = chance.choice((10, 20))
        interval = size / (uplink * MBIT * chance.choice((1.2, 3)))
        streams = (
            Stream(size=size, interval=interval, count=int(max_bytes / (uplink * MBIT) * 2 / interval)),
        )
        subscribers = [replace(subscriber, latest=True) for subscriber in subscribers]
    return replace(scenario, streams=streams, subscribers=tuple(subscribers), uplink=uplink)


def run(scenario, *, multicast):
    """Run a scenario until everything is delivered."""
    world = World(scenario.seed)
    # This shortcut lets a packet overtake a queued one on the same cable, which TCP takes for a loss.
    with patch("tests.simulation.world.network._SHORT_QUEUE", 0):
        result = world.run(_Play(scenario, multicast).run, time_limit=600)
    assert not world.errors, world.errors
    return result


class _Play:
    def __init__(self, scenario, multicast):
        self.scenario = scenario
        self.multicast = multicast
        self.result = Run([Outcome() for _ in scenario.subscribers])
        self._by_node = {}

    async def run(self, world):
        self.world = world
        self.secret = covey.Secret.generate()
        self.link = world.link()
        self.link.leave_latency = 2.0
        host = world.host("publisher", self.link)
        host.interface.bandwidth = self.scenario.uplink * MBIT
        host.interface.queue_size = 1_500_000  # Linux queues 1000 frames.
        host.segment_sizes = (32 << 10,)  # Chance would otherwise decide how connections share the link.
        publisher = await host.start_node(secret=self.secret, multicast=None if self.multicast else False)
        starting = asyncio.gather(*map(self._start, range(len(self.result.outcomes))))
        if not self.scenario.starts_cold:
            await publisher.run(publisher.node.publish("greeting", b""))
        await self._sleep_until(0)
        sampling = asyncio.create_task(self._sample_members(publisher))
        world.network.taps.append(lambda packet: self._count(packet, host))
        await asyncio.gather(
            self._stall(publisher, self.scenario.stalls),
            *[publisher.run(self._publish(publisher.node, one)) for one in self.scenario.streams],
        )
        self.result.members = publisher.node.statistics().multicast_subscribers
        subscriptions = await starting
        await publisher.run(publisher.node.flush())
        received = None
        while received != (received := [outcome.received for outcome in self.result.outcomes]):  # noqa: ASYNC110
            await asyncio.sleep(1)
        for outcome, subscription in zip(self.result.outcomes, subscriptions, strict=True):
            outcome.missed = subscription.missed
        sampling.cancel()
        return self.result

    async def _sample_members(self, publisher):
        while True:
            await asyncio.sleep(_SAMPLE_INTERVAL)
            if not self.result.published:  # Looking earlier would start the node's topics.
                continue
            for node in feed_members(publisher.node):
                self._by_node[node].in_feed.append(self._now)

    def _count(self, packet, publisher):
        self.result.sent_bytes += len(packet.data) * (packet.sender is publisher)

    @property
    def _now(self):
        return self.world.now - _START

    async def _sleep_until(self, moment):
        await asyncio.sleep(moment - self._now)

    async def _start(self, index):
        traits = self.scenario.subscribers[index]
        outcome = self.result.outcomes[index]
        host = self.world.host(f"s{index}", self.link)
        host.is_root = traits.is_root
        host.interface.bandwidth = traits.port * MBIT
        host.interface.queue_size = traits.port_buffer
        if traits.port < self.scenario.uplink:
            # A lost segment delays whichever message it hits by a whole queue, so chance would decide the comparison.
            # With this window, the port overflows only if multicast adds to the connection's traffic.
            host.tcp_buffer_size = traits.port_buffer * 3 // 4
        process = await host.start_node(secret=self.secret, multicast=traits.multicast)
        self._by_node[process.node.uuid.bytes] = outcome

        def is_lost(packet, receiver):
            # Only multicast is lost, because TCP's own luck would decide the comparison.
            if receiver is not host or not packet.is_multicast:
                return False
            is_cut = traits.cut is not None and traits.cut[0] <= self._now < traits.cut[1]
            return is_cut or self.world.random.random() < traits.loss

        if traits.cut or traits.loss:
            self.world.drop(is_lost)
        stalling = asyncio.gather(*[self._stall(process, traits.stalls)] if traits.stall else [])
        await self._sleep_until(traits.joins_at)
        subscription = await process.enter(
            process.call(process.node.subscribe, traits.pattern, latest=traits.latest)
        )
        process.run(self._read(subscription, traits, outcome))
        await stalling
        return subscription

    async def _stall(self, process, stalls):
        for begin, end in stalls:
            await self._sleep_until(begin)
            process.stop()
            await self._sleep_until(end)
            process.resume()

    async def _read(self, subscription, traits, outcome):
        async for message in subscription:
            outcome.numbers.setdefault(message.topic, []).append(_NUMBER.unpack_from(message.data)[0])
            outcome.times.setdefault(message.topic, []).append(self._now)
            if traits.work:
                await _compute(traits.work)

    async def _publish(self, node, stream):
        for step in range(stream.count):
            if stream.computes and step:
                await _compute(stream.interval)
            else:
                await self._sleep_until(stream.start + step * stream.interval)
            for number in range(step * stream.burst, (step + 1) * stream.burst):
                self.result.published.setdefault(stream.topic, []).append(self._now)
                await node.publish(stream.topic, _NUMBER.pack(number).ljust(stream.size), wait=stream.wait)
                self.result.payload_bytes += stream.size


def feed_members(node):
    """Return the UUIDs, as bytes, of the subscribers that get a running node's messages by multicast."""
    sessions = node._running.topics.publisher.recipients.sessions.values()
    return [one.uuid.bytes for one in sessions if one.seat is not None and one.seat.is_admitted]


async def _compute(seconds):
    """Yield once, and block the event loop. In the world, blocking begins at the end of the callback."""
    await asyncio.sleep(0)
    time.sleep(seconds)  # noqa: ASYNC251 - that is the point
    await asyncio.sleep(0)


def compare(scenario):
    """Return a run with multicast, and the promises that it has broken. Late messages are compared with TCP's."""
    tested = run(scenario, multicast=True)
    control = None
    faults = []
    for index, traits in enumerate(scenario.subscribers):
        outcome = tested.outcomes[index]
        found = [*_losses(traits, outcome, tested), *_late_returns(scenario, traits, outcome, tested)]
        if traits.is_healthy and not _is_punctual(scenario, outcome):
            control = control or run(scenario, multicast=False)
            found += _delays(scenario, outcome, control)
        faults += [f"s{index} {fault}" for fault in found]
    return tested, faults


def _losses(traits, outcome, tested):
    if outcome.missed:
        yield f"missed {outcome.missed} messages"
    is_from_start = traits.joins_at < 0
    for topic, times in tested.published.items():
        numbers = outcome.numbers.get(topic, [])
        if not topic.startswith(traits.pattern) or not (numbers or is_from_start):
            continue
        if numbers != sorted(set(numbers)):
            yield f"got messages of {topic} twice or out of order"
        elif numbers[-1:] != [len(times) - 1]:
            yield f"lacks the last message of {topic}"
        elif not traits.latest:
            first = 0 if is_from_start else numbers[0]
            if len(numbers) != len(times) - first:
                yield f"lacks messages of {topic}"


def _late_returns(scenario, traits, outcome, tested):
    """Yield a fault if it stayed in a feed for 2 s while it lacked a message that a healthy member had."""
    others = [
        other
        for its_traits, other in zip(scenario.subscribers, tested.outcomes, strict=True)
        if its_traits.is_healthy and its_traits.latest == traits.latest and other.in_feed
    ]
    # With other subscriptions, a topic may bypass the feed.
    is_alike = len({one.pattern for one in scenario.subscribers}) == 1
    if traits.is_healthy or traits.work or not others:
        return
    topics = outcome.numbers if is_alike else {"t/a"} & {*outcome.numbers}
    for topic in topics:
        for number in range(outcome.numbers[topic][0], len(tested.published[topic])):
            due = max(other.arrival(topic, number) for other in others) + MAX_DELAY
            published = tested.published[topic][number]
            samples = bisect_left(outcome.in_feed, due + _SAMPLE_INTERVAL) - bisect_left(
                outcome.in_feed, published
            )
            has_stayed = samples >= (due - published) / _SAMPLE_INTERVAL + 1
            was_member = bisect_left(outcome.in_feed, published) > 0
            if outcome.arrival(topic, number) > due and was_member and has_stayed:
                yield f"was still in the feed 2 s after the others got message {number} of {topic}"
                return


def _is_punctual(scenario, outcome):
    """Return whether all messages would be in time even if TCP delivered each as soon as it is due to be published."""
    for stream in scenario.streams:
        numbers = outcome.numbers.get(stream.topic)
        if not numbers:
            continue
        for number in range(numbers[0], numbers[-1] + 1):
            due = stream.start + number // stream.burst * stream.interval
            if outcome.arrival(stream.topic, number) - due > MAX_DELAY:
                return False
    return True


def _delays(scenario, outcome, control):
    """Compare with the slowest healthy subscriber by TCP, because chance decides which connection gets ahead."""
    peers = [
        one for traits, one in zip(scenario.subscribers, control.outcomes, strict=True) if traits.is_healthy
    ]
    worst = (0.0, 0, "")
    for topic, numbers in outcome.numbers.items():
        for number in range(numbers[0], numbers[-1] + 1):
            by_tcp = max((one.arrival(topic, number) for one in peers if topic in one.numbers), default=inf)
            worst = max(worst, (outcome.arrival(topic, number) - by_tcp, number, topic))
    if worst[0] > MAX_DELAY:
        yield f"got message {worst[1]} of {worst[2]} {worst[0]:.2f} s later than by TCP"


def _log_virtual_time():
    handler = logging.StreamHandler(sys.stdout)
    handler.addFilter(lambda record: setattr(record, "now", time.monotonic() % 1000 - _START) or True)
    handler.setFormatter(logging.Formatter("%(now)7.3f %(message).150s"))
    logger = logging.getLogger("covey.mesh.topics.multicast")
    logger.addHandler(handler)
    logger.setLevel(logging.DEBUG)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument(
        "end", type=int, nargs="?", help="the seed after the last; by default only the first runs"
    )
    parser.add_argument(
        "-v", "--verbose", action="store_true", help="print the scenario and the publisher's log"
    )
    arguments = parser.parse_args()
    failed = []
    if arguments.verbose:
        _log_virtual_time()
    for seed in range(arguments.first, arguments.end or arguments.first + 1):
        scenario = generate(seed)
        if arguments.verbose:
            print(
                f"uplink: {scenario.uplink} Mbit/s; cold: {scenario.starts_cold}",
                *scenario.streams,
                *scenario.subscribers,
                sep="\n",
            )
        tested, faults = compare(scenario)
        summary = f"{tested.copies:.2f} copies for {len(scenario.subscribers)} subscribers"
        print(f"{seed}: {summary}; {'; '.join(faults) or 'ok'}", flush=True)
        if faults:
            failed.append(seed)
    sys.exit(f"failed: {failed}" if failed else 0)


if __name__ == "__main__":
    main()
