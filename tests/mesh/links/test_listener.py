"""The listening sockets of a node."""

from __future__ import annotations

import socket
from uuid import UUID

from covey.mesh.links.listener import PeerListener
from covey.mesh.links.ports import Ports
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
