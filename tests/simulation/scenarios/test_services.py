"""Calls and jobs under faults, limits and restarts."""

import asyncio
import random
import time
from collections import Counter

import pytest

import covey
from tests.marks import further_seeds_repeat
from tests.simulation import simulated
from tests.waiting import until


async def collect(node, jobs, results=None, **options):
    results = [] if results is None else results
    async for result in node.map("work", jobs, **options):
        results.append(result)
    return results


async def start_worker(host, runs, *, thread=False, **options):
    """Start a worker whose jobs are [number, seconds]."""

    async def work(call):
        runs[call.value[0]] += 1
        await asyncio.sleep(call.value[1])
        return call.value[0]

    def work_in_thread(call):
        runs[call.value[0]] += 1
        time.sleep(call.value[1])
        return call.value[0]

    worker = await host.start_node()
    await worker.enter(
        worker.node.serve("work", work_in_thread if thread else work, thread=thread, **options)
    )
    return worker


@pytest.mark.parametrize("seed", further_seeds_repeat(range(6)))
@simulated
async def test_every_job_ends_with_one_result_or_one_error(world, seed):
    chance, lan, runs = random.Random(seed), world.link(), Counter()
    timeout, retry = chance.choice([None, 2]), chance.random() < 0.6
    durations = [0, 0, 0.01, 0.3, 1.5, 4, *([10_000] if timeout else [])]
    jobs = [[number, chance.choice(durations)] for number in range(120)]

    def start(host):
        limit, drain = chance.choice([1, 2, 16, 5000]), chance.choice([0, 1, 10])
        return start_worker(host, runs, thread=chance.random() < 0.4, limit=limit, drain=drain)

    hosts = [world.host(f"worker{number}", lan) for number in range(3)]
    workers = [await start(host) for host in hosts]
    boss = await world.host("boss", lan).start_node()
    source = paced(jobs, chance)
    working = boss.run(collect(boss.node, source, timeout=timeout, retry=retry))
    for _ in range(8):
        await asyncio.sleep(chance.expovariate(0.5))
        index, pause = chance.randrange(3), chance.choice([0.1, 3, 12, 40])
        worker, host = workers[index], hosts[index]
        match chance.choice(["restart", "kill", "suspend", "unplug", "unplug boss", "suspend boss", "loss"]):
            case "restart":
                await worker.exit()
                workers[index] = await start(host)
            case "kill":
                worker.kill()
                workers[index] = await start(host)
            case "suspend" | "suspend boss" as fault:
                (process := worker if fault == "suspend" else boss).stop()
                await asyncio.sleep(pause)
                process.resume()
            case "unplug" | "unplug boss" as fault:
                (machine := host if fault == "unplug" else boss.host).unplug()
                await asyncio.sleep(pause)
                machine.plug()
            case "loss":
                lan.loss = 0.2
                await asyncio.sleep(pause)
                lan.loss = 0
    async with asyncio.timeout(600):
        results = await working
    assert sorted(result.job for result in results) == jobs
    for result in results:
        assert result.value == result.job[0] or isinstance(result.error, covey.CallFailed)
        assert runs[result.job[0]] <= 1 or retry


async def paced(jobs, chance):
    for job in jobs:
        await asyncio.sleep(chance.choice([0, 0, 0, 2]))
        yield job


@pytest.mark.parametrize("latency", [0.0002, 0.02, 0.04])
@simulated
async def test_a_rolling_restart_under_load_loses_no_call_and_repeats_none(world, latency):
    chance, lan, runs = random.Random(1), world.link(latency=latency), Counter()
    hosts = [world.host(f"worker{number}", lan) for number in range(3)]
    workers = [await start_worker(host, runs, limit=2) for host in hosts]
    caller, numbers, is_over = await world.host("caller", lan).start_node(), iter(range(10**9)), False

    async def call():
        while not is_over:
            number = next(numbers)
            assert await caller.node.call("work", [number, chance.choice([0, 0.01, 0.2])]) == number

    def jobs():
        while not is_over:
            yield [next(numbers), 0.05]

    await caller.run(caller.node.wait_for_service("work", 3))
    load = [caller.run(call()) for _ in range(8)]
    working = caller.run(collect(caller.node, jobs()))
    for index in [0, 1, 2] * 2:
        await asyncio.sleep(0.5)
        await workers[index].exit()
        workers[index] = await start_worker(hosts[index], runs, limit=2)
    is_over = True
    await asyncio.gather(*load)
    assert [result.error for result in await working if result.error] == []
    assert set(runs.values()) == {1}


