"""Deadlines, streams and large messages of services, on slow and broken networks."""

import asyncio
import itertools
import time
from collections import Counter

import pytest

import covey
from tests.simulation import simulated

MEGABIT = 125_000


async def start_pair(world, services, *, drain=5, **link):
    """Return a provider and a caller that are connected."""
    lan = world.link(**link)
    provider, caller = [await world.host(name, lan).start_node() for name in ("provider", "caller")]
    for name, handler in {"status": lambda _: "ok", **services}.items():
        await provider.enter(provider.node.serve(name, handler, drain=drain))
    await caller.run(caller.node.call("status"))
    return provider, caller


async def read(stream, items):
    async for item in stream:
        items.append(item)


@pytest.mark.parametrize("fault", ["suspend", "unplug", "block"])
@pytest.mark.parametrize("is_stream", [False, True])
@simulated
async def test_a_call_does_not_start_after_its_timeout(world, fault, is_stream):
    started = []

    async def hog(_call):
        time.sleep(1.5)  # noqa: ASYNC251

    async def move_in_steps(call):
        started.append(call)
        yield

    provider, caller = await start_pair(
        world, {"move": move_in_steps if is_stream else started.append, "hog": hog}
    )
    if fault == "suspend":
        provider.stop()
    elif fault == "unplug":
        provider.host.unplug()
    else:
        caller.run(caller.node.call("hog"))
        await asyncio.sleep(0.01)
    with pytest.raises(covey.CallTimeout):
        await caller.run(read(caller.call(caller.node.stream, "move", timeout=0.3), []))
    await asyncio.sleep(0.5)
    provider.resume() if fault == "suspend" else provider.host.plug()
    await asyncio.sleep(10)
    counters = provider.node.statistics()
    assert (started, counters.served_refused + counters.served_failed) == ([], 1)


@pytest.mark.parametrize("jump", [-1e5, 1e5])
@simulated
async def test_deadlines_hold_after_the_providers_clock_has_jumped(world, monkeypatch, jump):
    started = []
    provider, caller = await start_pair(world, {"move": started.append})
    for module in ("provider", "runner"):
        monkeypatch.setattr(f"covey.mesh.services.{module}.boot_time", lambda: world.now + jump)
    await caller.run(caller.node.call("move", timeout=0.3))
    provider.stop()
    with pytest.raises(covey.CallTimeout):
        await caller.run(caller.node.call("move", timeout=0.3))
    await asyncio.sleep(0.01)
    provider.resume()
    await asyncio.sleep(1)
    assert len(started) == 1


@pytest.mark.parametrize("peer", [None, "provider"])
@pytest.mark.parametrize("is_stream", [False, True])
@simulated
async def test_the_wait_for_a_provider_is_part_of_the_timeout(world, peer, is_stream):
    lan = world.link()
    provider = await world.host("provider", lan).start_node("provider")
    caller = await world.host("caller", lan).start_node()
    began = world.now
    if is_stream:
        calling = caller.run(anext(caller.call(caller.node.stream, "deadline", peer=peer, timeout=5)))
    else:
        calling = caller.run(caller.node.call("deadline", peer=peer, timeout=5))
    await asyncio.sleep(0.1)
    await provider.enter(provider.node.serve("deadline", lambda call: world.now + call.remaining))
    assert await calling <= began + 5


@simulated
async def test_a_job_that_has_failed_at_a_silent_worker_does_not_start_later(world):
    started = []
    provider, caller = await start_pair(world, {"move": started.append})
    provider.stop()
    await caller.run(read(caller.call(caller.node.map, "move", [bytes(100)], timeout=1), results := []))
    assert isinstance(results[0].error, covey.CallTimeout)
    provider.resume()
    await asyncio.sleep(5)
    assert (started, provider.node.statistics().served_refused) == ([], 1)


