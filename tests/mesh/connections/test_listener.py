"""The listening sockets of a node."""

import asyncio
import socket
from contextlib import ExitStack
from unittest.mock import Mock
from uuid import UUID

from covey.mesh.connections.listener import Mailbox, PeerListener
from covey.mesh.connections.ports import Ports
from covey.messaging import Dealer, XPub


async def test_listens_on_the_reserved_ports() -> None:
    ports = Ports(["127.0.0.1"])
    numbers = ports.port, ports.topics_port
    listener = PeerListener(UUID(int=1), None, XPub(), Mock())
    await listener.open(ports)
    ports.close()
    for port in numbers:
        with socket.create_connection(("127.0.0.1", port), timeout=60):
            pass
    await listener.close()


async def test_the_kernel_accepts_the_probes_of_many_peers_while_the_process_is_busy():
    ports = Ports(["127.0.0.1"])
    listener = PeerListener(UUID(int=1), None, XPub(), Mock())
    await listener.open(ports)
    with ExitStack() as stack:
        # The event loop does not run meanwhile, so a connection beyond the backlog would time out.
        for _ in range(300):
            stack.enter_context(socket.create_connection(("127.0.0.1", ports.port), timeout=60))
    await listener.close()


async def test_a_sender_that_was_replaced_by_an_abandoned_connection_is_heard_again():
    async with (
        Mailbox(Mock(intercept=lambda _batch: False), router_handover=True) as mailbox,
        Dealer(routing_id=b"a") as current,
    ):
        endpoint = await mailbox.bind("tcp://127.0.0.1:*")
        await current.connect(endpoint)
        await current.send(b"first")
        assert await mailbox.recv_multipart() == [b"a", b"first"]
        async with Dealer(routing_id=b"a") as abandoned:
            await abandoned.connect(endpoint)
            await abandoned.send(b"late")
            assert await mailbox.recv_multipart() == [b"a", b"late"]

        receiving = asyncio.create_task(mailbox.recv_multipart())
        while not receiving.done():
            await current.send(b"again")
            await asyncio.wait([receiving], timeout=0.05)
        assert receiving.result() == [b"a", b"again"]
