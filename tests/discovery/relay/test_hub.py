"""A hub joins two connections on the loopback, and passes what they send."""

from __future__ import annotations

import asyncio
import os
import socket
from uuid import UUID

import pytest

from covey.discovery.relay.hub import RelayHub, read_exactly
from covey.discovery.relay.wire import (
    CallAnswer,
    CallMember,
    Invite,
    JoinByCode,
    Ring,
    Seen,
    Target,
    Unsealed,
    Wait,
    decode,
    encode,
)

OWN, CALLER, CALLEE = (UUID(int=number) for number in (1, 2, 3))


class Hub:
    def __init__(self):
        self.sent, self.taken = asyncio.Queue(), []
        self.relay = RelayHub(
            OWN,
            Unsealed(),
            lambda: 7,
            lambda client, data: self.sent.put_nowait((client, decode(data, Unsealed()))),
            lambda *call: self.taken.append(call),
        )
        self.open = []

    async def connect(self, message):
        """Return the far end of a connection to the hub that begins with a message."""
        with socket.create_server(("127.0.0.1", 0)) as listening:
            near = socket.create_connection(listening.getsockname())
            far, _ = listening.accept()
        for one in (near, far):
            one.setblocking(False)
        self.open.append(near)
        near.send(message)
        self.relay.accept(far)
        return near


@pytest.fixture
async def hub():
    hub = Hub()
    hub.relay.heard(b"callee", encode(Wait(CALLEE, 1), Unsealed()), "10.0.0.3:700")
    assert await hub.sent.get() == (b"callee", Seen(OWN, 7, "10.0.0.3:700"))
    yield hub
    hub.relay.close()
    for one in (*hub.open, *(sock for sock, *_ in hub.taken)):
        one.close()


async def joined(hub, sequence=1):
    ticket = os.urandom(16)
    calling = await hub.connect(
        encode(CallMember(CALLER, sequence, CALLEE, Target.TOPICS, ticket, 5000), Unsealed())
    )
    assert await hub.sent.get() == (b"callee", Ring(OWN, 7, ticket, Target.TOPICS, CALLER, 5000, "127.0.0.1"))
    answering = await hub.connect(encode(ticket))
    for one in (calling, answering):
        assert await read_exactly(one, 1) == bytes((CallAnswer.JOINED,))
    return calling, answering


@pytest.mark.integration
async def test_what_one_end_sends_the_other_gets_both_ways(hub):
    calling, answering = await joined(hub)
    loop, data = asyncio.get_running_loop(), os.urandom(20 << 20)
    for source, target in ((calling, answering), (answering, calling)):
        sending = asyncio.create_task(loop.sock_sendall(source, data))
        assert await read_exactly(target, len(data)) == data
        await sending
    assert hub.relay.octets == 2 * len(data)


async def test_when_one_end_closes_so_does_the_other(hub):
    calling, answering = await joined(hub)
    calling.close()
    assert await asyncio.get_running_loop().sock_recv(answering, 1) == b""


async def test_a_call_for_the_hub_itself_is_taken(hub):
    calling = await hub.connect(
        encode(CallMember(CALLER, 1, OWN, Target.MAILBOX, bytes(16), 5000), Unsealed())
    )
    assert await read_exactly(calling, 1) == bytes((CallAnswer.JOINED,))
    ((_, target, address),) = hub.taken
    assert (target, address) == (Target.MAILBOX, "127.0.0.1")


@pytest.mark.parametrize(
    "message",
    [
        encode(CallMember(CALLER, 5, UUID(int=77), Target.MAILBOX, bytes(16), 5000), Unsealed()),
        encode(bytes(16)),
        b"GET / HTTP/1.1\r\n\r\n",
        b"CVL\x01\x01\xff\xff",
    ],
)
async def test_what_leads_nowhere_is_closed(hub, message):
    sock = await hub.connect(message)
    try:
        assert await asyncio.get_running_loop().sock_recv(sock, 10) in (b"", bytes((CallAnswer.UNKNOWN,)))
    except ConnectionResetError:
        pass


async def test_silent_connections_keep_nobody_from_calling(hub):
    silent = [await hub.connect(b"") for _ in range(100)]
    await joined(hub)
    assert await asyncio.get_running_loop().sock_recv(silent[0], 1) == b""


async def test_a_new_machine_is_joined_with_the_member_that_invites_it(hub):
    loop, waiting, joined = (
        asyncio.get_running_loop(),
        bytes((CallAnswer.WAITING,)),
        bytes((CallAnswer.JOINED,)),
    )
    inviting = await hub.connect(encode(Invite(CALLER, 1, 69), Unsealed()))
    assert await read_exactly(inviting, 1) == waiting
    assert await read_exactly(await hub.connect(encode(JoinByCode(70))), 1) == bytes((CallAnswer.UNKNOWN,))
    joining = await hub.connect(encode(JoinByCode(69)))
    for one in (inviting, joining):
        assert await read_exactly(one, 1) == joined
    for source, target in ((inviting, joining), (joining, inviting)):
        await loop.sock_sendall(source, b"welcome")
        assert await read_exactly(target, 7) == b"welcome"


async def test_a_member_that_is_gone_invites_nobody(hub):
    inviting = await hub.connect(encode(Invite(CALLER, 1, 69), Unsealed()))
    await read_exactly(inviting, 1)
    inviting.close()
    again = await hub.connect(encode(Invite(CALLEE, 1, 69), Unsealed()))
    while await read_exactly(again, 1) == bytes((CallAnswer.BUSY,)):
        again = await hub.connect(encode(Invite(CALLEE, len(hub.open), 69), Unsealed()))
    assert await read_exactly(await hub.connect(encode(JoinByCode(69))), 1) == bytes((CallAnswer.JOINED,))
