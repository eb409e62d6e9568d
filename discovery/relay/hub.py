"""The relay of a gossip hub: accepts calls and answers at the hub's port, and joins them.

One task serves each CALL or INVITE: it waits for the second connection, and then supervises the pair until its end.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from math import inf
from uuid import UUID

from msgspec import field

from covey.errors import CoveyError, ProtocolError
from covey.util import timeouts, timers
from covey.util.bounded import BoundedTable
from covey.util.values import Value

from . import wire
from .datagrams import DatagramClient, DatagramSwitch
from .framing import COMPARE, COMPARE_HEAD, HEAD_SIZE, NONCE_SIZE, CallAnswer
from .passing import Splice, WorkShare
from .sequences import SequenceNumbers
from .sockets import Reception
from .switchboard import MAX_PAIRS, MAX_PENDING_CALLS, Invitations, Switchboard
from .wire import CallMember, HubSealing, Invite, Wait, decode, encode

_INVITATION_TIMEOUT = 600.0
"""Seconds for which a member can wait for a new machine. A person has to carry the code there, and a forgotten
invitation must not stay open."""
_JOINING_TIMEOUT = 60.0
_MAX_JOINING_BYTES = 5 << 20
"""Limits for a pair with a machine that is not a member yet. They suffice for a membership, but not for using the hub
as a tunnel."""
_MAX_BACKLOG = 4096
"""Unsent messages for a client beyond which datagrams are dropped, which leaves room for gossip and calls."""
_CHECK_INTERVAL = 1.0
"""Seconds between checks that both ends of a pair are alive, and that its member still belongs to the mesh. A check may
have to verify a signature, but a revoked member keeps its relayed connections for up to two intervals."""
_ACK_POLL_INTERVAL = 0.05
"""Seconds between checks whether a NOTIFY or probe was acknowledged; the kernel has no event for that."""
Adopt = Callable[[socket.socket, int, str], None]
"""Adopts a connection as if it had arrived at this node's own port. The number is a `Target` or `COMPARE`, and the
string is the caller's address."""
_Partner = asyncio.Future[socket.socket | None]
"""The second connection of a pair; None if the callee has left the hub."""


class RelayMember(Value):
    """This node, as its relay client and the hubs that it runs share it."""

    uuid: UUID
    sealing: HubSealing
    adopt: Adopt
    is_peer: Callable[[UUID], bool] = lambda _uuid: False
    datagrams: DatagramClient = field(default_factory=DatagramClient)
    """Exchanges announcements with other members through the hubs; by default this node opts out."""
    sequence: Callable[[], int] = field(default_factory=SequenceNumbers)
    round_trip: Callable[[UUID], float] = lambda _member: 0.0
    """Returns the seconds of a round trip to a member, for `covey.util.timeouts`."""
    keeps_to_hub: Callable[[UUID], bool] = lambda _member: False
    """Returns whether a member's calls are answered through the hub, even if a dial-back might work."""


