"""Jobs distributed over the providers of a service."""

import asyncio
import threading
from contextlib import suppress

import pytest
from msgspec.structs import replace

import covey
from covey.errors import ProviderGone, ServiceError
from covey.mesh.peer import Liveness
from covey.mesh.services import jobs as jobs_module
from covey.mesh.services import runner, worker_pool
from covey.mesh.services.messages import Answer, encode
from covey.util import timeouts
from tests.mesh.conftest import remote
from tests.waiting import until

__all__ = ["remote"]


pytestmark = pytest.mark.integration


async def results(jobs):
    return [job async for job in jobs]


def double(call):
    if call.value == 13:
        raise ServiceError("unlucky")
    return {"twice": 2 * call.value}


def silence(boss, worker, monkeypatch):
    """Make a worker look silent to the jobs of a node."""
    caller = boss._running.start_services().caller
    peer_of = caller._peer_of

    def evasive(uuid):
        return replace(peer_of(uuid), liveness=Liveness.EVASIVE) if uuid == worker.uuid else peer_of(uuid)

    monkeypatch.setattr(caller, "_peer_of", evasive)
    caller.notify(worker.uuid)


async def test_every_job_has_one_result_with_the_job_it_belongs_to(enter):
    boss, one, other = await enter("boss"), await enter("one"), await enter("other")
    async with one.serve("double", double), other.serve("double", double, limit=3):
        await boss.wait_for_service("double", 2, timeout=30)
        found = await results(boss.map("double", range(500)))
    assert sorted(result.job for result in found) == list(range(500))
    (failed,) = [result for result in found if result.error is not None]
    assert (failed.job, failed.error.reason) == (13, "unlucky")
    assert all(result.value == {"twice": 2 * result.job} for result in found if result.error is None)
    assert {result.worker for result in found} == {"one", "other"}


async def test_jobs_are_read_as_they_are_needed(enter):
    boss, worker = await enter("boss"), await enter("worker")
    taken = []

    def endless():
        while True:
            taken.append(len(taken))
            yield taken[-1]

    async with worker.serve("double", double):
        await boss.wait_for_service("double", timeout=30)
        async with boss.map("double", endless()) as jobs:
            for _ in range(100):
                await anext(jobs)
    assert len(taken) < 300


async def test_a_late_worker_gets_jobs_from_an_asynchronous_source(enter):
    boss, late = await enter("boss"), await enter("late")

    async def source():
        for number in range(20):
            await asyncio.sleep(0)
            yield number

    working = asyncio.create_task(results(boss.map("double", source())))
    await boss.wait_for_peers(1, timeout=30)
    async with late.serve("double", double):
        async with asyncio.timeout(30):
            assert sorted(result.job for result in await working) == list(range(20))


async def test_an_unsendable_job_does_not_affect_the_others(enter):
    boss, worker = await enter("boss"), await enter("worker")
    async with worker.serve("double", double):
        await boss.wait_for_service("double", timeout=30)
        found = await results(boss.map("double", [1, object(), 2]))
    assert sorted(type(result.error).__name__ for result in found) == ["NoneType", "NoneType", "TypeError"]


@pytest.mark.parametrize("retry", [True, False])
async def test_jobs_of_a_killed_worker_are_retried_on_request(remote, loopback, retry):
    workers = [await remote(f"w{number}", None, "mesh=jobs", f"interface={loopback}") for number in range(3)]
    for worker in workers:
        await worker.ask("serve", service="echo")
    found = []
    async with covey.Node("boss", mesh="jobs", interface=loopback) as boss, asyncio.timeout(60):
        await boss.wait_for_service("echo", 3)
        async for result in boss.map("echo", [b"%d" % number for number in range(3000)], retry=retry):
            found.append(result)
            if len(found) == 300:
                workers[0].driver.program.kill()
    assert sorted(int(result.job) for result in found) == list(range(3000))
    errors = [result.error for result in found if result.error is not None]
    assert all(isinstance(error, ProviderGone) for error in errors)
    if retry:
        assert not errors


async def test_a_job_that_takes_too_long_fails(enter):
    boss, worker = await enter("boss"), await enter("worker")

    async def sleepy(_call):
        await asyncio.sleep(60)

    async with worker.serve("sleep", sleepy):
        await boss.wait_for_service("sleep", timeout=30)
        (found,) = await results(boss.map("sleep", [0], timeout=0.2))
    assert "0.2 s" in str(found.error)


async def test_no_jobs_need_no_worker(enter):
    assert await results((await enter("boss")).map("nobody", [])) == []


