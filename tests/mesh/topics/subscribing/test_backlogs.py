"""The delay of programs that read too slowly, and the rows that a watch builds."""

import asyncio

import pytest

import covey
import covey.blocking
from covey.mesh.topics.host import Backlog
from covey.mesh.topics.subscribing.backlogs import ReportedBacklogs
from covey.mesh.topics.subscribing.traffic import overview
from tests.waiting import until


@pytest.mark.integration
@pytest.mark.parametrize("api", [covey, covey.blocking], ids=["asyncio", "blocking"])
async def test_a_watch_shows_a_backlog_until_it_is_read(loopback, api):
    async def call(target, method, blocking_method, *arguments):
        if api is covey:
            return await getattr(target, method)(*arguments)
        return await asyncio.to_thread(getattr(target, blocking_method), *arguments)

    def delays():
        return {row.topic: row.delay > 1 for row in watch.topics()}

    reader = await asyncio.to_thread(api.Node, "reader", interface=loopback)
    async with covey.Node(interface=loopback) as node, node.traffic(nodes=True) as watch:
        await call(reader, "__aenter__", "__enter__")
        try:
            slow = (
                await asyncio.to_thread(reader.subscribe, "slow")
                if api is not covey
                else reader.subscribe("slow")
            )
            await call(slow, "__aenter__", "__enter__")
            await node.wait_subscribed("slow", timeout=60)
            for topic in ("slow", "slow", "other"):
                await node.publish(topic, 1)
            await call(slow, "__anext__", "__next__")
            await until(lambda: delays() == {"slow": True, "other": False})
            assert [one.uuid for one in watch.nodes() if one.delay] == [reader.uuid]
            await call(slow, "__anext__", "__next__")
            await until(lambda: not any(row.delay for row in watch.topics()))
        finally:
            await call(reader, "__aexit__", "__exit__", None, None, None)


def test_an_invalid_pattern_spoils_no_other_backlog():
    backlogs = ReportedBacklogs(
        [Backlog("a**", is_exact=False, delay=9000), Backlog("b/*", is_exact=False, delay=2000)]
    )
    assert (backlogs.longest, backlogs.delay_of("b/c"), backlogs.delay_of("a")) == (9, 2, 0)


@pytest.mark.integration
async def test_an_overview_can_leave_out_old_quiet_topics(loopback):
    async with covey.Node(interface=loopback) as node:
        for topic in "abcdea":
            await node.publish(topic, 1)
        async with node.traffic() as watch:
            assert [row.topic for row in overview(watch, 2)] == ["a", "e"]
            assert len(overview(watch)) == 5