class RelayHub(Reception):
    """Relays between members that cannot reach each other. Its `own` node can be called at the hub's port, too.

    Args:
        send: sends a message to a gossip client.
        silence: returns for how long a gossip client's host has been silent, if data to it is unacknowledged.
        backlog: returns the number of unsent messages for a gossip client.
        answer_timeout: how long a call waits for its callee.
        extend_maxrt: gives a gossip client more seconds to acknowledge data.

    Attributes:
        datagrams: forwards announcements between members.
        nonce: identifies this run of the hub in requests.
        share: limits and counts the work of forwarding.
    """

    def __init__(
        self,
        own: RelayMember,
        send: Callable[[bytes, bytes], None],
        silence: Callable[[bytes], float] = lambda _client: 0.0,
        backlog: Callable[[bytes], int] = lambda _client: 0,
        answer_timeout: timeouts.Timeout = timeouts.RELAY_ANSWER,
        extend_maxrt: Callable[[float, bytes], None] = lambda _seconds, _client: None,
    ) -> None:
        super().__init__(self._handle_connection)
        self.datagrams = DatagramSwitch(own.uuid, self._send_datagram, own.datagrams)
        self.nonce = os.urandom(NONCE_SIZE)
        self._own = own
        self._send = send
        self._silence = silence
        self._backlog = backlog
        self._answer_timeout = answer_timeout
        self._loop = asyncio.get_running_loop()
        self.board = Switchboard(self.nonce)
        self.share = WorkShare()
        self._extend_maxrt = extend_maxrt
        self._pending: dict[bytes, tuple[CallMember, str, _Partner]] = {}
        """The calls that wait for their callee by ticket, with the caller's address."""
        self._invitations: Invitations[_Partner] = Invitations()
        self._verified_at: BoundedTable[UUID, float] = BoundedTable(MAX_PAIRS)

    async def probe(self, member: UUID, timeout: float) -> bool:
        """Return whether the kernel of a member that accepts datagrams acknowledges an empty one in time.

        The result comes from this host's kernel, so it holds however little CPU time either process gets.
        """
        self.datagrams.send(member, b"")
        return await self._wait_for_ack(member, timeout)

    async def _wait_for_ack(self, member: UUID, timeout: float) -> bool:
        """Return whether a member's kernel acknowledges what has just been sent to it."""
        sent_at = self._loop.time()
        waited = 0.0
        while waited < timeout:
            await asyncio.sleep(min(_ACK_POLL_INTERVAL, timeout - waited))
            waited = self._loop.time() - sent_at
            if any(self._silence(client) < waited for client in self.board.clients_of(member)):
                return True
        return False

    # -- gossip connections

    def handle_message(self, client: bytes, message: bytes, place: str) -> None:
        """Handle a message that a gossip client at `place`, `host:port`, sent to the relay.

        Raises:
            ProtocolError: it is malformed, or not from the member that it names.
        """
        request = decode(message, self._own.sealing)
        if isinstance(request, wire.Forward):
            self.datagrams.handle_forward(place, request, self._loop.time())
        elif isinstance(request, Wait) and self.board.admit(request):
            self.board.register(request.uuid, client, place)
            self.follow_path(request.uuid)
            is_member = partial(self._may_forward, request.uuid, message[HEAD_SIZE:])
            self.datagrams.register(request.uuid, client, place, is_member)
            seen = wire.Seen(self._own.uuid, self._own.sequence(), place)
            self._send(client, encode(seen, self._own.sealing))
            self._notify_again(request.uuid)

    def follow_path(self, member: UUID) -> None:
        """Adapt the timeout of a member's gossip connections to its round trip."""
        for client in self.board.clients_of(member):
            self._extend_maxrt(timeouts.DEAD_PATH.at(self._own.round_trip(member)), client)

    def handle_disconnect(self, place: str) -> None:
        """Handle the end of the gossip connection from `place`."""
        for member in self.board.unregister(place):
            self._notify_again(member)
        self.datagrams.unregister(place)

    def _may_forward(self, member: UUID, proof: bytes) -> bool:
        """Whether a registered member has not been revoked since. A revoked one is no longer a peer."""
        return self._own.is_peer(member) or self._is_member(member, proof)

    def _send_datagram(self, client: bytes, message: bytes) -> None:
        if self._backlog(client) < _MAX_BACKLOG:
            self._try_send(client, message)

    def _try_send(self, client: bytes, message: bytes) -> bool:
        """Send a message to a gossip client; return False if it has just disconnected, or its queue is full."""
        try:
            self._send(client, message)
        except CoveyError:
            return False
        return True

    def _notify_again(self, member: UUID) -> None:
        """Notify a member again after its connections have changed: the last NOTIFY may have gone to a dead one."""
        for call, address, partner in self._pending.values():
            if call.callee == member and not partner.done():
                self._notify(call, address, partner)

    def _notify(self, call: CallMember, address: str, partner: _Partner) -> None:
        is_notified = False
        for client in self.board.clients_of(call.callee):
            notification = wire.Notification(
                self._own.uuid, self._own.sequence(), call.ticket, call.target, call.uuid, call.port, address
            )
            is_notified |= self._try_send(client, encode(notification, self._own.sealing))
        if not is_notified:
            partner.set_result(None)

    # -- connections to be joined

    async def _handle_connection(self, sock: socket.socket, data: bytes) -> None:
        if data == COMPARE_HEAD:
            self._own.adopt(sock, COMPARE, _address_of(sock))
            return
        request = decode(data, self._own.sealing)
        if isinstance(request, CallMember | Invite) and request.nonce != self.nonce:
            await self._loop.sock_sendall(sock, bytes((CallAnswer.WRONG_NONCE,)) + self.nonce)
            data = await self.read(sock)
            request = decode(data, self._own.sealing)
        if isinstance(request, CallMember | Invite):
            await self._handle_request(sock, request, data[HEAD_SIZE:])
        else:
            partner = None
            if isinstance(request, wire.JoinByCode):
                partner = self._invitations.take(request.number, self._loop.time())
            elif isinstance(request, bytes) and request in self._pending:
                _, _, partner = self._pending[request]
            if partner is None or partner.done():
                await _refuse(sock, CallAnswer.UNKNOWN)
            else:
                partner.set_result(sock)

    async def _handle_request(self, sock: socket.socket, request: CallMember | Invite, proof: bytes) -> None:
        """Serve a member's request; `proof` is its sealed content, which verifies as long as it is a member."""
        if not self.board.admit(request):
            await _refuse(sock, CallAnswer.UNKNOWN)
        elif isinstance(request, CallMember) and request.callee == self._own.uuid:
            await self._loop.sock_sendall(sock, bytes((CallAnswer.JOINED,)))
            self._own.adopt(sock, request.target, _address_of(sock))
        elif not self.board.reserve(request.uuid):
            await _refuse(sock, CallAnswer.BUSY)
        else:
            try:
                if isinstance(request, CallMember):
                    await self._call(sock, request, proof)
                else:
                    await self._invite(sock, request, proof)
            finally:
                self.board.release(request.uuid)

    async def _call(self, sock: socket.socket, call: CallMember, proof: bytes) -> None:
        if len(self._pending) >= MAX_PENDING_CALLS or call.ticket in self._pending:
            await _refuse(sock, CallAnswer.BUSY)
            return
        partner: _Partner = self._loop.create_future()
        pending = call, _address_of(sock), partner
        self._pending[call.ticket] = pending
        with ExitStack() as stack:
            stack.callback(self._pending.pop, call.ticket)
            self._notify(*pending)
            confirming = asyncio.create_task(self._confirm(sock, call.callee), name="notice to a callee")
            stack.callback(confirming.cancel)
            timeout = self._answer_timeout.following(partial(self._round_trip, call))
            other = await _wait_for_partner(sock, partner, timeout)
        if other is None:
            await _refuse(sock, CallAnswer.UNKNOWN)
        else:
            await self._join((sock, other), call, proof)

    def _round_trip(self, request: CallMember | Invite) -> float:
        """Return the round trip to the slower end. The caller's delays an answer too, as the callee first dials it."""
        members = (request.uuid, request.callee) if isinstance(request, CallMember) else (request.uuid,)
        return max(map(self._own.round_trip, members))

    async def _confirm(self, sock: socket.socket, callee: UUID) -> None:
        """Reply WAITING once the callee's kernel has acknowledged the NOTIFY, as it does for a stopped process."""
        await self._wait_for_ack(callee, inf)
        with suppress(OSError):
            sock.send(bytes((CallAnswer.WAITING,)))  # Nothing was forwarded yet, so there is room.

    async def _invite(self, sock: socket.socket, invite: Invite, proof: bytes) -> None:
        partner: _Partner = self._loop.create_future()
        if not self._invitations.offer(invite.number, partner):
            await _refuse(sock, CallAnswer.BUSY)
            return
        try:
            await self._loop.sock_sendall(sock, bytes((CallAnswer.WAITING,)))
            other = await _wait_for_partner(sock, partner, lambda: _INVITATION_TIMEOUT)
        finally:
            self._invitations.withdraw(invite.number, partner)
        assert other is not None, "only calls end without a partner"
        with other:
            if self._own.sealing.open(proof) is None:
                raise ProtocolError("the inviting member was revoked")
            async with timers.timeout(_JOINING_TIMEOUT):
                await self._join((other, sock), invite, proof, _MAX_JOINING_BYTES)

    async def _join(
        self,
        ends: tuple[socket.socket, socket.socket],
        request: CallMember | Invite,
        proof: bytes,
        max_bytes: float = inf,
    ) -> None:
        """Forward between two connections until they end, or the member that asked for it is revoked."""
        splice = Splice(ends, self.share, max_bytes)
        try:
            for end in ends:
                end.send(bytes((CallAnswer.JOINED,)))  # Nothing was forwarded yet, so there is room.
            while True:
                await asyncio.wait((splice.closed,), timeout=_CHECK_INTERVAL)
                if splice.closed.done() or not self._is_member(request.uuid, proof):
                    return
                splice.check(timeouts.DEAD_PATH.at(self._round_trip(request)))
        finally:
            splice.close()

    def _is_member(self, member: UUID, proof: bytes) -> bool:
        """Whether a request still verifies. Signatures are expensive, so one check covers all pairs of a member."""
        now = self._loop.time()
        if now >= self._verified_at.get(member, -inf) + _CHECK_INTERVAL:
            if self._own.sealing.open(proof) is None:
                return False
            self._verified_at[member] = now
        return True


