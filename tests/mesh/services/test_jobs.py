"""Jobs that are given to all nodes with a service."""

from __future__ import annotations

import asyncio

import pytest

import covey
from covey.errors import ProviderGone, ServiceError
from tests.mesh.conftest import remote

__all__ = ["remote"]


async def results(jobs):
    return [one async for one in jobs]


def double(call):
    if call.value == 13:
        raise ServiceError("unlucky")
    return {"twice": 2 * call.value}


@pytest.mark.integration
async def test_every_job_has_one_result_with_the_job_it_belongs_to(enter):
    boss, one, other = await enter("boss"), await enter("one"), await enter("other")
    async with one.serve("double", double), other.serve("double", double, limit=3):
        await boss.wait_for_service("double", 2, timeout=30)
        found = await results(boss.map("double", range(500)))
    assert sorted(one.job for one in found) == list(range(500))
    (failed,) = [one for one in found if one.error is not None]
    assert (failed.job, failed.error.reason) == (13, "unlucky")
    assert all(one.value == {"twice": 2 * one.job} for one in found if one.error is None)
    assert {one.worker for one in found} == {"one", "other"}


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


async def test_a_worker_that_comes_later_gets_jobs_of_an_asynchronous_source(enter):
    boss, late = await enter("boss"), await enter("late")

    async def source():
        for number in range(20):
            await asyncio.sleep(0)
            yield number

    working = asyncio.create_task(results(boss.map("double", source())))
    await boss.wait_for_peers(1, timeout=30)
    async with late.serve("double", double):
        async with asyncio.timeout(30):
            assert sorted(one.job for one in await working) == list(range(20))


async def test_what_cannot_be_sent_fails_alone(enter):
    boss, worker = await enter("boss"), await enter("worker")
    async with worker.serve("double", double):
        await boss.wait_for_service("double", timeout=30)
        found = await results(boss.map("double", [1, object(), 2]))
    assert sorted(type(one.error).__name__ for one in found) == ["NoneType", "NoneType", "TypeError"]


@pytest.mark.parametrize("retry", [True, False])
async def test_jobs_of_a_killed_worker_are_given_again_if_that_was_asked_for(remote, loopback, retry):
    workers = [await remote(f"w{number}", None, "mesh=jobs", f"interface={loopback}") for number in range(3)]
    for one in workers:
        await one.ask("serve", service="echo")
    found = []
    async with covey.Node("boss", mesh="jobs", interface=loopback) as boss, asyncio.timeout(60):
        await boss.wait_for_service("echo", 3)
        async for result in boss.map("echo", [b"%d" % number for number in range(3000)], retry=retry):
            found.append(result)
            if len(found) == 300:
                workers[0].driver.program.kill()
    assert sorted(int(one.job) for one in found) == list(range(3000))
    errors = [one.error for one in found if one.error is not None]
    assert all(isinstance(one, ProviderGone) for one in errors)
    if retry:
        assert not errors


@pytest.mark.integration
async def test_a_job_that_takes_too_long_fails(enter):
    boss, worker = await enter("boss"), await enter("worker")

    async def sleepy(_call):
        await asyncio.sleep(60)

    async with worker.serve("sleep", sleepy):
        await boss.wait_for_service("sleep", timeout=30)
        (found,) = await results(boss.map("sleep", [0], timeout=0.2))
    assert "0.2 s" in str(found.error)
