"""`covey.testing.Network.cut` is faithful: the same programs see the same under it as over a real cable."""

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, AsyncExitStack, contextmanager
from functools import partial
from typing import Any

import pytest

from covey.testing import network
from tests.conftest import LanFactory
from tests.lan.host import Host, environment
from tests.lan.program import Program

pytestmark = [pytest.mark.lan, pytest.mark.slow]

SENSOR = """
import asyncio, itertools, json, time, covey

async def count(call):
    for number in itertools.count():
        yield number
        await asyncio.sleep(0.1)

async def measure(node):
    for number in itertools.count():
        await node.publish("frame", [number, time.time(), "x" * 2000])
        await node.shout("operators", b"alive")
        await asyncio.sleep(0.05)

async def watch(events, seen):
    async for event in events:
        seen.append(f"{type(event).__name__} {getattr(event, 'reason', '')}".strip())

async def main():
    seen = []
    async with covey.Node("sensor") as node, node.serve("count", count), node.serve("ping", lambda call: "pong"):
        await node.last_words("status", "offline")
        await node.publish("status", "online", keep=True)
        tasks = asyncio.create_task(watch(node.events(), seen)), asyncio.create_task(measure(node))
        await asyncio.to_thread(input)
        while "Exited expired" not in seen:
            await asyncio.sleep(0.05)
        print("{}", flush=True)
        await asyncio.to_thread(input)
        before = node.statistics()
        print(json.dumps({
            "sensor's events": [event for event in seen if event.startswith(("Entered", "Exited"))],
            "has undelivered shouts": before.undelivered > 0,
            "dropped in the outage": before.publish_dropped,
        }), flush=True)
        await asyncio.to_thread(input)
        for task in tasks:
            task.cancel()
        await node.publish("frame", [-1, time.time(), ""])
    print(json.dumps({"has dropped when it left": node.statistics().publish_dropped > 0}), flush=True)

asyncio.run(main())
"""

CONTROLLER = """
import json, threading, time, covey.blocking as covey

def outcome(work):
    try:
        return work()
    except Exception as error:
        return type(error).__name__

def report(**facts):
    print(json.dumps(facts), flush=True)
    input()

def collect(subscription):
    def run():
        for frame in subscription:
            items.append((frame.value[0], frame.value[1], time.time()))
    items = []
    threading.Thread(target=outcome, args=(run,), daemon=True).start()
    return items

def until(condition):
    while not condition():
        time.sleep(0.05)

def next_exit():
    kinds = []
    for event in events:
        if isinstance(event, covey.Entered | covey.Evasive | covey.Exited):
            kinds.append(type(event).__name__)
        if isinstance(event, covey.Exited):
            return [kinds[0], kinds[-2], event.reason, event.failed]

def next_status():
    return status.next(timeout=30).value

with (
    covey.Node("controller") as node,
    node.subscribe("frame") as all_frames,
    node.subscribe("frame", max_age=1) as fresh_frames,
    node.subscribe("status") as status,
):
    events = node.events()
    node.join("operators")
    frames, fresh = collect(all_frames), collect(fresh_frames)
    first_status = next_status()
    until(lambda: len(frames) > 20 and fresh)
    with node.stream("count", timeout=None) as numbers:
        next(iter(numbers))
        report(first_status=first_status, call_before=node.call("ping"))
        cut_at = time.time()
        stream = outcome(lambda: list(numbers))
    report(
        stream=stream,
        first_exit=next_exit(),
        last_words=next_status(),
        call_during=outcome(lambda: node.call("ping", timeout=1)),
        peers_during=len(node.peers()),
        frames_during=sum(sent > cut_at for _, sent, _ in frames),
    )
    healed_at = time.time()
    status_after = next_status()
    until(lambda: frames[-1][1] > healed_at and fresh[-1][1] > healed_at)
    received = [number for number, _, _ in frames]
    report(
        status_after=status_after,
        call_after=node.call("ping"),
        is_backlog_complete=received == list(range(received[0], received[-1] + 1)),
        is_backlog_old=max(arrived - sent for _, sent, arrived in frames) > 3,
        has_max_age_skipped=len(fresh) < fresh[-1][0] - fresh[0][0],
        missed=all_frames.missed,
    )
    report(second_exit=next_exit(), second_last_words=next_status())
"""

EXPECTED = {
    "first_status": "online",
    "call_before": "pong",
    "stream": "ProviderGone",
    "first_exit": ["Entered", "Evasive", "expired", False],
    "last_words": "offline",
    "call_during": "NoService",
    "peers_during": 0,
    "frames_during": 0,
    "status_after": "online",
    "call_after": "pong",
    "is_backlog_complete": True,
    "is_backlog_old": True,
    "has_max_age_skipped": True,
    "missed": 0,
    "sensor's events": ["Entered", "Exited expired", "Entered"],
    "has undelivered shouts": True,
    "dropped in the outage": 0,
    "has dropped when it left": True,
    "second_exit": ["Entered", "Evasive", "expired", False],
    "second_last_words": "offline",
}


async def play(
    sensor: Program, controller: Program, cut: Callable[[], AbstractContextManager[None]]
) -> dict[str, Any]:
    """Play an outage, and then let the sensor leave during a second one. Return all that the programs report."""
    facts = await controller.read_json()

    async def step(*programs: Program) -> None:
        for program in programs:
            await program.write("\n")
        for program in programs:
            facts.update(await program.read_json())

    with cut():
        await step(controller, sensor)
    await step(controller)
    await step(sensor)
    with cut():
        await step(controller, sensor)
    return facts


@contextmanager
def unplugged(host: Host) -> Iterator[None]:
    host.cut()
    yield
    host.heal()


async def test_programs_see_the_same_under_a_cut_as_over_a_real_cable(lan: LanFactory) -> None:
    commands = [[sys.executable, "-c", program] for program in (SENSOR, CONTROLLER)]
    hosts = lan(hosts=2).hosts
    on_hosts = [await host.start(command) for host, command in zip(hosts, commands, strict=True)]
    async with AsyncExitStack() as stack:
        own = stack.enter_context(network())
        children = [await Program.start_python(command, environment()) for command in commands]
        for child in children:
            stack.push_async_callback(child.close)
        real, imitated = await asyncio.gather(
            play(*on_hosts, partial(unplugged, hosts[0])), play(*children, partial(own.cut, "sensor"))
        )
    assert imitated == real
    assert real == EXPECTED
