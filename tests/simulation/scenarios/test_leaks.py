"""Only those attempts to find a lost peer that the manual states go on, and the leak check excuses no others."""

import asyncio
import socket
from math import inf
from unittest.mock import MagicMock, Mock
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
        MagicMock(process=one, node=Mock(peers=list), is_keeper=False, streams=[], present={peer.name})
        for one in ([process, other] if has_seed else [process])
    ]
    layout = Mock(round_trip=0.0, is_slow=False, is_thin=False, has_clock_offsets=False)
    scenario = Mock(runs={peer.name: peer}, layout=layout)
    invariants = Invariants(scenario)
    invariants.check_exit(runs[0], Mock(peer=peer, reason=reason))
    await asyncio.sleep(0.5)
    await invariants.check_cleanup(runs)
    assert [call.args[0] for call in scenario.timeline.violation.call_args_list] == ["leaks"] * is_leak


@pytest.mark.parametrize("refuses", [False, True])
@pytest.mark.parametrize(("is_routed", "uses_seed"), [(False, False), (False, True), (True, True)])
@pytest.mark.usefixtures("open_mesh")  # In a protected mesh, the seed also looks for its clients' neighbours.
@simulated
async def test_a_lone_seed_keeps_looking_for_a_silent_client(world, is_routed, uses_seed, refuses):
    seed = await world.host("seed", world.backbone).start_node(discover="beacon", gossip_bind="tcp://*:5670")
    client = await world.host("client", world.backbone).start_node(discover="beacon", seeds="seed")
    host = world.host("lost", world.link(routed=True) if is_routed else world.backbone)
    lost = await host.start_node(discover="beacon", seeds=["seed"] if uses_seed else [])
    await asyncio.sleep(10)
    assert len(seed.node.peers()) == len(client.node.peers()) == 2
    if refuses:
        lost.kill()
    else:
        world.drop(lambda packet, to: host in (packet.sender, to))
    await asyncio.sleep(420)
    packets = world.capture()
    await asyncio.sleep(70)  # Attempts are at most 60 s apart.
    senders = {packet.sender for _, packet in packets if packet.destination[0] == host.address} - {host}
    assert senders == ({seed.host} if uses_seed and not refuses else set())


@simulated
async def test_a_publisher_that_stalled_in_a_handshake_closes_the_connection_of_a_vanished_host(world):
    link = world.link()
    publisher = await world.host("publisher", link).start_node(trust="open")
    subscriber = world.host("subscriber", link)
    port = publisher.node._runtime.ports.topics_port
    greeting = b"\xff" + bytes(8) + b"\x7f\x03\x01" + b"NULL".ljust(52, b"\0")
    ready = b"\x04\x19\x05READY\x0bSocket-Type\0\0\0\x03SUB"

    async def greet():
        with socket.socket() as sock:
            sock.setblocking(False)
            await asyncio.get_running_loop().sock_connect(sock, (publisher.host.address, port))
            sock.send(greeting + ready)
            await asyncio.sleep(1000)

    publisher.stop()
    subscriber.start(greet())
    await asyncio.sleep(2)
    subscriber.unplug()
    publisher.resume()
    await asyncio.sleep(1)
    assert publisher.host.connections
    await asyncio.sleep(90)
    assert not publisher.host.connections
