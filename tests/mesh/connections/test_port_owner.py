"""An open port counts only for the node that owns it."""

from __future__ import annotations

import asyncio
from uuid import uuid4

import pytest

from covey.mesh.connections.probe import Prober
from covey.mesh.peers.actions import Evidence


@pytest.mark.parametrize("relay", [True, False])
async def test_a_probe_is_refused_by_another_node(enter, relay):
    node = await enter("heir", relay=relay)
    results = asyncio.Queue()
    async with asyncio.TaskGroup() as tasks:
        prober = Prober(tasks, lambda _uuid, found: found is Evidence.ACCEPTS or results.put_nowait(found))
        for uuid, expected in ((uuid4(), Evidence.REFUSED), (node.uuid, Evidence.GREETS)):
            prober.probe(uuid, node.endpoint, 30.0)
            assert await results.get() is expected
