"""What members do with their nodes. Each program takes a `Run`, and reports what it sees to the invariants."""

import asyncio
import itertools
import shutil
from collections import Counter
from contextlib import contextmanager, suppress
from math import inf

import covey

from .layouts import NAMES
from .streams import PROPERTIES, SHARED_TOPIC, Stream, payload

_PATTERNS = ("s/", "k/**", "s/*/mixed", "s/*/left", "")
READING_PAUSE = 0.5
"""Seconds for which a slow reader sleeps between batches."""


async def watch(run):
    """Read the node's events. Every member does this."""
    scenario = run.scenario
    async for event in run.node.events():
        if isinstance(event, covey.Entered):
            scenario.invariants.check_entry(run, event)
            scenario.signal("entered", run)
        elif isinstance(event, covey.Exited):
            scenario.invariants.check_exit(run, event)
            scenario.signal("exited", run)
        elif isinstance(event, covey.Evasive):
            scenario.timeline.note(f"{run.name}: {event.peer.name} is evasive")
            scenario.signal("evasive", run)
        elif isinstance(event, covey.Whisper):
            scenario.invariants.check_whisper(run, event)
        elif isinstance(event, covey.Shout):
            scenario.invariants.check_shout(run, event)


async def echo(run):
    """Answer calls, and offer a port. Every member does this."""
    name = run.member.name

    def answer(call):
        with run.scenario.runs[call.peer.name].requests.handling(run, call):
            return call.value

    run.services.add(f"echo/{name}")
    async with run.node.serve(f"echo/{name}", answer), run.node.offer(name, 80, check="none"):
        await run.node.forever()


# Topics


async def go_online(run):
    topic = f"k/{run.member.name}/online"
    run.unnumbered_topics.add(topic)
    await run.node.last_words(topic, "offline", always=run.always_has_last_words)
    await run.node.publish(topic, "online", keep=True)


async def publish(run):
    name = run.member.name
    random = run.random
    node = run.node
    rates = (0.3, 8), (0.5, 8), (0.5, 500), (0.3, 20_000), (1, 100_000)
    interval, size = random.choice(rates[:3] if run.scenario.layout.is_thin else rates)
    await go_online(run)
    while True:
        match random.choice(("left", "left", "right", "mixed", "mixed", "state", "three", "many", "private")):
            case "mixed":
                await run.publish(f"s/{name}/mixed", size, keep=random.random() < 0.3)
            case "state":
                await run.publish(f"k/{name}/state", size, keep=True)
            case "three":
                await run.publish(f"k/{name}/three", 8, keep=3, properties=PROPERTIES)
            case "many":
                topic = f"s/{name}/right"
                log = run.published[topic]
                count = random.randint(2, 8)
                values = [payload(len(log) + n, 8) for n in range(count)]
                log += [(run.scenario.now, 8)] * count
                await node.publish_many(topic, values)
            case "private":
                await run.publish(f"private/{name}", 8)
            case kind:
                await run.publish(f"s/{name}/{kind}", size)
        await run.pause(interval)


async def publish_reliably(run):
    topic = f"s/{run.member.name}/sure"
    while True:
        for _ in range(run.random.randint(1, 5)):
            await run.publish(topic, 100, wait=True)
        await run.pause(2)


async def publish_bursts(run):
    """Publish more than tight buffers hold, or fast enough for multicast, whenever a fault asks for it."""
    random = run.random
    name = run.member.name
    while True:
        await run.wants_burst.wait()
        size, interval = random.choice(
            ((8, 0), (1000, 0), (3000, 0), (3000, 0.002), (3000, 0.01), (1000, 0.01))
        )
        waits = random.random() < 0.3
        for number in range(60 if run.scenario.sends_little else random.choice((150, 300))):
            topic = f"s/{name}/burst{number % 2}"
            await run.publish(topic, size, wait=waits and number % 7 == 0)
            if interval:
                await asyncio.sleep(interval)
        run.wants_burst.clear()


async def publish_slowly(run):
    """Publish just enough to reveal the gaps that a flood has left."""
    await go_online(run)
    while True:
        await run.publish(f"k/{run.member.name}/state", 8, keep=True)
        for number in range(2):
            await run.publish(f"s/{run.member.name}/flood{number}", 8)
        await asyncio.sleep(4)


async def publish_steadily(run, topic, interval, size=8, **options):
    while True:
        await run.publish(topic, size, **options)
        await asyncio.sleep(interval)


