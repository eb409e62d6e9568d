"""What docs/services.md promises."""

import asyncio
import select
import threading
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass

import pytest

import covey
from covey.system.threads import in_thread
from tests.waiting import until

pytestmark = pytest.mark.integration


@dataclass
class Plan:
    steps: int


class Gate:
    """An async handler whose calls wait until the gate is opened."""

    def __init__(self):
        self.started, self.cancelled, self.is_open = [], [], False

    async def __call__(self, call):
        self.started.append(call.value)
        try:
            await until(lambda: self.is_open)
        except asyncio.CancelledError:
            self.cancelled.append(call.value)
            raise
        return call.value


def plan(call):
    if call.value == 13:
        raise covey.ServiceError("unlucky")
    return Plan(100 // call.value)


async def results(jobs):
    return sorted([job async for job in jobs], key=lambda result: result.job)


async def test_a_caller_gets_the_answer_or_the_reason(mesh):
    caller, provider = await mesh.pair("caller", "provider")
    async with provider.serve("plan", plan), provider.serve("echo", lambda call: call.data):
        await caller.wait_for_service("echo", timeout=60)
        assert await caller.call("plan", 5, timeout=None) == {"steps": 20}
        assert await caller.call("plan", 5, type=Plan) == Plan(20)
        assert await caller.call("echo", bytes(3 << 20)) == bytes(3 << 20)
        with pytest.raises(covey.ServiceError, match="of provider: unlucky"):
            await caller.call("plan", 13)
        with pytest.raises(covey.ServiceError, match=r"ZeroDivisionError$"):
            await caller.call("plan", 0)
        with pytest.raises(covey.InvalidValue):
            await caller.call("plan", 5, type=int)
        with pytest.raises(covey.NoService):
            await caller.call("nothing", peer="provider")


async def test_a_caller_learns_that_the_provider_withdrew(mesh):
    caller, provider = await mesh.pair("caller", "provider")
    gate = Gate()
    async with provider.serve("gate", gate, drain=0.01):
        await caller.wait_for_service("gate", timeout=60)
        calling = mesh.api.spawn(caller.call("gate", 1, timeout=None))
        await until(lambda: gate.started)
    with pytest.raises(covey.ProviderGone):
        await calling
    assert gate.cancelled == [1]


@pytest.mark.parametrize("closed", ["service", "node"])
async def test_a_provider_that_stops_finishes_running_calls_and_passes_on_waiting_ones(mesh, closed):
    caller, other = await mesh.pair("caller", "other")
    gate, servings = Gate(), []

    async def stop():
        async with mesh.new_node("stopping") as node, AsyncExitStack() as stack:
            servings.append(await stack.enter_async_context(node.serve("gate", gate, limit=1, drain=60)))
            await until(lambda: len(caller.services().get("gate", ())) == 2)
            if closed == "node":
                stack.pop_all()

    stopping = mesh.api.spawn(stop())
    await caller.wait_for_service("gate", timeout=60)
    calls = [mesh.api.spawn(caller.call("gate", number, timeout=60)) for number in range(3)]
    await until(lambda: servings and len(servings[0].tasks) == 3)
    async with other.serve("gate", lambda call: call.value):
        await until(lambda: sum(call.done() for call in calls) == 2)
        gate.is_open = True
        assert [await call for call in calls] == [0, 1, 2]
    await stopping
    assert (len(gate.started), gate.cancelled) == (1, [])


async def test_a_call_survives_broken_connections_and_runs_once(mesh):
    caller, provider = await mesh.pair("caller", "provider")
    gate = Gate()
    async with provider.serve("gate", gate):
        await caller.wait_for_service("gate", timeout=60)
        calling = mesh.api.spawn(caller.call("gate", 1, timeout=60))
        await until(lambda: gate.started)
        mesh.break_connections()
        gate.is_open = True
        assert (await calling, gate.started) == (1, [1])


async def test_a_handler_in_a_thread_leaves_its_node_responsive(mesh):
    caller, provider = await mesh.pair("caller", "provider")
    both = threading.Barrier(2)
    async with provider.serve("meet", lambda _: both.wait(60), thread=True):
        await caller.wait_for_service("meet", timeout=60)
        assert sorted(result.value for result in await results(caller.map("meet", "ab"))) == [0, 1]


async def test_every_job_has_exactly_one_result(mesh):
    boss, worker = await mesh.pair("boss", "worker")
    async with worker.serve("plan", plan):
        found = await results(boss.map("plan", iter(range(1, 101)), type=Plan))
    assert [(result.job, result.value) for result in found] == [
        (n, None if n == 13 else Plan(100 // n)) for n in range(1, 101)
    ]
    assert [(result.error.reason, result.worker) for result in found if result.error] == [
        ("unlucky", "worker")
    ]


async def test_a_worker_gets_its_capacity_at_once_and_closing_cancels_the_jobs(mesh):
    boss, worker = await mesh.pair("boss", "worker")
    gate = Gate()
    async with worker.serve("gate", gate, limit=5) as serving:
        async with boss.map("gate", range(100)) as jobs:
            reading = mesh.api.spawn(results(jobs))
            await until(lambda: len(gate.started) == 5)
            assert len(serving.tasks) == 5
        assert await reading == []
        await until(lambda: sorted(gate.cancelled) == [*range(5)])


async def test_the_timeout_of_a_job_starts_with_its_handler(mesh):
    boss, worker = await mesh.pair("boss", "worker")
    gate = Gate()
    async with worker.serve("gate", gate, limit=1) as serving:
        await boss.wait_for_service("gate", timeout=60)
        async with boss.map("gate", ["occupies the slot"]) as other:
            occupying = mesh.api.spawn(results(other))
            await until(lambda: gate.started)
            waiting = mesh.api.spawn(results(boss.map("gate", ["waits"], timeout=0.05)))
            await until(lambda: len(serving.tasks) == 2)
            await asyncio.sleep(0.2)
            assert not waiting.done()
        await occupying
        (result,) = await waiting
        assert isinstance(result.error, covey.CallTimeout)
        # On a busy machine, the timeout can pass while the call is on its way to the thread of the handler.
        await until(lambda: gate.cancelled == gate.started)


async def test_an_error_of_the_source_follows_the_results_before_it(mesh):
    boss, worker = await mesh.pair("boss", "worker")

    def source():
        yield from (1, 2, 3)
        raise OSError("cannot read the jobs")

    async with worker.serve("plan", plan):
        jobs = boss.map("plan", source())
        assert sorted([(await anext(jobs)).job for _ in range(3)]) == [1, 2, 3]
        with pytest.raises(OSError, match="cannot read the jobs"):
            await anext(jobs)


async def test_a_job_that_loses_every_worker_fails_after_three_attempts(mesh):
    boss = await mesh.node("boss")
    reading = mesh.api.spawn(results(boss.map("gate", ["poison"], retry=True)))
    for number in range(3):
        gate = Gate()
        with suppress(MemoryError):
            async with mesh.new_node(f"worker-{number}") as worker, worker.serve("gate", gate, drain=0):
                await until(lambda: gate.started)  # noqa: B023 - used at once
                raise MemoryError
    (result,) = await reading
    assert isinstance(result.error, covey.ProviderGone)
    assert "3 attempts" in str(result.error)


async def test_a_worker_that_blocks_its_node_keeps_its_job(mesh, caplog):
    expired, started, may_finish, is_over = 0.4, [], threading.Event(), threading.Event()
    boss = await mesh.node("boss", evasive=expired, expired=expired)

    def compute(call):
        started.append(call.value)
        while not may_finish.is_set():
            select.select([], [], [], 0.01)
        return "done"

    async def work():
        async with covey.Node("worker", **mesh.options()) as worker, worker.serve("compute", compute):
            await until(is_over.is_set)

    working = in_thread(lambda: asyncio.run(work()), "worker", is_application=True)
    try:
        reading = mesh.api.spawn(results(boss.map("compute", ["frame"], retry=True)))
        await until(
            lambda: (
                started and any(peer.name == "worker" and peer.liveness == "evasive" for peer in boss.peers())
            )
        )
        # Without the job, the worker would be declared lost after twice that time.
        await asyncio.sleep(3 * expired)
        assert "worker" in [peer.name for peer in boss.peers()]
        may_finish.set()
        assert ([result.value for result in await reading], started) == (["done"], ["frame"])
    finally:
        may_finish.set()
        is_over.set()
        await working
    assert caplog.text.count("thread=True") == 1


async def test_the_timeout_ends_a_job_whose_async_handler_blocks_its_node(mesh):
    boss, may_finish, is_over = await mesh.node("boss"), threading.Event(), threading.Event()

    async def compute(_call):
        while not may_finish.is_set():
            select.select([], [], [], 0.01)

    async def work():
        async with covey.Node("worker", **mesh.options()) as worker, worker.serve("compute", compute):
            await until(is_over.is_set)

    working = in_thread(lambda: asyncio.run(work()), "worker", is_application=True)
    try:
        result = await mesh.api.next(boss.map("compute", ["frame"], retry=True, timeout=0.05), 60)
        assert isinstance(result.error, covey.CallTimeout)
    finally:
        may_finish.set()
        is_over.set()
        await working


async def test_jobs_end_with_an_error_when_their_node_leaves(mesh):
    async with mesh.new_node("boss") as boss:
        jobs = boss.map("nobody", [1])
        with pytest.raises(TimeoutError):
            await mesh.api.next(jobs, 0.01)
        reading = mesh.api.spawn(results(jobs))
    with pytest.raises(covey.StateError, match="left"):
        await reading
