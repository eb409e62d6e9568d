"""Nothing in a long-running node grows with the number of nodes that have left.

The test walks all objects that each node can reach, so it finds a new table without being told of it. If it names one,
release the entry when its node exits, or use a `NodeTable`.
"""

import asyncio
import gc
import sqlite3
from collections import Counter, deque
from itertools import pairwise
from types import BuiltinFunctionType, FunctionType, ModuleType

import pytest

import covey
from covey.tools.web.status import Status
from covey.tools.web.updates import PageUpdates
from covey.util.bounded import MAX_NODES, MAX_SENDERS, BoundedTable, NodeTable
from tests.simulation import simulated
from tests.simulation.meshes import SEED
from tests.simulation.mqtt.site import Device, start_broker

REMEMBERED = 8
"""The scaled limit of the tables that remember departed nodes."""
JOBS = 15
"""The jobs of one round. A third say goodbye, a third are killed, and the rest fall silent."""
ROUNDS = 4
"""A leak grows in each of them. A table that has levelled off still varies with the order of the last jobs."""
SLACK = 3
"""The growth of a table in a round that proves nothing. It is less than the number of jobs that end in one way."""
OTHER_LIMITS = {
    "discovery.relay.sequences._WINDOW_SIZE": 16,
    "mesh.peers.lost_nodes._MEMORY": 10,
    "mesh.streams._MAX_EARLY_CHANGE_BYTES": 10_000,
    "mesh.topics.storage.heads._MAX_DISPLACED": REMEMBERED,
    "mesh.topics.storage.store._MAX_CACHED_SERIES": 2,
    "mesh.topics.storage.store._MAX_DEPARTED": 1,
    "mesh.topics.state.withdrawals._MAX_BYTES": 500,
    "mqtt.exchange.retention.reversals.MAX_DEATHS": REMEMBERED,
    "tools.web.lost_nodes.TTL": 100,
    "tools.web.status._MAX_EVENTS": REMEMBERED,
    "tools.web.updates._MAX_TOPICS": REMEMBERED,
}
"""The limits in bytes or seconds, and those that are sized for topics or messages, scaled down too."""
CONTAINERS = dict, list, set, frozenset, deque, bytearray


@pytest.fixture
def scaled_limits(monkeypatch):
    """Scale down the limits that fit a mesh, and those of replay guards. One that only stops a flood stays as it is."""
    bounded, node_table = BoundedTable.__init__, NodeTable.__init__

    def scale(limit):
        return min(limit, REMEMBERED) if limit <= 3 * MAX_NODES or limit == MAX_SENDERS else limit

    def init_node_table(self, *arguments, **options):
        node_table(self, *arguments, **options)
        self._remembered = scale(self._remembered)

    monkeypatch.setattr(BoundedTable, "__init__", lambda self, limit: bounded(self, scale(limit)))
    monkeypatch.setattr(NodeTable, "__init__", init_node_table)
    for name, limit in OTHER_LIMITS.items():
        monkeypatch.setattr(f"covey.{name}", limit)


def parts_of(value, owner):
    """Yield the objects that a value refers to, each with the attribute of covey's that it counts for."""
    kind = type(value)
    if isinstance(value, FunctionType):  # Its globals would lead to everything.
        yield from ((cell, owner) for cell in value.__closure__ or ())
        return
    if kind.__module__.startswith("covey") and not isinstance(value, (*CONTAINERS, tuple)):
        slots = [name for base in kind.__mro__ for name in vars(base).get("__slots__", ())]
        for name in [*slots, *getattr(value, "__dict__", ())]:
            yield getattr(value, name, None), f"{kind.__name__}.{name}"
        return
    yield from ((part, owner) for part in gc.get_referents(value))


def is_outside(value):
    """Whether an object belongs to the interpreter or the simulator, and so to all nodes."""
    is_shared = isinstance(value, type | ModuleType | BuiltinFunctionType | asyncio.AbstractEventLoop)
    is_globals = type(value) is dict and "__builtins__" in value
    return (
        is_shared
        or is_globals
        or type(value).__module__.startswith(("tests", "logging", "_pytest", "_contextvars"))
        or isinstance(value, sqlite3.Connection)  # It prunes its list of cursors only at every 200th.
    )


