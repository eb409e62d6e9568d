"""covey's hidden local sockets and its shared memory give another account no more than the network does."""

import asyncio
import os
import socket
import subprocess
from contextlib import closing
from uuid import uuid4

import pytest

import covey
from covey.mesh.headers import nearby_name
from covey.messaging.events import HandshakeFailure, HandshakeSucceeded
from covey.system.interface_record import Interface
from covey.system.memory import create_memory
from covey.transports.ipc import IpcTransport
from covey.transports.multicast.pgm_sender import probe_receivers
from covey.transports.multicast.siblings import SiblingSocket
from covey.transports.nearby import NearbyTransport
from covey.transports.transport import StreamOptions
from tests.accounts import BOB, machine, root  # noqa: F401
from tests.marks import linux_only
from tests.transports.multicast.test_siblings import FIRST, HERE, SECOND, nak_for

pytestmark = linux_only("only Linux has abstract names and shares memory")


async def test_a_subscriber_does_not_use_a_name_that_another_account_has_taken(machine) -> None:  # noqa: F811
    name = nearby_name(uuid4())
    with machine.user(BOB):
        [taken] = await IpcTransport().listen(name, StreamOptions())
    with taken.sock, socket.create_server((HERE, 0)) as publisher:
        endpoint = f"tcp://{HERE}:{publisher.getsockname()[1]}"
        with await NearbyTransport(name).dial(endpoint, StreamOptions()) as sock:
            assert sock.family == socket.AF_INET


async def test_the_local_socket_of_a_protected_node_requires_the_handshake() -> None:
    options = {"secret": covey.Secret.generate(), "interface": "lo"}
    async with covey.Node("a", **options) as node, covey.Sub() as sub:
        await node.publish("readings", b"1")  # A node opens its sockets when it first needs them.
        events = sub.events()
        await sub.connect(nearby_name(node.uuid))
        async with asyncio.timeout(60):
            while not isinstance(event := await anext(events), HandshakeFailure):
                assert not isinstance(event, HandshakeSucceeded)


def test_another_account_cannot_open_shared_memory(root) -> None:  # noqa: F811
    descriptor = create_memory(4096)
    command = ["cat", f"/proc/{os.getpid()}/fd/{descriptor}"]
    try:
        assert len(subprocess.run(command, capture_output=True).stdout) == 4096
        assert subprocess.run(command, capture_output=True, user=BOB, group=BOB).stdout == b""
    finally:
        os.close(descriptor)


def test_another_account_forwards_naks_but_cannot_pose_as_a_receiver(machine) -> None:  # noqa: F811
    with (
        closing(SiblingSocket(FIRST, 5555, HERE)) as theirs,
        closing(SiblingSocket(SECOND, 5555, HERE)) as ours,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as receiver,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender,
    ):
        receiver.bind((HERE, 0))
        receiver.setblocking(False)
        address = f"{HERE} {receiver.getsockname()[1]}"
        for stated in (address, "nonsense"):
            with machine.user(BOB):
                theirs.forward(nak_for(SECOND), stated)
            packet, source = ours.receive()
            assert packet == nak_for(SECOND)
            assert source != stated
            probe_receivers(sender, Interface("lo", 1, 0, 0, 4, HERE), [source])
        with pytest.raises(BlockingIOError):
            receiver.recv(1)
