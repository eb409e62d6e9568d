"""A small mesh at rest does no work that it can avoid."""

import asyncio

from covey.discovery.beacon.sockets import BeaconSockets
from tests.simulation import simulated
from tests.simulation.meshes import Mesh


@simulated
async def test_reads_pause_while_nodes_join_but_not_at_rest(world, monkeypatch):
    pauses = []
    pause_reading = BeaconSockets._pause_reading

    def record_pause(sockets, udp, seconds):
        pauses.append(seconds)
        pause_reading(sockets, udp, seconds)

    monkeypatch.setattr(BeaconSockets, "_pause_reading", record_pause)
    mesh = await Mesh(world, "link").start(10)
    pauses.clear()
    await asyncio.sleep(5)
    assert pauses == []
    await mesh.add()
    await mesh.heals()
    await asyncio.sleep(1)
    assert pauses