@pytest.mark.parametrize("seed", further_seeds_repeat(range(2), first=1))
@simulated
async def test_short_lived_callers_lose_no_call_to_workers_that_restart_at_once(world, seed):
    chance, lan, runs = random.Random(seed), world.link(latency=0.005, jitter=0.015), Counter()
    hosts = [world.host(f"worker{number}", lan) for number in range(3)]
    workers = [await start_worker(host, runs, limit=2) for host in hosts]
    numbers, is_over = iter(range(10**9)), False

    async def call(host):
        while not is_over:
            caller, number = await host.start_node(), next(numbers)
            assert await caller.run(caller.node.call("work", [number, chance.choice([0, 0.1])])) == number
            await caller.exit()

    load = [asyncio.ensure_future(call(world.host(name, lan))) for name in "ab"]
    for index in [0, 1, 2] * 3:
        await asyncio.sleep(chance.choice([0.05, 0.2, 0.5]))
        await workers[index].exit()
        workers[index] = await start_worker(hosts[index], runs, limit=2)
    is_over = True
    await asyncio.gather(*load)
    assert set(runs.values()) == {1}


@pytest.mark.parametrize("is_connected", [True, False])
@simulated
async def test_a_call_that_crosses_the_goodbye_of_its_provider_moves_on(world, is_connected):
    lan, runs = world.link(latency=0.05), Counter()
    workers = [await start_worker(world.host(name, lan), runs) for name in "ab"]
    caller = await world.host("caller", lan).start_node()
    await caller.run(caller.node.wait_for_service("work", 2))
    await asyncio.sleep(5)
    for number in range(2 * is_connected):
        await caller.run(caller.node.call("work", [-1 - number, 0]))
    leaving = asyncio.ensure_future(workers[0].exit())
    assert await asyncio.gather(*(caller.run(caller.node.call("work", [n, 0])) for n in range(2))) == [0, 1]
    await leaving
    assert set(runs.values()) == {1}


@simulated
async def test_a_new_caller_that_has_met_only_a_leaving_provider_waits_for_the_others(world):
    lan, runs = world.link(), Counter()
    leaving, busy = [await start_worker(world.host(name, lan), runs, limit=1) for name in "ab"]
    await asyncio.sleep(5)
    busy.stop()
    caller = await world.host("caller", lan).start_node()
    calls = [caller.run(caller.node.call("work", [number, 0.5])) for number in range(2)]
    await until(lambda: runs)
    exiting = asyncio.ensure_future(leaving.exit())
    await asyncio.sleep(0.2)
    busy.resume()
    assert await asyncio.gather(*calls) == [0, 1]
    await exiting


@pytest.mark.parametrize("connecting", [0, 0.005, 0.015])
@simulated
async def test_a_caller_that_stalls_while_it_connects_does_not_call_a_provider_that_has_left(
    world, connecting
):
    lan, runs = world.link(latency=0.002), Counter()
    leaving, _ = [await start_worker(world.host(name, lan), runs) for name in "ab"]
    caller = await world.host("caller", lan).start_node()
    await caller.run(caller.node.wait_for_service("work", 2))
    calls = [caller.run(caller.node.call("work", [number, 0])) for number in range(2)]
    await asyncio.sleep(0.001 + connecting)
    caller.stop()
    await asyncio.gather(leaving.exit(), asyncio.sleep(4))
    caller.resume()
    assert await asyncio.gather(*calls) == [0, 1]


@simulated
async def test_orderly_restarts_cost_no_attempt(world):
    lan, runs = world.link(), Counter()
    host, boss = world.host("worker", lan), await world.host("boss", lan).start_node()
    working = boss.run(collect(boss.node, [[0, 60]], attempts=2))
    for _ in range(4):
        worker = await start_worker(host, runs, drain=1)
        await asyncio.sleep(5)
        await worker.exit()
    await start_worker(host, runs)
    assert ([result.error for result in await working], runs[0]) == ([None], 5)