async def _wait_for_partner(
    sock: socket.socket, partner: _Partner, timeout: Callable[[], float]
) -> socket.socket | None:
    """Return the result of `partner`. Raises EOFError if it takes too long, or `sock` is closed by its other end."""
    closed = asyncio.create_task(_wait_closed(sock), name="relay connection without a partner")
    try:
        try:
            with suppress(TimeoutError):
                async with timers.growing_timeout(timeout):
                    await asyncio.wait((partner, closed), return_when=asyncio.FIRST_COMPLETED)
        finally:
            partner.cancel()
            closed.cancel()
            await asyncio.wait((closed,))  # The loop must stop watching the socket before that is closed.
    except asyncio.CancelledError:
        if not partner.cancelled() and (other := partner.result()) is not None:
            other.close()
        raise
    if partner.cancelled():
        raise EOFError("nobody answered")
    return partner.result()


async def _wait_closed(sock: socket.socket) -> None:
    with suppress(OSError):
        await asyncio.get_running_loop().sock_recv(sock, 1)  # The other end has nothing to send.


async def _refuse(sock: socket.socket, answer: CallAnswer) -> None:
    await asyncio.get_running_loop().sock_sendall(sock, bytes((answer,)))
    sock.close()


def _address_of(sock: socket.socket) -> str:
    """Return the address of a connection's other end, without the prefix of IPv4 addresses on IPv6 sockets."""
    host: str = sock.getpeername()[0]
    return host.removeprefix("::ffff:")
