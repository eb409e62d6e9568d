"""A stall extends only the periods that it falls into."""

import asyncio

import pytest

from covey.mesh.topics.publishing.stalls import StallLog
from tests.simulation import simulated


@simulated
async def test_a_stall_counts_at_once_and_until_the_loop_has_run_for_the_period(world):
    process = await world.host("publisher", world.link()).start_node()
    stalls = process.call(StallLog)
    process.call(stalls.watch_for, 30)
    process.block(21)
    await asyncio.sleep(20)
    assert process.call(stalls.extend, 10) == pytest.approx(29, abs=0.1)
    await asyncio.sleep(9)
    assert process.call(stalls.extend, 10) == pytest.approx(30, abs=0.1)
    await asyncio.sleep(10)
    assert process.call(stalls.extend, 10) == pytest.approx(10, abs=0.1)
