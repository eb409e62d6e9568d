"""An overloaded service keeps answering, blames no healthy provider, and skips no call that would have succeeded."""

import asyncio
import random
import time

import pytest

import covey
from covey.mesh.services import client
from covey.mesh.services.messages import Request
from tests.simulation import simulated


async def wait(call):
    await asyncio.sleep(call.value)


async def compute(call):
    time.sleep(call.value)  # noqa: ASYNC251
    await asyncio.sleep(0)  # A simulated process stops only after the current callback.


async def stream(call):
    await asyncio.sleep(call.value)
    yield "the only item"


async def hang(_call):
    await asyncio.sleep(1000)


async def start(world, handlers, limit, **link):
    """Start a provider for each handler, and return a caller."""
    lan = world.link(**link)
    for number, handler in enumerate(handlers):
        worker = await world.host(f"worker{number}", lan).start_node(f"worker{number}")
        await worker.enter(worker.call(worker.node.serve, "work", handler, limit=limit, drain=0))
    caller = await world.host("caller", lan).start_node()
    await caller.run(caller.node.wait_for_service("work", len(handlers)))
    return caller


def ask(caller, seconds, timeout, *, is_stream=False):
    """Start a call, whose result is None or its `CallTimeout`."""

    async def ask():
        try:
            if is_stream:
                await anext(caller.node.stream("work", seconds, timeout=timeout))
            else:
                await caller.node.call("work", seconds, timeout=timeout)
        except covey.CallTimeout as error:
            return error
        return None

    return caller.run(ask())


async def answer_rate(caller, rate, *, is_stream=False):
    """Make calls of about 0.5 s at a steady rate, and return the answers per second once the queue has built up."""
    lengths = random.Random(1)
    calls = []
    for _ in range(round(30 * rate)):
        calls.append(ask(caller, lengths.uniform(0.4, 0.6), 1.5, is_stream=is_stream))
        await asyncio.sleep(1 / rate)
    results = await asyncio.gather(*calls)
    return results[len(results) // 2 :].count(None) / 15


@pytest.mark.parametrize(("providers", "load"), [(1, 1.2), (3, 1.2), (3, 3)])
@pytest.mark.parametrize(("handler", "limit"), [(wait, 2), (compute, 1), (stream, 2)])
@simulated
async def test_an_overloaded_service_answers_at_nearly_its_capacity(
    world, handler, limit, providers, load, caplog
):
    caller = await start(world, [handler] * providers, limit)
    capacity = providers * limit / 0.5
    assert await answer_rate(caller, load * capacity, is_stream=handler is stream) > 0.85 * capacity
    assert "in a row" not in caplog.text


@pytest.mark.parametrize(("quick", "load"), [(0.03, 2), (0.1, 1.2), (0.1, 2), (0.3, 2)])
@simulated
async def test_quick_answers_do_not_end_the_protection_against_overload(world, quick, load):
    caller = await start(world, [wait], limit=4)
    rate = load * 4 / (quick * 0.002 + (1 - quick) * 0.2)
    rng = random.Random(1)
    lengths = [0.002 if rng.random() < quick else 0.2 for _ in range(round(30 * rate))]
    calls = []
    for seconds in lengths:
        calls.append(ask(caller, seconds, 2))
        await asyncio.sleep(rng.expovariate(rate))
    results = [*zip(lengths, await asyncio.gather(*calls), strict=True)][len(calls) // 2 :]
    useful_seconds = sum(seconds for seconds, error in results if error is None)
    assert useful_seconds > 0.85 * 4 * 15


@simulated
async def test_only_the_hung_provider_of_an_overloaded_farm_is_blamed(world, caplog):
    caller = await start(world, [hang, wait, wait], limit=4)
    assert await answer_rate(caller, 19) > 0.85 * 16
    (warning,) = [message for message in caplog.messages if "in a row" in message]
    assert "'worker0'" in warning


@simulated
async def test_late_calls_that_time_out_do_not_count_against_providers_that_answer(world, caplog):
    caller = await start(world, [wait] * 3, limit=2)
    lengths = random.Random(1)
    calls = []
    for _ in range(600):
        calls.append(ask(caller, lengths.choice((0.01, 0.7, 0.7)), 2))
        await asyncio.sleep(0.05)
    assert any(await asyncio.gather(*calls))
    assert "in a row" not in caplog.text


@simulated
async def test_a_skipped_call_fails_at_its_timeout_and_the_last_one_is_tried(world):
    caller = await start(world, [wait], limit=1)
    await ask(caller, 1, 1.5)
    began = world.now
    first, skipped, last = [ask(caller, seconds, 1.5) for seconds in (1, 0, 0)]
    assert await first is None
    assert await last is None
    assert "did not start" in str(await skipped)
    assert world.now - began == pytest.approx(1.5, abs=0.01)


@simulated
async def test_a_call_with_a_short_timeout_is_tried_if_it_has_hardly_waited(world):
    caller = await start(world, [wait], limit=1)
    await ask(caller, 2, 30)
    first = ask(caller, 2, 30)
    await asyncio.sleep(1.9)
    assert await asyncio.gather(first, ask(caller, 0, 0.5), ask(caller, 0, 0.5)) == [None] * 3


@simulated
async def test_no_short_call_is_skipped_after_a_stall_of_all_slots(world):
    caller = await start(world, [wait], limit=32)
    await ask(caller, 0.01, 5)
    calls = [ask(caller, seconds, 5) for seconds in [3] * 32 + [0.01] * 100]
    assert not any(await asyncio.gather(*calls))


@pytest.mark.parametrize(("providers", "limit"), [(1, 1), (1, 4), (3, 1)])
@simulated
async def test_no_call_is_skipped_because_the_first_ones_were_slow(world, providers, limit):
    caller = await start(world, [wait] * providers, limit)
    calls = [ask(caller, seconds, 5) for seconds in [3] * providers * limit + [0.02] * 40]
    assert not any(await asyncio.gather(*calls))


@pytest.mark.parametrize(("providers", "limit"), [(1, 4), (4, 1)])
@simulated
async def test_one_slow_batch_does_not_make_later_ones_fail(world, providers, limit):
    caller = await start(world, [wait] * providers, limit)

    async def has_timeouts(seconds):
        return any(await asyncio.gather(*(ask(caller, seconds, 3.2) for _ in range(12))))

    results = []
    for seconds in (1, 1.4, 1, 1):
        results.append(await has_timeouts(seconds))
        await asyncio.sleep(1)
    assert results == [False, True, False, False]


@simulated
async def test_jobs_are_not_skipped(world):
    caller = await start(world, [wait], limit=1)
    calls = [ask(caller, 0.5, 1.2) for _ in range(6)]

    async def errors():
        return [result.error async for result in caller.node.map("work", [0.5] * 6, timeout=0.6)]

    assert await caller.run(errors()) == [None] * 6
    assert any(await asyncio.gather(*calls))


@simulated
async def test_an_overloaded_service_leaves_time_for_large_answers(world):
    async def render(_call):
        await asyncio.sleep(0.5)
        return bytes(50_000)

    caller = await start(world, [render], limit=6, bandwidth=1_000_000)
    assert await answer_rate(caller, 1.5 * 12) > 0.85 * 12


@simulated
async def test_the_waits_of_a_caller_that_states_no_age_are_estimated(world, monkeypatch):
    monkeypatch.setattr(
        client, "Request", lambda *fields, age, has_followers, **more: Request(*fields, **more)
    )
    caller = await start(world, [wait] * 2, limit=4)
    assert await answer_rate(caller, 1.2 * 16) > 0.85 * 16