def census(roots):
    """Return the length of the longest container that can be reached through each attribute."""
    entries = Counter()
    seen = {}
    pending = deque(roots)
    while pending:
        value, owner = pending.popleft()
        if id(value) in seen or is_outside(value):
            continue
        seen[id(value)] = value
        if isinstance(value, (*CONTAINERS, tuple)):
            is_short_queue = isinstance(value, deque) and (value.maxlen or MAX_SENDERS) <= MAX_NODES
            entries[owner] = max(entries[owner], 0 if is_short_queue else len(value))
        pending.extend(parts_of(value, owner))
    return entries


def measure(world, process):
    tasks = [task for task, owner in world.loop.tasks.items() if owner is process]
    # A task itself belongs to the simulator, so the walk starts at its coroutine.
    entries = census([(process.node, "Node"), *((task.get_coro(), "a task") for task in tasks)])
    return entries + Counter(tasks=len(tasks), sockets=len(process.sockets))


async def read(process, stream):
    async def drain(messages):
        async for _ in messages:
            pass

    process.run(drain(await process.enter(stream)))


async def show_page(node):
    """Do what an agent does while its status page is open."""
    status = Status(node, "secret", ())
    updates = PageUpdates(node, status, show_values=True, every=5)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(status.follow())
        tasks.create_task(updates.run())
        async for _ in updates.changes():
            pass


async def start_site(world, lan, folder, options):
    """Return the processes that run for ever."""
    seed = await world.host("seed", lan).start_node(gossip_bind=SEED, secret=options["secret"])
    names = "member", "subscriber", "provider", "watcher", "keeper"
    member, subscriber, provider, watcher, keeper = [
        await world.host(name, lan).start_node(**options) for name in names
    ]
    for latest in (False, True):
        for pattern in ("jobs/**", "idle"):
            await read(subscriber, subscriber.call(subscriber.node.subscribe, pattern, latest=latest))
    await provider.enter(provider.node.serve("echo", lambda call: call.value))
    await provider.run(provider.node.publish("settings", 1, keep=True))
    watcher.run(show_page(watcher.node))
    await keeper.enter(keeper.call(keeper.node.keeper, "jobs/**", folder / "jobs.db"))
    broker = await start_broker(world, lan, "broker", **options)
    clients = world.host("clients", lan).process()
    device = await clients.run(Device.connect(broker, "device"))
    await clients.run(device.subscribe("jobs/#"))
    return [seed, member, subscriber, provider, watcher, keeper, broker]


async def work(node):
    await node.last_words("jobs/status", "failed")
    await node.publish("jobs/status", "running", keep=True)
    assert await node.call("echo", 1, timeout=10) == 1
    assert await node.current("settings")
    await node.publish("jobs/progress", 1)
    await node.retain("jobs/result", 1)


async def run_job(host, ending, options):
    job = await host.start_node(f"{host.name}-{len(host.processes)}", **options)
    await job.run(work(job.node))
    await asyncio.sleep(0.5)
    if ending == "silence":
        job.stop()
        await asyncio.sleep(10)
    if ending == "goodbye":
        await job.exit()
    else:
        job.kill()


async def run_round(world, machines):
    endings = ["goodbye", "kill", "silence"] * (JOBS // 3)
    world.random.shuffle(endings)
    async with asyncio.TaskGroup() as jobs:
        for number, ending in enumerate(endings):
            host, options = machines[number % len(machines)]
            jobs.create_task(run_job(host, ending, options))
            await asyncio.sleep(12 * (number % 2))  # Pairs of jobs overlap.
    await asyncio.sleep(65)  # A seed lists a node for a minute.


@simulated(seed=1)
async def test_nothing_grows_with_departed_nodes(world, scaled_limits, tmp_path):
    lan = world.link(routed=True)
    options = {"secret": covey.Secret.generate(), "seeds": ["seed"]}
    site = await start_site(world, lan, tmp_path, options)
    machines = [
        (world.host("near", lan), options | {"seeds": []}),
        (world.host("far", world.link(routed=True)), options),
    ]
    await asyncio.sleep(5)

    rounds = []
    for _ in range(ROUNDS):
        await run_round(world, machines)
        rounds.append({one.name: measure(world, one) for one in site})
    sizes = {
        f"{name}: {owner}": [measured[name][owner] for measured in rounds]
        for name, entries in rounds[-1].items()
        for owner in entries
    }
    growing = [
        f"{table} has {counts} entries"
        for table, counts in sizes.items()
        if all(after > before + SLACK for before, after in pairwise(counts))
    ]
    assert not growing, "\n".join(growing)
