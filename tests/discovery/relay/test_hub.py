"""A hub splices two connections on the loopback, and forwards their data."""

import asyncio
import os
import socket
from uuid import UUID

import pytest

from covey.discovery.relay import hub as hub_module
from covey.discovery.relay import passing
from covey.discovery.relay.framing import CallAnswer, Target, member_digest
from covey.discovery.relay.hub import RelayHub, RelayMember
from covey.discovery.relay.sockets import read_exactly
from covey.discovery.relay.wire import (
    NOBODY,
    CallMember,
    Forward,
    Invite,
    JoinByCode,
    Notification,
    Seen,
    Unsealed,
    Wait,
    decode,
    encode,
)

OWN, CALLER, CALLEE = (UUID(int=number) for number in (1, 2, 3))

NONCE = b"n" * 16
LATER = 1000


class Revocable(Unsealed):
    is_revoked = False

    def open(self, data):
        return None if self.is_revoked else data


class Hub:
    def __init__(self):
        self.sealing = Revocable()
        self.sent, self.taken = asyncio.Queue(), []
        self.relay = RelayHub(
            RelayMember(OWN, self.sealing, lambda *call: self.taken.append(call), sequence=lambda: 7),
            lambda client, data: self.sent.put_nowait((client, decode(data, Unsealed()))),
            silence=lambda _client: self.silence,
            backlog=lambda _client: self.backlog,
        )
        self.relay.nonce = self.relay.board.nonce = NONCE
        self.open, self.silence, self.backlog = [], 0.0, 0

    async def connect(self, message):
        """Return the far end of a connection to the hub that begins with a message."""
        with socket.create_server(("127.0.0.1", 0)) as listening:
            near = socket.create_connection(listening.getsockname())
            far, _ = listening.accept()
        for end in (near, far):
            end.setblocking(False)
        self.open.append(near)
        near.send(message)
        self.relay.accept(far)
        return near


@pytest.fixture
async def hub():
    hub = Hub()
    hub.relay.handle_message(b"callee", encode(Wait(CALLEE, 1, NONCE), Unsealed()), "10.0.0.3:700")
    assert await hub.sent.get() == (b"callee", Seen(OWN, 7, "10.0.0.3:700"))
    yield hub
    hub.relay.close()
    await asyncio.sleep(0.01)
    for end in (*hub.open, *(sock for sock, *_ in hub.taken)):
        end.close()


async def joined(hub, sequence=LATER):
    ticket = os.urandom(16)
    calling = await hub.connect(
        encode(CallMember(CALLER, sequence, CALLEE, Target.TOPICS, ticket, 5000, NONCE), Unsealed())
    )
    assert await hub.sent.get() == (
        b"callee",
        Notification(OWN, 7, ticket, Target.TOPICS, CALLER, 5000, "127.0.0.1"),
    )
    answering = await hub.connect(encode(ticket))
    for end in (calling, answering):
        assert await read_exactly(end, 1) == bytes((CallAnswer.JOINED,))
    return calling, answering


@pytest.mark.integration
async def test_what_one_end_sends_the_other_gets_both_ways(hub):
    calling, answering = await joined(hub)
    loop, data = asyncio.get_running_loop(), os.urandom(20 << 20)
    for source, target in ((calling, answering), (answering, calling)):
        sending = asyncio.create_task(loop.sock_sendall(source, data))
        assert await read_exactly(target, len(data)) == data
        await sending
    assert hub.relay.share.forwarded == 2 * len(data)


async def test_when_one_end_closes_so_does_the_other(hub):
    calling, answering = await joined(hub)
    calling.close()
    assert await asyncio.get_running_loop().sock_recv(answering, 1) == b""


async def test_a_call_for_the_hub_itself_is_taken(hub):
    calling = await hub.connect(
        encode(CallMember(CALLER, LATER, OWN, Target.MAILBOX, bytes(16), 5000, NONCE), Unsealed())
    )
    assert await read_exactly(calling, 1) == bytes((CallAnswer.JOINED,))
    ((_, target, address),) = hub.taken
    assert (target, address) == (Target.MAILBOX, "127.0.0.1")