async def publish_last_burst(run):
    """Publish right before leaving, sometimes more than tight queues hold."""
    run.waits_at_end = run.random.random() < 0.5
    await run.node.wait_for_listeners(timeout=run.scenario.invariants.listening_time(run))
    for _ in range(run.random.choice((1, 20) if run.scenario.sends_little else (1, 20, 200))):
        await run.publish(f"s/{run.member.name}/last", 1000, wait=run.waits_at_end)


FLOOD_BYTES = 1_000_000


async def flood(run):
    """Publish 200 kB per second for five seconds, which is more than tight buffers hold."""
    for number in range(FLOOD_BYTES // 4000):
        await run.publish(f"s/{run.member.name}/flood{number % 2}", 4000)
        if number % 5 == 4:
            await asyncio.sleep(0.1)


async def trickle(run):
    for number in range(20):
        await run.publish(f"s/{run.member.name}/flood{number % 2}", 8)
        await asyncio.sleep(0.1)


async def read(run, stream, subscription, delay=0.0):
    while True:
        messages = await subscription.next_many() if delay else [await anext(subscription)]
        for message in messages:
            stream.check(message)
        if delay:
            await asyncio.sleep(delay)


async def keep_and_forget(run):
    topic = f"s/{run.member.name}/note"
    run.unnumbered_topics.add(topic)
    for number in itertools.count():
        if run.scenario.is_healed:
            return
        run.note = run.random.choice((number, None))
        await (run.node.forget(topic) if run.note is None else run.node.keep(topic, number))
        await run.pause(8)


async def configure(run):
    """Keep a value on the topic that other members keep too."""
    while not run.scenario.is_healed:
        await run.publish(SHARED_TOPIC, 8, keep=True)
        await run.pause(8)


async def subscribe_fresh(run):
    max_age = run.random.choice((0.2, 1, 5))
    pattern = run.random.choice(("k/**", "s/*/left", "s/*/mixed"))
    latest = run.random.random() < 0.2
    async with run.node.subscribe(pattern, latest=latest, max_age=max_age) as subscription:
        await read(run, Stream(run, subscription, max_age=max_age), subscription, run.random.choice((0, 2)))


def subscribe(pattern, *, latest=False, delay=0.0, is_late=False):
    async def program(run):
        if is_late:
            await asyncio.sleep(run.random.uniform(0, 15))
            await call_publisher(run)  # The HELLO of this connection says that nothing is subscribed.
        async with run.node.subscribe(pattern, latest=latest) as subscription:
            stream = Stream(run, subscription, is_slow=delay > 0)
            run.streams.append(stream)
            await read(run, stream, subscription, delay)

    program.__name__ = f"subscribe({pattern!r}{', latest' * latest})"
    return program


async def subscribe_briefly(run):
    while True:
        async with run.node.subscribe(run.random.choice(_PATTERNS)) as subscription:
            stream = Stream(run, subscription)
            run.scenario.signal("subscribed", run)
            with suppress(TimeoutError):
                async with asyncio.timeout(run.random.uniform(0.1, 10)):
                    await read(run, stream, subscription)
        stream.closed_at = run.scenario.now
        run.scenario.signal("unsubscribed", run)
        if run.random.random() < 0.5:
            await run.pause(4)
        else:  # This aims the request at a fault, as other faults are aimed at requests.
            await asyncio.wait([run.scenario.next_signal("reset")], timeout=10)
        if run.scenario.is_healed or run.random.random() < 0.25:
            return


async def keep(run):
    path = run.scenario.folder / f"{run.name}.db"
    # A killed run still has its file locked, because all runs share one real process.
    for earlier in run.member.runs[-2:-1]:
        for file in run.scenario.folder.glob(f"{earlier.name}.db*"):
            shutil.copy(file, path.with_suffix(file.suffix))
    async with run.node.keeper("k/**", path):
        run.is_keeper = True
        await run.node.forever()


# Calls, jobs, whispers and groups


async def call(run):
    for number in itertools.count():
        await run.pause(2)
        member = run.random.choice(run.scenario.members)
        if member is not run.member:
            run.pending["call"] = f"call {number} to {member.name}"
            await run.requests.echo(member, timeout=5)
            del run.pending["call"]
        if run.scenario.is_healed:
            return


async def call_publisher(run):
    await run.requests.echo(run.scenario.publishers[0], timeout=1)


async def work(run):
    """Offer a service that takes some time, and one that streams."""
    limit = run.random.choice((1, 4))
    running = Counter()

    @contextmanager
    def handling(call):
        running[call.service] += 1
        if running[call.service] > limit:
            run.scenario.timeline.violation("handlers", f"{run.name} runs more than {limit} calls at once")
        requests = run.scenario.runs[call.peer.name].requests
        try:
            with requests.handling(run, call) as request:
                run.scenario.signal("job", run)
                yield requests, request
        finally:
            running[call.service] -= 1

    async def answer(call):
        with handling(call) as (_, request):
            await asyncio.sleep(request.seconds)
        return call.value

    async def yield_items(call):
        with handling(call) as (requests, request):
            for number in range(request.item_count):
                await asyncio.sleep(request.seconds / request.item_count)
                requests.note_item(request)
                yield payload(number, request.item_size)

    run.services.update(("work", "items"))
    # Each has a task of its own, so that both begin to drain when the run leaves.
    await run.enter(run.node.serve, "work", answer, limit=limit)
    await run.enter(run.node.serve, "items", yield_items, limit=limit)


async def call_workers(run):
    """Make calls and read streams that last long enough to meet faults, and give up on some."""
    random = run.random
    while not run.scenario.is_healed:
        run.pending["work"] = "call to a worker"
        seconds = random.choice((0.5, 3, 8))
        timeout = random.choice((2, 12))
        with suppress(TimeoutError):
            async with asyncio.timeout(random.choice((None, None, 1))):
                if random.random() < 0.5:
                    await run.requests.call_worker(seconds, timeout=timeout)
                else:
                    size = random.choice((8, 8, 50_000))
                    wanted = random.choice((inf, inf, 3))
                    await run.requests.stream(8, seconds / 8, timeout=timeout, size=size, wanted=wanted)
        del run.pending["work"]
        await run.pause(1)


async def give_jobs(run):
    while not run.scenario.is_healed:
        count = run.random.randint(1, 12)
        options = {"retry": run.random.random() < 0.6, "timeout": run.random.choice((None, 5))}
        run.pending["map"] = f"map of {count} jobs with {options}"
        await run.requests.map(count, **options)
        del run.pending["map"]
        await run.pause(5)


async def whisper(run):
    numbers = Counter()
    while True:
        await run.pause(1)
        if peers := run.node.peers():
            peer = run.random.choice(peers)
            run.whispered_at[peer.name, numbers[peer.name]] = run.scenario.now
            with suppress(covey.NoRoute):
                await run.node.whisper(peer, numbers[peer.name].to_bytes(4))
                numbers[peer.name] += 1


async def shout(run):
    for number in itertools.count():
        await run.pause(2)
        await run.node.shout(run.random.choice("xyz"), number.to_bytes(4))


async def change_groups(run):
    while not run.scenario.is_healed:
        group = run.random.choice("xyz")
        await (run.node.leave if group in run.node.groups else run.node.join)(group)
        await run.pause(4)


def choose_brief_programs(random, count):
    """Return programs that cost little, but make some of the members connect."""
    optional = call, whisper, change_groups
    return [[watch, echo, *(one for one in optional if random.random() < 0.25)] for _ in range(count)]


def _patterns_for(name):
    """Return patterns that match only the topics of one member."""
    return f"s/{name}/", f"k/{name}/**", f"s/{name}/mixed", f"s/{name}/l*"


def choose_programs(random, count, *, are_disjoint=False):
    """Return the programs of each of `count` members. The first two always publish and subscribe.

    With `are_disjoint`, most subscribers follow only one member, which may never publish.
    """
    chosen = [[watch, echo] for _ in range(count)]
    for index, programs in enumerate(chosen):
        if index == 0 or random.random() < 0.2:
            programs += [publish, publish_bursts] + [publish_reliably] * (random.random() < 0.5)
            programs += [keep_and_forget] * (random.random() < 0.4)
        if index == 1 or random.random() < 0.5:
            is_late = random.random() < 0.3
            patterns = _PATTERNS
            if are_disjoint and random.random() < 0.8:
                patterns = _patterns_for("a" if index == 1 else random.choice(NAMES[:count]))
            for pattern in random.sample(patterns, random.choice((1, 1, 2, 3))):
                latest = random.random() < 0.15
                delay = random.choice((0, 0, READING_PAUSE))
                programs.append(subscribe(pattern, latest=latest, delay=delay, is_late=is_late))
        optional = subscribe_briefly, call, whisper, shout, change_groups
        programs += [program for program in optional if random.random() < 0.3]
        programs += [subscribe_fresh] * (random.random() < 0.2)
    if random.random() < 0.3:
        for programs in random.sample(chosen, min(count, 3)):
            programs.append(configure)
    if random.random() < 0.3:
        random.choice(chosen).append(keep)
    if random.random() < 0.3:
        boss, *workers = random.sample(chosen, min(count, 3))
        boss += random.choice(([give_jobs], [give_jobs, call_workers], [call_workers]))
        for programs in workers:
            programs.append(work)
    return chosen
