"""The listening sockets of a node."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from uuid import UUID

from covey.mesh.connections.listener import PeerListener
from covey.mesh.connections.ports import Ports
from covey.messaging import XPub


async def test_listens_on_the_reserved_ports() -> None:
    ports = Ports(["127.0.0.1"])
    numbers = ports.port, ports.topics_port
    listener = PeerListener(UUID(int=1), None, XPub())
    await listener.open(ports)
    ports.close()
    for port in numbers:
        with socket.create_connection(("127.0.0.1", port), timeout=60):
            pass
    await listener.close()


async def test_the_kernel_accepts_the_probes_of_many_peers_while_the_process_is_busy():
    ports = Ports(["127.0.0.1"])
    listener = PeerListener(UUID(int=1), None, XPub())
    await listener.open(ports)
    with ExitStack() as stack:
        # The event loop does not run meanwhile, so a connection beyond the backlog would time out.
        for _ in range(300):
            stack.enter_context(socket.create_connection(("127.0.0.1", ports.port), timeout=10))
    await listener.close()
