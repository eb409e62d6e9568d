"""Drills: each puts a settled mesh of three members into one situation, for which the manual gives an exact outcome.

Among random faults almost any outcome has an excuse, so those scenarios seldom notice what should *not* happen. A drill
leaves the network, the security mode, the clocks and its own parameters to the seed, but lets nothing else go wrong.
All invariants apply, and most drills rely on them. What a drill expects beyond that is a violation under its own name.
"""

import asyncio
import itertools
import random
import time
from collections import Counter
from functools import partial
from unittest import mock

import covey
from covey.mesh.topics.log import cursor
from covey.mesh.topics.log.cursor import MAX_QUEUED_BATCHES

from . import interest, programs
from .faults import PATIENT_TIMEOUTS, Harm
from .requests import DRAIN_TIME
from .security import PinnedKeys
from .sensors import Sensor
from .streams import SHARED_TOPIC, Stream, number_of

_PATIENCE = 120.0
"""A timeout in seconds that is not meant to expire."""
DRILLS = {}
"""The methods of `Drills` that are drills, by name."""


def _drill(method):
    DRILLS[method.__name__.replace("_", "-")] = method
    return method


class Drills:
    def __init__(self, scenario, members):
        self._scenario = scenario
        self._world = scenario.world
        self._faults = scenario.faults
        self._invariants = scenario.invariants
        self._members = members
        self._random = random.Random(f"drills {scenario.seed}")
        self._name = None

    async def play(self, name):
        """Play a drill with new runs of the members, and end those."""
        self._name = name
        self._scenario.timeline.note(f"DRILL {name}")
        self._random.shuffle(self._members)
        await DRILLS[name](self)
        for member in self._members:
            if member.runs and member.run.is_alive:
                await member.run.leave()

    # Membership

    @_drill
    async def brief_outages(self):
        """Outages of up to two seconds, and a lossy link, remove nobody."""
        _, victim, _ = await self._start([], [], [])
        for _ in range(3):
            await self._faults.apply("silence", victim.member, self._random.uniform(1.7, 2))
            await asyncio.sleep(self._random.uniform(6, 7))
        await self._faults.apply("lose", victim.member, 15)
        await self._settle()

    @_drill
    async def roaming(self):
        """A member that announces a long silence is kept by all through such gaps, and keeps them."""
        options, seconds = self._random.choice(((PATIENT_TIMEOUTS, 20), ({"expired": 26}, 20), ({}, 7)))
        interface = self._members[0].host.interface
        interface.is_wifi = not options
        robot, other = await self._start(
            [programs.go_online], [programs.subscribe("k/**")], options=[options, {}]
        )
        for _ in range(2):
            await self._faults.apply("silence", robot.member, self._random.uniform(4, seconds))
            await self._settle()
        observers = [run for run in self._scenario.runs.values() if run.is_alive]
        self._expect("those that have lost it", [run.name for run in observers if run.losses[robot.name]], [])
        self._expect("its losses of the other", robot.losses[other.name], 0)
        await robot.leave()
        interface.is_wifi = False

    @_drill
    async def long_stop(self):
        """A stopped process is kept for a minute."""
        _, victim = await self._start([], [])
        await self._faults.apply("stop", victim.member, self._random.uniform(38, 50))
        await asyncio.sleep(5)

    @_drill
    async def hearsay(self):
        """Two members that are cut off from each other stay peers while a third one hears both."""
        # Two wired members keep a LAN's times, which the answer of a distant witness could not meet.
        self._members.sort(key=lambda member: member.host is not self._scenario.layout.slow_host)
        first, second, _ = await self._start([], [], [])
        sides = [first.host], [second.host]
        with self._faults.disturbing(sides=sides, harm=Harm.MILD), self._world.cut(*sides):
            await asyncio.sleep(self._random.uniform(8, 25))
        await asyncio.sleep(5)

    @_drill
    async def shouts(self):
        """A shout reaches each member of its group once and in order, and nobody else."""
        sender, member, outsider = await self._start([], [], [])
        await member.do(member.node.join("x"))
        await outsider.do(outsider.node.join("x"))
        await outsider.do(outsider.node.leave("x"))
        await self._settle()
        for number in range(20):
            await sender.do(sender.node.shout("x", number.to_bytes(4)))
            if number == 10:
                await self._faults.apply("reset", member.member, 0)
            await asyncio.sleep(0.05)
        await self._settle()
        self._expect("the member's shouts", member.shouts[sender], list(range(20)))
        self._expect("the outsider's shouts", outsider.shouts[sender], [])

    # Topics

    @_drill
    async def last_words(self):
        """Last words arrive once after a death or a failure, and after a normal exit only with `always`."""
        readers = [programs.subscribe("k/**"), programs.subscribe("k/**", latest=True)]
        reader, *publishers = await self._start(readers, [programs.go_online], [programs.go_online])
        for run, ending in zip(publishers, ("leave", self._random.choice(("fail", "kill"))), strict=True):
            if ending == "kill":
                run.kill()
            else:
                await run.leave(fails=ending == "fail")
        await self._await_exits(publishers)
        for stream in reader.streams:
            for run in publishers:
                self._expect(
                    f"last words of {run.name} at {stream}", stream.last_words[run], int(run.has_last_words)
                )

    @_drill
    async def short_programs(self):
        """A program that publishes with `wait=True` and ends at once reaches every running subscriber."""
        await self._start([programs.subscribe("s/")], [programs.subscribe("")])
        sensor = Sensor(self._scenario, self._members[2])
        for _ in range(3):
            await sensor.report()
            await asyncio.sleep(self._random.choice((0, 5)))

    @_drill
    async def busy_subscriber(self):
        """A short program reaches a subscriber that computes, or that is stopped while a third member runs."""
        busy, _ = await self._start([programs.subscribe("s/")], [programs.subscribe("")])
        sensor = Sensor(self._scenario, self._members[2])
        kind = self._random.choice(("block", "block", "stop"))
        fault = asyncio.create_task(self._faults.apply(kind, busy.member, self._random.uniform(15, 45)))
        layout = self._scenario.layout
        # A new node can overlook a subscriber on a slow link "if another node on their link has just stopped".
        succession_time = 3 * (layout.is_slow and layout.is_local)
        await asyncio.sleep(self._random.uniform(2, 10) + succession_time)
        await sensor.report(wait=layout.is_slow or self._random.random() < 0.5)
        await fault
        await self._settle()
        # Members describe a silent one only by datagram, and with pinned keys only if they all pin the same ones.
        if layout.kind != "no udp" and not isinstance(self._scenario.security, PinnedKeys):
            sensor.check_all("although it was only busy")

    @_drill
    async def late_topics(self):
        """The first messages of a topic arrive, however soon their publisher ends."""
        inbox = [interest.read_inbox(self._members[0])]
        reader, *publishers = await self._start(inbox, [programs.publish_slowly], [])
        await asyncio.sleep(self._invariants.connecting_time)
        kept = interest.new_order(reader.member).replace("for-", "kept-")
        await publishers[0].do(publishers[0].publish(kept, 8, keep=True))
        values = await reader.do(reader.node.get(kept, timeout=_PATIENCE))
        self._expect("the new kept values", len(values), 1)
        endings = ["flush", "last words", "last words and leave"]
        endings += ["leave"] * (not self._scenario.layout.is_slow)  # It waits for less than a second.
        for run, ending in zip(publishers, self._random.sample(endings, 2), strict=True):
            self._scenario.timeline.note(f"{run.name} ends with {ending}")
            topic = None
            if ending.startswith("last words"):
                await run.do(interest.leave_will(run, reader.member))
            else:
                topic = await run.do(interest.give_order(run, reader.member, self._random.choice((1, 30))))
            if ending == "flush":
                await run.do(run.node.flush(timeout=_PATIENCE))
            if ending.endswith("leave"):
                await run.leave()
            else:
                run.kill()
            await self._await_exits([run])
            if topic is not None:
                interest.check_order(run, topic)
        interest.check_wills(self._scenario)

    @_drill
    async def strangers(self):
        """In a large mesh, members without a common topic have no connection, also after a subscription has closed."""
        inboxes = [[programs.go_online, interest.read_inbox(member)] for member in self._members]
        usual = self._scenario.small_meshes
        self._scenario.small_meshes = (0,)
        runs = await self._start(*inboxes)
        self._scenario.small_meshes = usual
        reading = runs[0].add(programs.subscribe("k/**"))
        await self._settle()
        reading.cancel()
        runs[0].streams[-1].closed_at = self._world.now
        await self._settle()
        interest.check_connections(self._scenario, runs)
        # On a slow path, members meet through their mailboxes, and those connections stay open.
        near = [run for run in runs if run.host is not self._scenario.layout.slow_host]
        for first, second in itertools.permutations(near, 2):
            is_apart = first.host.interface.link is not second.host.interface.link
            if is_apart and self._scenario.layout.kind == "no udp":
                continue
            addresses = [
                address
                for (_, (address, _)), connection in first.host.connections.items()
                if connection.is_established and not first.host.owns(address)
            ]
            count = sum(map(second.host.owns, addresses))
            self._expect(f"the connections of {first.name} to {second.name}", count, 0)

    @_drill
    async def upheaval(self):
        """After a few faults on a slow path, the members meet and call each other again."""
        if not self._scenario.layout.is_slow:
            return
        runs = await self._start([programs.subscribe("k/**")], [programs.publish_slowly], [])
        for _ in range(3):
            kind = self._random.choice(
                ("silence", "reset", "unplug", "move", "disturb_router", "stop", "cut")
            )
            await self._faults.apply(kind, self._random.choice(runs).member, self._random.uniform(1, 30))
        await self._settle()
        for caller, provider in itertools.permutations(runs, 2):
            self._expect(
                "the error", await caller.do(caller.requests.echo(provider.member, timeout=_PATIENCE)), None
            )

    @_drill
    async def latest(self):
        """A slow reader, or one behind a slow port, gets the newest message and a count of the others."""
        reader, publisher = await self._start([], [])
        topic = f"s/{publisher.member.name}/frames"
        count = self._random.randint(20, 40)
        subscription = await reader.enter(reader.node.subscribe, topic, latest=True)
        await self._settle()
        with self._faults.limiting(reader.host, self._random.choice((None, 1e5))):
            for _ in range(count):
                await publisher.do(publisher.publish(topic, 8000))
                await asyncio.sleep(0.01)
            await self._settle()
        message = await reader.do(anext(subscription))
        self._expect("the message", number_of(message), count - 1)
        self._expect("skipped and missed", (subscription.skipped, subscription.missed), (count - 1, 0))

    @_drill
    async def turns(self):
        """An alarm passes the frames that fill a link, also if a consumer subscribes to both."""
        if self._scenario.layout.is_slow:
            return
        random = self._random
        patterns = ["s/*/alarm", *random.choice((["s/*/frames"], ["s/"], ["s/*/frames", ""]))]
        reader, publisher = await self._start([programs.subscribe(pattern) for pattern in patterns], [])
        alarm, frames = (f"s/{publisher.member.name}/{name}" for name in ("alarm", "frames"))
        size = random.choice((20_000, 200_000, 900_000))
        waits = random.random() < 0.3
        bandwidth = 500_000
        # Until a publisher knows the patterns, only its history has the alarms, and the frames would displace them.
        await publisher.do(publisher.publish(f"other/{publisher.member.name}", 8))
        await self._settle()
        with self._faults.limiting(random.choice((reader, publisher)).host, bandwidth):
            filming = publisher.do(
                programs.publish_steadily(publisher, frames, size / bandwidth / 2, size, wait=waits)
            )
            for _ in range(20):
                await asyncio.sleep(0.2)
                await publisher.do(publisher.publish(alarm, 8))
            filming.cancel()
            await asyncio.sleep(2)
        await self._settle()
        alarms = reader.streams[0]
        self._expect("the alarms", alarms.received[publisher, alarm], 20)
        # The port's own queue holds 0.13 s, and TCP takes some round trips to repair what overflows it.
        # The first alarm also waits for its solicitation.
        limit = 0.75 + 2 * self._invariants.slack + self._scenario.layout.round_trip
        # "The first burst on a new connection can still delay the urgent topic": slow start overflows the port's queue.
        self._expect_at_most("the first alarms' delay", max(alarms.delays[:5], default=0), limit + 1)
        self._expect_at_most("the alarms' delay", max(alarms.delays[5:], default=0), limit)

    @_drill
    async def full_queue(self):
        """A full queue drops its oldest messages, but no current kept value and nothing with `wait=True`."""
        if self._scenario.layout.is_slow:
            return
        reader, publisher = await self._start([programs.subscribe("s/")], [])
        (stream,) = reader.streams
        plain, mixed, sure = (f"s/{publisher.member.name}/{name}" for name in ("left", "mixed", "sure"))
        for topic in (plain, mixed, sure):
            await publisher.do(publisher.publish(topic, 8))
        await self._settle()

        async def overfill():
            for number in range(400):
                await publisher.publish(plain, 500)
                await asyncio.sleep(0.001)  # Each message gets a batch of its own.
                if number == 150:  # By now, the kernel takes no more.
                    await publisher.publish(mixed, 8, keep=True)
                    await asyncio.sleep(0.001)
                    await publisher.publish(sure, 8, wait=True)
                    await asyncio.sleep(0.001)
            await publisher.publish(sure, 8)

        await asyncio.gather(self._faults.apply("silence", reader.member, 1), publisher.do(overfill()))
        await self._settle()
        self._invariants.check_kept(stream, publisher, mixed, 1)
        self._expect("the last message", stream.last[publisher, plain], 400)
        self._expect(
            "received and missed", stream.received[publisher, plain] + stream.subscription.missed, 401
        )

    @_drill
    async def max_age(self):
        """After an outage, a subscription with `max_age` gets only fresh messages, and counts the others."""
        reader, publisher = await self._start([], [])
        topic = f"s/{publisher.member.name}/drive"
        max_age = self._random.choice((0.3, 1)) + self._invariants.slack
        subscription = await reader.enter(reader.node.subscribe, topic, max_age=max_age)
        stream = Stream(reader, subscription, max_age=max_age)
        reader.do(programs.read(reader, stream, subscription))
        await self._settle()
        publishing = publisher.do(programs.publish_steadily(publisher, topic, 0.4))
        await asyncio.sleep(2)
        await self._faults.apply(
            self._random.choice(("silence", "stop")), reader.member, self._random.uniform(2, 15)
        )
        await self._settle()
        publishing.cancel()
        await asyncio.sleep(max_age)
        count = len(publisher.published[topic])
        self._expect_at_most(
            "the greatest age", max(stream.delays, default=0), max_age + self._scenario.layout.round_trip
        )
        self._expect("the last message", stream.last.get((publisher, topic)), count - 1)
        self._expect("received and expired", stream.received[publisher, topic] + subscription.expired, count)

    @_drill
    async def current_value(self):
        """A kept value that an outage has held up does not replace the newer one of another publisher."""
        readers = [programs.subscribe("k/**"), programs.subscribe("k/**", latest=True)]
        reader, older, newer = await self._start(readers, [], [])
        pause = 0.1 + 2 * self._invariants.clock_error
        seconds = 2 * pause + self._random.choice((1, 8))
        for run in (older, newer):
            await run.do(run.publish(SHARED_TOPIC, 8, keep=True))
        await self._settle()
        outage = asyncio.create_task(self._faults.apply("silence", older.member, seconds))
        for run in (older, newer):
            await asyncio.sleep(pause)
            await run.do(run.publish(SHARED_TOPIC, 8, keep=True))
        await outage
        await self._settle()
        reader.add(programs.subscribe("k/"))
        await self._settle()
        for stream in reader.streams:
            self._invariants.check_current(stream, [older, newer])

    @_drill
    async def flush(self):
        """`flush` returns only when a subscriber that was stopped or cut off has the messages."""
        reader, publisher = await self._start([programs.subscribe("s/")], [programs.go_online])
        topic = f"s/{publisher.member.name}/flushed"
        count = self._random.randint(1, 20)
        kind = self._random.choice(("stop", "silence"))
        fault = asyncio.create_task(self._faults.apply(kind, reader.member, self._random.uniform(1, 2)))
        await asyncio.sleep(0.1)
        for _ in range(count):
            await publisher.do(publisher.publish(topic, 100, wait=self._random.random() < 0.5))
        await publisher.do(publisher.node.flush(timeout=_PATIENCE))
        await asyncio.sleep(0.01)  # The program reads what its subscription has received.
        self._expect("the flushed messages", reader.streams[0].received[publisher, topic], count)
        await fault

    @_drill
    async def subscription_start(self):
        """A subscription starts when it opens, and dates messages by its own clock."""
        reader, publisher = await self._start([], [])
        topic = f"s/{publisher.member.name}/ticks"
        publisher.add(partial(programs.publish_steadily, topic=topic, interval=0.1))
        await asyncio.sleep(3)

        async def read_first():
            async with reader.node.subscribe(topic) as subscription:
                opened_at = self._world.now
                message = await anext(subscription)
            sent_at, _ = publisher.published[topic][number_of(message)]
            return sent_at - opened_at, (time.time() - message.sent) - (self._world.now - sent_at)

        # "If their clocks differ, the start can be early or late by as long as connecting took."
        is_same_clock = reader.host.clock_offset == publisher.host.clock_offset
        tolerance = 0.15 if is_same_clock else self._invariants.connecting_time
        # Connecting through a slow relay takes so long that the ticks would overflow a tight queue.
        usual_queue = mock.patch.object(cursor, "MAX_QUEUED_BATCHES", MAX_QUEUED_BATCHES)
        for _ in range(2):
            with usual_queue:
                lateness, clock_error = await reader.do(read_first())
            self._expect_at_most("the error of the start", abs(lateness), tolerance)
            self._expect_at_most("the error of `sent`", abs(clock_error), self._invariants.slack)
            await asyncio.sleep(2)

    @_drill
    async def traffic(self):
        """A traffic watch shows what was published, without being a subscriber."""
        watcher, publisher, _ = await self._start([], [], [programs.subscribe("s/")])
        watch = await watcher.enter(watcher.node.traffic, "s/")
        topic = f"s/{publisher.member.name}/left"
        count = self._random.randint(1, 50)
        for _ in range(count):
            await publisher.do(publisher.publish(topic, 96))
        await self._settle()
        rows = [
            (row.topic, row.messages, row.size, row.subscribers) for row in watcher.process.call(watch.topics)
        ]
        self._expect("the traffic", rows, [(topic, count, 100 * count, 1)])

    @_drill
    async def sealed_group(self):
        """Members of a sealed group read its datagrams once and in order, until they leave it."""
        if self._scenario.mode == "open" or self._scenario.layout.kind != "link":
            return
        sender, *listeners = await self._start([], [], [])
        endpoint = "udp://239.192.1.1:5555"
        heard = {run: [] for run in listeners}

        async def listen(run, has_left):
            async with run.node.sealed_group("weather") as group:
                dish = await run.enter(covey.Dish, security=group.keys)
                dish.join("today")
                await dish.bind(endpoint)
                run.add(lambda _: collect(dish, heard[run]))
                await has_left.wait()

        async def collect(dish, numbers):
            async for message in dish:
                numbers.append(int(message.decode()))

        async def send(_):
            async with (
                sender.node.sealed_group("weather") as group,
                covey.Radio(security=group.keys) as radio,
            ):
                await radio.connect(endpoint)
                for number in range(6):
                    await (self._settle() if number % 3 == 0 else asyncio.sleep(0.1))
                    await radio.send(b"%d" % number, group="today")
                    if number == 2:
                        await asyncio.sleep(self._invariants.slack)
                        leaves.set()
                await asyncio.sleep(self._invariants.slack)

        leaves = asyncio.Event()
        listeners[0].add(partial(listen, has_left=asyncio.Event()))
        listeners[1].add(partial(listen, has_left=leaves))
        await sender.add(send)
        self._expect("the member's datagrams", heard[listeners[0]], list(range(6)))
        self._expect("those of the one that left", heard[listeners[1]], list(range(3)))

    # Services

    @_drill
    async def sharing(self):
        """`call_all` reaches every provider, and calls are shared evenly and wait for `limit`."""
        caller, *workers = await self._start([], [programs.work], [programs.work])
        # This also connects to both workers. A call would not wait for the slower connection.
        self._expect("the answers to `call_all`", await caller.do(caller.requests.call_all()), 2)
        served = Counter()
        for _ in range(6):
            await caller.do(caller.requests.call_worker(0, timeout=_PATIENCE))
            served.update(caller.requests.last.workers)
        self._expect("the calls of each worker", [served[run] for run in workers], [3, 3])
        await asyncio.gather(
            *(caller.do(caller.requests.call_worker(0.5, timeout=_PATIENCE)) for _ in range(12))
        )

    @_drill
    async def cancellation(self):
        """A handler is cancelled when its caller is cancelled, times out or leaves."""
        caller, _ = await self._start([], [programs.work])
        seconds = 2 + 2 * self._invariants.connecting_time
        for ending in ("cancel", "time out", "leave"):
            task = await self._begin_call(
                caller, seconds, timeout=seconds / 2 if ending == "time out" else None
            )
            request = caller.requests.last
            if ending == "cancel":
                task.cancel()
            elif ending == "leave":
                await caller.leave()
            await asyncio.sleep(seconds + 0.1)
            self._expect(f"a cancelled handler after '{ending}'", request.was_cut_off, True)

    @_drill
    async def lost_provider(self):
        """A call fails as soon as its provider exits, and does not run again at another one."""
        caller, *_ = await self._start([], [programs.work], [programs.work])
        task = await self._begin_call(caller, 200, timeout=150)
        [worker] = caller.requests.last.workers
        if self._random.random() < 0.5:
            worker.kill()
        else:
            await worker.leave()
        self._expect("the error", type(await task), covey.ProviderGone)
        await self._await_exits([worker])

    @_drill
    async def draining(self):
        """A provider that leaves finishes its running calls, and the others move on."""
        caller, worker, _ = await self._start([], [programs.work], [programs.work])
        calls = []
        for number in range(10):
            seconds = self._random.uniform(0.5, DRAIN_TIME - 1)
            calls.append(caller.do(self._call(caller, seconds, timeout=_PATIENCE)))
            await asyncio.sleep(self._random.uniform(0, 0.5))
            if number == 5:
                leaving = asyncio.create_task(worker.leave())
        self._expect("the errors", [error for error in await asyncio.gather(*calls) if error], [])
        await leaving

    @_drill
    async def busy_worker(self):
        """A worker that computes for longer than a silent peer is kept does not lose its call."""
        caller, worker = await self._start([], [programs.work])
        task = await self._begin_call(caller, 1, timeout=None)
        await self._faults.apply("block", worker.member, self._random.uniform(70, 100))
        self._expect("the error", await task, None)
        await self._settle()

    @_drill
    async def late_call(self):
        """A provider that was stopped or cut off does not start the calls that have timed out meanwhile."""
        caller, worker = await self._start([], [programs.work])
        if self._random.random() < 0.7:
            await caller.do(caller.requests.call_worker(0, timeout=_PATIENCE))
        kind = self._random.choice(("stop", "block", "silence", "suspend"))
        seconds = self._random.uniform(3, 12)
        fault = asyncio.create_task(self._faults.apply(kind, worker.member, seconds))
        await asyncio.sleep(0.01)
        await asyncio.gather(*(caller.do(self._call(caller, 0, timeout=timeout)) for timeout in (0.3, 1, 20)))
        await fault
        await self._settle()

    @_drill
    async def slow_reader(self):
        """A reader that pauses holds a stream back, and then gets all of it."""
        if self._scenario.layout.is_slow:
            return
        caller, _ = await self._start([], [programs.work])
        error = await caller.do(caller.requests.stream(14, 0, timeout=_PATIENCE, size=500_000, pause=8))
        self._expect("the error", error, None)

    @_drill
    async def large_answer(self):
        """A small call passes a large item that fills the link."""
        if self._scenario.layout.is_slow:
            return
        caller, worker = await self._start([], [programs.work])
        with self._faults.limiting(caller.host, 250_000):
            large = caller.do(caller.requests.stream(1, 0, timeout=_PATIENCE, size=1_500_000))
            await asyncio.sleep(2)
            began_at = self._world.now
            await caller.do(caller.requests.echo(worker.member, timeout=_PATIENCE))
            self._expect_at_most("the small call", self._world.now - began_at, 1 + self._invariants.slack)
            self._expect("the error", await large, None)

    @_drill
    async def reconnection(self):
        """Replacing a connection ends no peer and no call, however much of an answer or a stream is in flight."""
        layout = self._scenario.layout
        if layout.is_slow:
            return
        runs = caller, worker = await self._start([], [programs.work])
        kind = self._random.choice(("reset", "move")) if layout.is_local else "reset"
        for count, size in ((1, 3_000_000), (30, 100_000)):
            received = 0
            is_halfway = asyncio.Event()

            def watch(packet, to, is_halfway=is_halfway):
                nonlocal received
                received += len(packet.data) * (to is caller.host)
                if received > 1_500_000:
                    is_halfway.set()

            with self._world.drop(watch):
                reading = caller.do(caller.requests.stream(count, 0, timeout=_PATIENCE, size=size))
                await is_halfway.wait()
            await self._faults.apply(kind, self._random.choice(runs).member, 0)
            self._expect("the error", await reading, None)
            await self._settle()
        self._expect("the exits", caller.losses[worker.name] + worker.losses[caller.name], 0)

    # Steps

    async def _start(self, *chosen, options=({}, {}, {})):
        """Start a member for each list of programs, and return their runs once the mesh has settled."""
        for member, its_programs, its_options in zip(self._members, chosen, options, strict=False):
            member.programs = [programs.watch, programs.echo, *its_programs]
            member.start(**its_options)
            await asyncio.sleep(self._random.expovariate(5))
        await self._settle()
        if self._scenario.layout.is_slow:  # Subscribers connect only once they have met.
            await asyncio.sleep(self._invariants.connecting_time)
        return [member.run for member in self._members[: len(chosen)]]

    async def _settle(self):
        await asyncio.sleep(self._invariants.meeting_time + 0.1)

    def _call(self, caller, seconds, *, timeout):
        """Return a call or a stream that takes this long. Both must behave alike, unless an item restarts a timeout."""
        if self._random.random() < 0.5:
            return caller.requests.call_worker(seconds, timeout=timeout)
        count = 1 if timeout and timeout < seconds else 10
        return caller.requests.stream(count, seconds / count, timeout=timeout)

    async def _begin_call(self, caller, seconds, *, timeout):
        """Return the task of a call once its handler runs."""
        has_started = self._scenario.next_signal("job")
        task = caller.do(self._call(caller, seconds, timeout=timeout))
        await asyncio.wait([has_started, task], return_when=asyncio.FIRST_COMPLETED)
        return task

    async def _await_exits(self, runs):
        for run in runs:
            await self._invariants.check_removal(run)
        await asyncio.sleep(3)  # Last words may wait 2 s.

    def _expect(self, what, found, expected):
        if found != expected:
            self._scenario.timeline.violation(self._name, f"{what}: {found!r}, not {expected!r}")

    def _expect_at_most(self, what, found, limit):
        if found > limit:
            self._scenario.timeline.violation(self._name, f"{what}: {found:.3g}, not at most {limit:.3g}")