@pytest.mark.parametrize("timeout", [None, 1])
@simulated
async def test_jobs_move_away_from_an_occupied_worker(world, timeout):
    lan, runs = world.link(), Counter()
    stuck, _ = [await start_worker(world.host(name, lan), runs, limit=1, thread=True) for name in "ab"]
    boss = await world.host("boss", lan).start_node()
    with pytest.raises(covey.CallTimeout):
        await boss.run(boss.node.call("work", [-1, 10_000], peer=stuck.node.name, timeout=1))
    async with asyncio.timeout(10):
        results = await boss.run(collect(boss.node, [[n, 0.1] for n in range(10)], timeout=timeout))
    assert (sorted(result.value for result in results), set(runs.values())) == (list(range(10)), {1})


@pytest.mark.parametrize("has_spare", [False, True])
@pytest.mark.parametrize("seconds", [8, 10_000])
@simulated
async def test_a_job_goes_on_at_a_worker_that_fell_silent_as_it_started(world, seconds, has_spare):
    lan, runs = world.link(), Counter()
    worker = await start_worker(world.host("worker", lan), runs, limit=1)
    boss = await world.host("boss", lan).start_node(evasive=1, expired=30)
    await boss.run(collect(boss.node, [[0, 0]]))
    with world.drop(lambda packet, _: packet.sender is worker.host):
        working = boss.run(collect(boss.node, [[1, seconds]], timeout=10, retry=True))
        await until(lambda: runs[1])
        if has_spare:
            await start_worker(world.host("spare", lan), runs)
        await asyncio.sleep(4)
    [result] = await asyncio.wait_for(working, 20)
    assert runs[1] == 1 + has_spare
    if seconds < 10:
        assert (result.value, result.worker) == (1, worker.node.name)
    else:
        assert isinstance(result.error, covey.CallTimeout)


@simulated
async def test_the_only_worker_gets_the_remaining_jobs_after_it_was_evasive(world):
    lan, runs = world.link(), Counter()
    worker = await start_worker(world.host("worker", lan), runs, limit=1)
    boss = await world.host("boss", lan).start_node(evasive=1, expired=30)
    working = boss.run(collect(boss.node, [[n, 1] for n in range(3)]))
    await until(lambda: runs[0])
    with world.drop(lambda packet, _: packet.sender is worker.host):
        await asyncio.sleep(4)
    results = await asyncio.wait_for(working, 20)
    assert [result.value for result in results] == [0, 1, 2]


@simulated
async def test_jobs_with_a_timeout_fail_if_no_worker_ever_starts_them(world):
    lan, runs = world.link(), Counter()
    await start_worker(world.host("worker", lan), runs, limit=1, thread=True)
    boss = await world.host("boss", lan).start_node()
    for first in (10_000, 0):  # The slot is held by a job of this map, and then by one of an earlier map.
        async with asyncio.timeout(70):
            results = await boss.run(collect(boss.node, [[0, first]] + [[1, 0]] * 50, timeout=1))
        assert [type(result.error) for result in results] == [covey.CallTimeout] * 51
    assert runs == {0: 1}


@simulated
async def test_jobs_wait_for_room_on_the_way_to_a_worker_with_a_high_limit(world, monkeypatch):
    monkeypatch.setattr("covey.mesh.connections.outgoing.QUEUE_LIMIT", 10)
    monkeypatch.setattr("covey.mesh.connections.outgoing._HARD_LIMIT", 20)
    lan, runs = world.link(bandwidth=2e6), Counter()
    await start_worker(world.host("worker", lan), runs, limit=10_000)
    boss = await world.host("boss", lan).start_node()
    results = await boss.run(collect(boss.node, [[n, 0, bytes(40_000)] for n in range(300)]))
    assert sorted(result.value for result in results) == list(range(300))


@simulated
async def test_a_new_node_calls_a_peer_by_name(world):
    lan = world.link()
    for name in ("scope-12", "twin", "twin"):
        server = await world.host(f"host{len(lan.interfaces)}", lan).start_node(name)
        await server.enter(server.node.serve("who", lambda _, name=name: name))
    await asyncio.sleep(5)
    host = world.host("caller", lan)
    caller = await host.start_node()
    assert await caller.run(caller.node.call("who", peer="scope-12")) == "scope-12"
    await until(lambda: len(caller.node.services()["who"]) == 3)
    for peer, reason in (("twin", "2 nodes have the name 'twin'"), ("scope", "did you mean 'scope-12'")):
        with pytest.raises(covey.NoRoute, match=reason):
            await caller.run(caller.node.call("who", peer=peer))