@pytest.mark.parametrize(
    "message",
    [
        encode(CallMember(CALLER, 5, UUID(int=77), Target.MAILBOX, bytes(16), 5000, NONCE), Unsealed()),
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
    inviting = await hub.connect(encode(Invite(CALLER, LATER, 69, NONCE), Unsealed()))
    assert await read_exactly(inviting, 1) == waiting
    assert await read_exactly(await hub.connect(encode(JoinByCode(70))), 1) == bytes((CallAnswer.UNKNOWN,))
    joining = await hub.connect(encode(JoinByCode(69)))
    for end in (inviting, joining):
        assert await read_exactly(end, 1) == joined
    for source, target in ((inviting, joining), (joining, inviting)):
        await loop.sock_sendall(source, b"welcome")
        assert await read_exactly(target, 7) == b"welcome"


async def test_a_recorded_call_to_the_hub_itself_is_refused(hub):
    call = encode(CallMember(CALLER, 1, OWN, Target.MAILBOX, bytes(16), 5000, NONCE), Unsealed())
    assert await read_exactly(await hub.connect(call), 1) == bytes((CallAnswer.JOINED,))
    assert await read_exactly(await hub.connect(call), 1) == bytes((CallAnswer.UNKNOWN,))


@pytest.mark.promise("replays")
async def test_a_request_that_was_recorded_at_another_hub_is_refused(hub):
    invite = encode(Invite(CALLER, LATER, 69, b"x" * 16), Unsealed())
    sock = await hub.connect(invite + invite)
    expected = bytes((CallAnswer.WRONG_NONCE,)) + NONCE + bytes((CallAnswer.UNKNOWN,))
    assert await read_exactly(sock, len(expected)) == expected


async def test_a_ring_is_confirmed_only_when_the_host_of_the_callee_acknowledges_it(hub):
    hub.silence = 1000.0
    call = CallMember(CALLER, 1, CALLEE, Target.MAILBOX, bytes(16), 5000, NONCE)
    reply = asyncio.create_task(read_exactly(await hub.connect(encode(call, Unsealed())), 1))
    await hub.sent.get()
    await asyncio.sleep(0.2)
    assert not reply.done()
    hub.silence = 0.0
    assert await reply == bytes((CallAnswer.WAITING,))


async def test_a_waiting_call_follows_the_callee_to_its_new_connection_and_ends_with_the_last_one(hub):
    call = CallMember(CALLER, 1, CALLEE, Target.TOPICS, bytes(16), 5000, NONCE)
    calling = await hub.connect(encode(call, Unsealed()))
    assert await read_exactly(calling, 1) == bytes((CallAnswer.WAITING,))
    hub.relay.handle_message(b"moved", encode(Wait(CALLEE, 2, NONCE), Unsealed()), "10.0.0.4:700")
    sent = [await hub.sent.get() for _ in range(4)]
    notified = [client for client, message in sent if isinstance(message, Notification)]
    assert notified == [b"callee", b"callee", b"moved"]
    for place in ("10.0.0.3:700", "10.0.0.4:700"):
        hub.relay.handle_disconnect(place)
    assert await read_exactly(calling, 1) == bytes((CallAnswer.UNKNOWN,))


async def test_the_last_bytes_arrive_although_the_receiver_writes_after_the_sender_has_closed(hub):
    calling, answering = await joined(hub)
    loop, data = asyncio.get_running_loop(), os.urandom(1 << 20)

    async def send_and_close():
        await loop.sock_sendall(calling, data)
        calling.shutdown(socket.SHUT_WR)

    sending, received = asyncio.create_task(send_and_close()), b""
    while more := await loop.sock_recv(answering, 20_000):
        received += more
        await loop.sock_sendall(answering, b"ack")
    await sending
    assert received == data


@pytest.mark.parametrize("cause", ["revoked", "dead"])
async def test_a_pair_is_closed_when_its_member_is_revoked_or_an_end_is_dead(hub, cause, monkeypatch):
    if cause == "dead" and not hasattr(socket, "TCP_INFO"):
        pytest.skip("this system does not report unacknowledged data")
    monkeypatch.setattr(hub_module, "_CHECK_INTERVAL", 0.01)
    ends = await joined(hub)
    hub.sealing.is_revoked = cause == "revoked"
    monkeypatch.setattr(passing, "is_unacknowledged", lambda _: cause == "dead")
    for end in ends:
        assert await asyncio.get_running_loop().sock_recv(end, 1) == b""


@pytest.mark.parametrize("obstacle", [None, "revoked", "backlog"])
async def test_datagrams_stop_when_a_member_is_revoked_or_does_not_read(hub, obstacle, monkeypatch):
    monkeypatch.setattr(hub_module, "_CHECK_INTERVAL", 0.0)
    for message in (Wait(CALLER, 1, NONCE), Forward(NOBODY, 0, b"")):
        hub.relay.handle_message(b"caller", encode(message, Unsealed()), "10.0.0.2:700")
        hub.sent.get_nowait()
    hub.sealing.is_revoked = obstacle == "revoked"
    hub.backlog = 10_000 if obstacle == "backlog" else 0
    hub.relay.handle_message(b"caller", encode(Forward(member_digest(CALLER), 0, b"ping")), "10.0.0.2:700")
    assert hub.sent.qsize() == (obstacle is None)


@pytest.mark.parametrize(("silence", "is_alive"), [(0.0, True), (1000.0, False)])
async def test_a_probe_succeeds_if_the_host_of_the_member_acknowledges_it(hub, silence, is_alive):
    for message in (Wait(CALLER, 1, NONCE), Forward(NOBODY, 0, b"")):
        hub.relay.handle_message(b"caller", encode(message, Unsealed()), "10.0.0.2:700")
        hub.sent.get_nowait()
    hub.silence = silence
    assert await hub.relay.probe(CALLER, 0.1) == is_alive
    assert hub.sent.get_nowait() == (b"caller", Forward(member_digest(CALLER), 0, b""))


async def invited(hub, sequence):
    inviting = await hub.connect(encode(Invite(CALLER, sequence, sequence, NONCE), Unsealed()))
    if await read_exactly(inviting, 1) != bytes((CallAnswer.WAITING,)):
        return None
    joining = await hub.connect(encode(JoinByCode(sequence)))
    for end in (inviting, joining):
        await read_exactly(end, 1)
    return inviting, joining


async def test_invitations_count_towards_the_limit_of_their_member(hub):
    assert sum([await invited(hub, number) is not None for number in range(80)]) == 64


@pytest.mark.parametrize("limit", [("_JOINING_TIMEOUT", 0.01), ("_MAX_JOINING_BYTES", 3)])
async def test_a_pair_with_a_non_member_is_limited(hub, limit, monkeypatch):
    monkeypatch.setattr(hub_module, *limit)
    inviting, joining = await invited(hub, 1)
    joining.send(b"too much" * (limit[0] == "_MAX_JOINING_BYTES"))
    assert await asyncio.get_running_loop().sock_recv(inviting, 1) == b""


async def test_a_member_that_is_gone_invites_nobody(hub):
    inviting = await hub.connect(encode(Invite(CALLER, LATER, 69, NONCE), Unsealed()))
    await read_exactly(inviting, 1)
    inviting.close()
    again = await hub.connect(encode(Invite(CALLEE, LATER, 69, NONCE), Unsealed()))
    while await read_exactly(again, 1) == bytes((CallAnswer.BUSY,)):
        again = await hub.connect(encode(Invite(CALLEE, LATER + len(hub.open), 69, NONCE), Unsealed()))
    assert await read_exactly(await hub.connect(encode(JoinByCode(69))), 1) == bytes((CallAnswer.JOINED,))
