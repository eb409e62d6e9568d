"""The explorer's leak check excuses only the attempts to find a lost peer that the manual states."""

import asyncio
from math import inf
from unittest.mock import Mock
from uuid import uuid4

import pytest

from covey.discovery.sighting import Place
from covey.mesh.connections.driver import port_failure
from tests.simulation import simulated
from tests.simulation.explorer.invariants import Invariants


@pytest.mark.parametrize(
    ("reason", "has_seed", "interval", "is_leak"),
    [
        ("expired", False, 6, False),
        ("goodbye", False, 6, True),
        ("expired", True, 6, True),
        ("expired", False, 2, True),
        ("expired", False, 20, True),
    ],
)
@simulated
async def test_endless_port_checks(world, reason, has_seed, interval, is_leak):
    link, peer = world.link(), Mock(uuid=uuid4(), is_alive=False, killed_at=inf)
    place = Place(world.host("gone", link).interface.address, 9, "", 0)
    world.drop(lambda *_: True)

    async def retry():
        while True:
            await asyncio.gather(
                asyncio.create_task(
                    port_failure(place, interval - 0.05, peer.uuid), name="the check of a port"
                ),
                asyncio.sleep(interval),
            )

    process = world.host("seed", link).start(retry())
    other = world.host("other", link).start(asyncio.sleep(0))
    runs = [
        Mock(process=one, node=Mock(peers=list), is_keeper=False, streams=[], present={peer.name}, exits={})
        for one in ([process, other] if has_seed else [process])
    ]
    invariants = Invariants(scenario := Mock(runs={peer.name: peer}))
    invariants.check_exit(runs[0], Mock(peer=peer, reason=reason))
    await asyncio.sleep(0.5)
    await invariants.check_cleanup(runs)
    assert [call.args[0] for call in scenario.timeline.violation.call_args_list] == ["leaks"] * is_leak