async def test_invalid_options_are_refused(enter):
    async def handler(_call):
        pass

    node = await enter("node")
    with pytest.raises(covey.OptionError, match="attempts"):
        node.map("any", [], attempts=0)
    with pytest.raises(covey.OptionError, match="`def` instead of `async def`"):
        node.serve("any", handler, thread=True)


async def test_an_error_of_an_asynchronous_source_reaches_the_caller(enter):
    boss, worker = await enter("boss"), await enter("worker")

    async def source():
        yield 1
        raise OSError("cannot read")

    async with worker.serve("double", double):
        jobs = boss.map("double", source())
        assert (await anext(jobs)).job == 1
        with pytest.raises(OSError, match="cannot read"):
            await anext(jobs)


async def test_a_plain_function_that_returns_a_coroutine_gets_its_whole_limit(enter):
    boss, worker = await enter("boss"), await enter("worker")
    barrier = asyncio.Barrier(4)
    async with worker.serve("meet", lambda _: barrier.wait(), limit=4), asyncio.timeout(60):
        assert sorted(result.value for result in await results(boss.map("meet", range(4)))) == [0, 1, 2, 3]


async def test_jobs_that_shared_workers_with_a_crashing_job_still_succeed(enter):
    boss, worker = await enter("boss"), await enter("worker")
    crashes = asyncio.Queue()

    async def handler(call):
        if call.value == "poison":
            crashes.put_nowait(None)
        if call.value == "poison" or crash_count < 2:
            await asyncio.Event().wait()
        return call.value

    crash_count = 0
    working = asyncio.create_task(results(boss.map("work", ["a", "b", "poison", "c"], retry=True)))
    async with asyncio.timeout(60):
        for crash_count in range(3):
            with suppress(MemoryError):
                async with worker.serve("work", handler, drain=0) as serving:
                    await crashes.get()
                    await until(lambda: crash_count == 2 or len(serving.tasks) == 4)  # noqa: B023 - used at once
                    raise MemoryError
        async with worker.serve("work", handler):
            found = await working
    assert {result.job for result in found if result.error} == {"poison"}


async def test_a_thread_that_outlives_its_timeout_keeps_its_slot(enter):
    boss, stuck = await enter("boss"), await enter("stuck")
    may_return, started = threading.Event(), []

    def hang(call):
        started.append(call.value)
        may_return.wait(60)

    async with stuck.serve("work", hang, limit=1, thread=True) as serving:
        jobs = boss.map("work", [1, 2], timeout=0.05)
        assert isinstance((await anext(jobs)).error, covey.CallTimeout)
        await until(lambda: started)
        await asyncio.sleep(0.1)
        assert len(serving.tasks) == 1
        may_return.set()
        assert (await anext(jobs)).job == 2
        await until(lambda: started == [1, 2])


async def test_a_late_answer_of_a_lost_worker_counts(enter):
    boss, worker = await enter("boss"), await enter("worker")
    calls = []

    async def handler(call):
        calls.append(call)
        await asyncio.Event().wait()

    async with worker.serve("work", handler, drain=0) as serving:
        working = asyncio.create_task(results(boss.map("work", [1], retry=True)))
        await until(lambda: calls)
        ((_, number),) = serving.tasks
    await worker.whisper("boss", encode(Answer(number, b"late")))
    assert [result.value for result in await working] == [b"late"]


async def test_a_caller_learns_that_its_provider_had_lost_it(enter):
    caller, provider = await enter("caller"), await enter("provider")
    async with provider.serve("work", lambda _: asyncio.Event().wait(), drain=0) as serving:
        await caller.wait_for_service("work", timeout=60)
        calling = asyncio.create_task(caller.call("work", timeout=60))
        await until(lambda: serving.tasks)
        services = provider._running.start_services().provider
        services.exited(caller.uuid)
        services.introduce(caller.uuid)
        with pytest.raises(ProviderGone, match="lost contact"):
            await calling


async def test_an_async_handler_that_blocks_gets_one_warning(enter, caplog, monkeypatch):
    monkeypatch.setattr(runner, "_FAST_HANDLER_TIME", -1)
    monkeypatch.setattr(runner, "_MAX_BLOCKING_TIME", -1)
    caller, provider = await enter("caller"), await enter("provider")

    async def handler(_call):
        await asyncio.sleep(0)

    async with provider.serve("work", handler):
        await results(caller.map("work", range(3)))
    assert caplog.text.count("thread=True") == 1