@simulated
async def test_a_handler_knows_the_time_left_and_the_properties(world):
    _, caller = await start_pair(world, {"ask": lambda call: [call.remaining, call.properties]}, latency=0.01)
    node, properties = caller.node, {"trace": "7"}
    assert await caller.run(node.call("ask", timeout=None)) == [None, {}]
    for pause in (0, 1200):  # The second reading of the provider's clock is too old, and is renewed.
        await asyncio.sleep(pause)
        remaining, seen = await caller.run(node.call("ask", timeout=2, properties=properties))
        assert (1.9 < remaining < 2, seen) == (True, properties)
    for results in (
        caller.call(node.map, "ask", [0], timeout=3, properties=properties),
        caller.call(node.call_all, "ask", timeout=3, properties=properties),
    ):
        await caller.run(read(results, found := []))
        assert found[0].value == [pytest.approx(3, abs=0.1), properties]


@pytest.mark.parametrize("load", ["answer", "request", "both", "stream", "many"])
@pytest.mark.parametrize("latency", [0.0002, 0.03])
@simulated
async def test_a_small_call_passes_large_messages(world, load, latency):
    size = 4_000_000

    async def items(_call):
        for _ in range(size // 2000):
            yield bytes(2000)

    services = {"get": lambda call: bytes(call.value), "put": lambda call: len(call.data), "items": items}
    _, caller = await start_pair(world, services, bandwidth=20 * MEGABIT, latency=latency)
    node, began = caller.node, world.now
    transfers = {
        "answer": lambda: [node.call("get", size)],
        "request": lambda: [node.call("put", bytes(size))],
        "both": lambda: [node.call("get", size), node.call("put", bytes(size))],
        "stream": lambda: [read(node.stream("items"), [])],
        "many": lambda: [node.call("get", size // 40) for _ in range(40)],
    }
    busy = asyncio.gather(*map(caller.run, caller.call(transfers[load])))
    ends = []
    busy.add_done_callback(lambda _: ends.append(world.now))
    delays = []
    while not busy.done():
        asked_at = world.now
        await caller.run(node.call("status"))
        delays.append(world.now - asked_at)
        await asyncio.sleep(0.05)
    await busy
    assert max(delays) < 0.2 + 4 * latency
    slowdown = 2 if load == "both" else 1.2
    assert ends[0] - began < slowdown * size / (20 * MEGABIT) + 20 * latency  # TCP starts slowly.


@simulated
async def test_pieces_fill_a_link_with_a_long_round_trip(world):
    _, caller = await start_pair(
        world, {"get": lambda _: bytes(3_000_000)}, bandwidth=20 * MEGABIT, latency=0.3
    )
    await caller.run(caller.node.call("get", timeout=10))


@simulated
async def test_a_small_call_passes_a_stream_that_queues_up_in_a_relay(world):
    async def items(_call):
        for number in range(3):
            yield [number, bytes(1_000_000)]

    seed = world.host("seed", world.backbone)
    await seed.start_node(gossip_bind="tcp://*:5670")
    provider, caller = [
        await world.host(name, world.link("192.168.1", nat="symmetric", **link)).start_node(
            seeds=seed.address
        )
        for name, link in (("provider", {}), ("caller", {"bandwidth": 20 * MEGABIT}))
    ]
    await provider.enter(provider.node.serve("items", items))
    await provider.enter(provider.node.serve("status", lambda _: "ok"))
    await caller.run(caller.node.wait_for_service("status"))
    await caller.run(caller.node.call("status"))
    reading = caller.run(read(caller.call(caller.node.stream, "items"), found := []))
    while not reading.done():
        await caller.run(caller.node.call("status", timeout=0.5))
    assert [number for number, _ in found] == [0, 1, 2]
    assert {peer.name: peer.relay for peer in caller.node.peers()}["provider"]


@simulated
async def test_calls_wait_while_too_many_large_requests_are_queued(world, monkeypatch):
    monkeypatch.setattr("covey.mesh.services.sender._MAX_SPLITTER_SIZE", 200_000)
    _, caller = await start_pair(world, {"put": lambda call: len(call.data)}, bandwidth=20 * MEGABIT)
    calls = [caller.run(caller.node.call("put", bytes(150_000))) for _ in range(6)]
    await asyncio.sleep(0.001)
    assert len(caller.node._runtime._dispatcher.caller._waiting) == 2
    calls.pop(0).cancel()
    assert await asyncio.gather(*calls) == [150_000] * 5


@pytest.mark.parametrize("service", ["get", "put"])
@simulated
async def test_a_cancelled_transfer_frees_the_link(world, service):
    services = {"get": lambda _: bytes(5_000_000), "put": lambda _: None}
    provider, caller = await start_pair(world, services, bandwidth=4 * MEGABIT)
    with pytest.raises(covey.CallTimeout):
        await caller.run(caller.node.call(service, bytes(5_000_000 * (service == "put")), timeout=0.5))
    await asyncio.sleep(0.5)
    for process in (provider, caller):
        dispatcher = process.node._runtime._dispatcher
        assert not any(dispatcher.has_calls(peer.uuid) for peer in process.node.peers())
        assert not any(joiner._parts for joiner in dispatcher._joiners.values())


@pytest.mark.parametrize("is_stalled", [False, True])
@simulated
async def test_a_provider_that_leaves_sends_a_large_answer_while_it_makes_progress(world, caplog, is_stalled):
    provider, caller = await start_pair(
        world, {"get": lambda _: bytes(1_000_000)}, drain=1, bandwidth=MEGABIT
    )
    calling = caller.run(caller.node.call("get"))
    await asyncio.sleep(0.1)
    if is_stalled:
        caller.stop()
    async with asyncio.timeout(35 if is_stalled else 12):
        await provider.exit()
    assert ("before its answers have reached 1" in caplog.text) == is_stalled
    if is_stalled:
        calling.cancel()
    else:
        assert len(await calling) == 1_000_000


@pytest.mark.parametrize(("count", "size"), [(1, 100), (1, 100_000), (1, 2_000_000), (200, 25_000)])
@pytest.mark.parametrize("is_suspended", [False, True])
@simulated
async def test_a_busy_caller_gets_the_last_answers_of_a_provider_that_leaves(
    world, caplog, count, size, is_suspended
):
    async def render(_call):
        await asyncio.sleep(1)
        return bytes(size)

    provider, caller = await start_pair(world, {})
    await provider.enter(provider.node.serve("render", render, limit=count))
    calls = [caller.run(caller.node.call("render")) for _ in range(count)]
    await asyncio.sleep(0.8)
    if is_suspended:
        caller.stop()
        asyncio.get_running_loop().call_later(20, caller.resume)
    else:
        caller.block(20)
    await provider.exit()
    assert [len(await call) for call in calls] == [size] * count
    assert caplog.text.count("waiting for 'caller' to receive the last answers") == (size > 100)


@simulated
async def test_a_large_request_moves_on_if_its_provider_leaves(world):
    first, caller = await start_pair(world, {"put": lambda _: "first"}, bandwidth=4 * MEGABIT)
    calling = caller.run(caller.node.call("put", bytes(1_000_000)))
    await caller.run(caller.node.call("status"))
    second = await world.host("second", first.host.interface.link).start_node()
    await second.enter(second.node.serve("put", lambda _: "second"))
    await caller.run(caller.node.wait_for_service("put", 2))
    await first.exit()
    assert await calling == "second"


@simulated
async def test_the_timeout_of_a_stream_applies_to_each_wait(world):
    async def items(call):
        for pause in call.value:
            await asyncio.sleep(pause)
            yield call.remaining

    _, caller = await start_pair(world, {"items": items})

    async def read_slowly():
        stream = caller.node.stream("items", [0.8, 0.8, 0.8, 3, 5], timeout=1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(stream), 0.1)
        assert [await anext(stream) for _ in range(3)] == [None] * 3
        await asyncio.sleep(2.5)
        await anext(stream)
        with pytest.raises(covey.CallTimeout):
            await anext(stream)

    await caller.run(read_slowly())


@pytest.mark.parametrize(("drain", "expected"), [(10, 6), (2.5, 3)])
@simulated
async def test_a_stream_is_drained_like_a_call(world, drain, expected):
    async def items(_call):
        for number in range(6):
            yield number
            await asyncio.sleep(1)

    provider, caller = await start_pair(world, {"items": items}, drain=drain)
    reading = caller.run(read(caller.call(caller.node.stream, "items"), found := []))
    await asyncio.sleep(0.1)
    await provider.exit()
    (error,) = await asyncio.gather(reading, return_exceptions=True)
    assert (found, isinstance(error, covey.ProviderGone)) == (list(range(expected)), expected < 6)


@pytest.mark.parametrize("loser", ["caller", "provider", "both"])
@pytest.mark.parametrize("size", [1_000_000, 20_000])
@simulated
async def test_a_stream_ends_at_both_nodes_if_either_loses_the_other(world, loser, size):
    ended = []

    async def items(_call):
        try:
            for number in itertools.count():
                yield [number, bytes(size)]
        finally:
            ended.append(True)

    services = {"items": items, "echo": lambda call: call.data}
    provider, caller = await start_pair(world, services, bandwidth=20 * MEGABIT)
    stream = caller.call(caller.node.stream, "items", timeout=None)
    await caller.run(read_one(stream))
    await asyncio.sleep(0.3 if size > 100_000 else 3)  # The handler is sending, or has run out of credit.
    sleeper = {"caller": provider, "provider": caller}.get(loser)
    if sleeper is not None:
        sleeper.stop()
    provider.host.unplug()
    await asyncio.sleep(30)
    provider.host.plug()
    if sleeper is not None:
        sleeper.resume()
    await asyncio.sleep(30)
    assert ended
    with pytest.raises(covey.ProviderGone):
        await caller.run(read(stream, found := []))
    assert [number for number, _ in found] == list(range(1, len(found) + 1))
    assert await caller.run(caller.node.call("echo", bytes(500_000))) == bytes(500_000)


async def read_one(stream):
    return await anext(stream)


@pytest.mark.parametrize("fault", ["answers nonsense", "times out"])
@simulated
async def test_invalid_answers_and_timeouts_also_count_against_a_worker(world, caplog, fault):
    async def work(_call):
        await asyncio.sleep(0.5)
        return 1

    async def fail(_call):
        await asyncio.sleep(1000 if fault == "times out" else 0)

    lan = world.link()
    for name, handler in {"good": work, "broken": fail}.items():
        worker = await world.host(name, lan).start_node(name)
        await worker.enter(worker.node.serve("work", handler, limit=1))
    boss = await world.host("boss", lan).start_node()
    await boss.run(boss.node.wait_for_service("work", 2))
    await boss.run(read(boss.call(boss.node.map, "work", range(60), timeout=0.6, type=int), results := []))
    assert 3 <= sum(result.error is not None for result in results) <= 8
    assert "worker 'broken' of service 'work' has failed" in caplog.text


@pytest.mark.parametrize("seconds", [0.01, 2, 60])
@pytest.mark.parametrize("broken", [1, 4])
@simulated
async def test_a_worker_that_fails_while_others_succeed_gets_few_jobs(world, caplog, seconds, broken):
    async def work(_call):
        await asyncio.sleep(seconds)

    def fail(_call):
        raise covey.ServiceError("no space left")

    lan = world.link()
    for number in range(4):
        worker = await world.host(f"worker{number}", lan).start_node(f"worker{number}")
        await worker.enter(worker.node.serve("work", fail if number < broken else work, limit=1))
    boss = await world.host("boss", lan).start_node()
    await boss.run(boss.node.wait_for_service("work", 4))
    began = world.now
    await boss.run(read(boss.call(boss.node.map, "work", range(24)), results := []))
    failed = Counter(result.worker for result in results if result.error)
    if broken == 1:
        assert failed.total() == failed["worker0"] <= 11
        assert "worker 'worker0' of service 'work' has failed" in caplog.text
    else:
        assert (failed.total(), world.now - began < 1, "in a row" in caplog.text) == (24, True, False)