async def test_a_job_with_a_timeout_does_not_wait_at_a_silent_worker(enter, monkeypatch):
    boss, silent, other = await enter("boss"), await enter("silent"), await enter("other")
    async with silent.serve("work", lambda _: asyncio.Event().wait(), limit=1, drain=0) as serving:
        await boss.wait_for_service("work", timeout=60)
        occupying = asyncio.create_task(boss.call("work", timeout=None))
        await until(lambda: serving.tasks)
        working = asyncio.create_task(results(boss.map("work", [1], retry=True, timeout=60)))
        await until(lambda: len(serving.tasks) == 2)
        silence(boss, silent, monkeypatch)
        async with other.serve("work", double), asyncio.timeout(60):
            assert [(result.worker, result.error) for result in await working] == [("other", None)]
        await until(lambda: len(serving.tasks) == 1)
        occupying.cancel()


async def test_without_retry_a_job_that_a_silent_worker_never_starts_fails(enter, monkeypatch, caplog):
    monkeypatch.setattr(jobs_module, "_LONG_SILENCE", 0.0)
    boss, silent = await enter("boss"), await enter("silent")
    async with silent.serve("work", lambda _: asyncio.Event().wait(), limit=1, drain=0) as serving:
        occupying = asyncio.create_task(results(boss.map("work", [0])))
        await until(lambda: serving.tasks)
        working = asyncio.create_task(results(boss.map("work", [1], timeout=0.05)))
        await until(lambda: len(serving.tasks) == 2)
        silence(boss, silent, monkeypatch)
        (result,) = await working
        assert isinstance(result.error, covey.CallTimeout)
        assert "did not start" in str(result.error)
        await until(lambda: len(serving.tasks) == 1 and "keeps its jobs" in caplog.text)
        assert not occupying.done()
    await occupying


async def test_losing_the_last_worker_is_logged(enter, monkeypatch, caplog):
    boss, worker = await enter("boss"), await enter("worker")
    async with boss.map("work", [1], retry=True) as jobs:
        async with worker.serve("work", lambda _: asyncio.Event().wait(), drain=0) as serving:
            working = asyncio.create_task(results(jobs))
            await until(lambda: serving.tasks)
            monkeypatch.setattr(worker_pool, "_WARN_AFTER", 0.01)
            caplog.clear()
        await until(lambda: "no node offers the service 'work'" in caplog.text)
    assert await working == []


async def test_the_warning_for_a_mistyped_service_names_a_similar_one(enter, monkeypatch, caplog):
    monkeypatch.setattr(worker_pool, "_WARN_AFTER", 0.01)
    boss, worker = await enter("boss", settle=0.05), await enter("worker")
    async with worker.serve("window", print):
        await boss.wait_for_service("window", timeout=60)
        async with boss.map("windw", [1]) as jobs:
            working = asyncio.create_task(results(jobs))
            await until(lambda: "no node offers the service 'windw'" in caplog.text)
    assert "did you mean 'window'?" in caplog.text
    assert await working == []


async def test_only_a_long_run_of_short_calls_lets_jobs_queue_at_a_worker(enter, monkeypatch):
    monkeypatch.setattr(runner, "_SHORT_CALL_TIME", 60)
    boss, worker = await enter("boss"), await enter("worker")
    async with worker.serve("double", double) as serving:
        await results(boss.map("double", range(3)))
        assert serving.capacity(allow_queue=True) == 1
        await results(boss.map("double", range(150)))
        assert (serving.capacity(allow_queue=True), serving.capacity()) == (16, 1)
        monkeypatch.setattr(runner, "_SHORT_CALL_TIME", 0)
        await boss.call("double", 1)
        assert serving.capacity(allow_queue=True) == 1


async def test_the_first_worker_to_report_does_not_get_all_jobs(enter, monkeypatch):
    monkeypatch.setattr(timeouts, "FIRST_SLOT", timeouts.Timeout(60, 0))
    monkeypatch.setattr(timeouts, "SLOT", timeouts.Timeout(60, 0))
    monkeypatch.setattr("covey.mesh.services.sender.Sender.is_discovering", False)
    monkeypatch.setattr(timeouts, "OFFERS", timeouts.Timeout(60, 0))
    boss, early, late = await enter("boss"), await enter("early"), await enter("late")
    caller = boss._running.start_services().caller
    capacities = caller.providers.capacities

    async def handler(_call):
        await asyncio.Event().wait()

    async with early.serve("work", handler) as first, late.serve("work", handler) as second:
        await boss.wait_for_service("work", 2, timeout=60)
        for name in ("early", "late"):
            await boss.whisper(name, b"connect")
        await until(lambda: len(capacities) == 2)
        del capacities[late.uuid.int]
        async with boss.map("work", range(6)) as jobs:
            working = asyncio.create_task(results(jobs))
            await until(lambda: first.tasks)
            caller.handle_offers(caller._peer_of(late.uuid), late._running.start_services().provider.offers)
            await until(lambda: len(first.tasks) + len(second.tasks) == 6)
            assert len(first.tasks) == 3
        await working
