"""The relay of a gossip hub: accepts calls and answers at the hub's port, and joins them."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from uuid import UUID

from covey.errors import CoveyError

from .invitations import Invitations
from .passing import Passage, WorkShare
from .switchboard import PATIENCE, Switchboard
from .wire import (
    HEAD_SIZE,
    CallAnswer,
    CallMember,
    HubSealing,
    Invite,
    JoinByCode,
    Ring,
    Seen,
    Target,
    Wait,
    content_size,
    decode,
    encode,
)

_log = logging.getLogger(__name__)
_MOST_UNHEARD = 64
"""Connections at a time whose request has not arrived."""
_LONGEST_INVITATION = 600.0
"""Seconds for which a member can wait for a new machine."""
Take = Callable[[socket.socket, Target, str], None]
"""Takes a connection from a member as if it had come to this node's own port; the text is the member's address."""


class RelayHub:
    """Joins members that cannot reach each other.

    Args:
        own: the uuid of this node, which can be called at the hub's port, too.
        sealing: seals and opens messages.
        sequence: returns the sequence of the next message.
        send: sends a message to a gossip client.
        take: takes calls for this node.
        patience: seconds for which a call waits for its callee.
    """

    def __init__(
        self,
        own: UUID,
        sealing: HubSealing,
        sequence: Callable[[], int],
        send: Callable[[bytes, bytes], None],
        take: Take,
        patience: float = PATIENCE,
    ) -> None:
        self._own = own
        self._sealing = sealing
        self._sequence = sequence
        self._send = send
        self._take = take
        self._board: Switchboard[socket.socket] = Switchboard(patience)
        self._share = WorkShare()
        self._passages: set[Passage] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._unheard: dict[asyncio.Task[None], None] = {}
        """Those whose request has not arrived, the oldest first."""
        self._invitations: Invitations[asyncio.Future[socket.socket]] = Invitations()
        self._inviting: set[asyncio.Task[None]] = set()
        self._passed = 0

    @property
    def octets(self) -> int:
        """Number of octets that were passed."""
        return self._passed + sum(one.octets for one in self._passages)

    def heard(self, client: bytes, message: bytes, place: str) -> None:
        """Handle a message that a gossip client at `place`, `host:port`, sent to the relay.

        Raises:
            ProtocolError: it is malformed, or not from the member that it names.
        """
        request = decode(message, self._sealing)
        if isinstance(request, Wait) and self._board.wait(request, client, place):
            self._send(client, encode(Seen(self._own, self._sequence(), place), self._sealing))

    def gone(self, place: str) -> None:
        """Handle the end of the gossip connection from `place`."""
        self._board.leave(place)

    def accept(self, sock: socket.socket) -> None:
        """Handle a connection that begins with a call or an answer; of too many silent ones, drop the oldest."""
        if len(self._unheard) >= _MOST_UNHEARD:
            oldest = next(iter(self._unheard))
            del self._unheard[oldest]
            oldest.cancel()
        task = asyncio.create_task(self._serve(sock), name="relayed connection")
        self._unheard[task] = None
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda done: sock.close() if done.cancelled() else None)

    async def _serve(self, sock: socket.socket) -> None:
        task = asyncio.current_task()
        assert task is not None
        try:
            async with asyncio.timeout(PATIENCE):
                data = await read_message(sock)
            self._unheard.pop(task, None)
            request = decode(data, self._sealing)
            if isinstance(request, CallMember):
                await self._call(request, sock)
                return
            if isinstance(request, Invite):
                task = asyncio.create_task(self._invite(request, sock), name="invitation at a hub")
                self._inviting.add(task)
                task.add_done_callback(self._inviting.discard)
                return
            if isinstance(request, JoinByCode):
                await self._join_member(request, sock)
                return
            if isinstance(request, bytes) and (found := self._board.answer(request)) is not None:
                await self._join(*found, sock)
                return
        except (OSError, EOFError, TimeoutError, CoveyError) as error:
            _log.debug("a relayed connection: %s", error)
        self._unheard.pop(task, None)
        sock.close()

    async def _call(self, call: CallMember, sock: socket.socket) -> None:
        loop, address = asyncio.get_running_loop(), address_of(sock)
        if call.callee == self._own:
            await loop.sock_sendall(sock, bytes((CallAnswer.JOINED,)))
            self._take(sock, call.target, address)
            return
        callee = self._board.call(call, sock, loop.time())
        if isinstance(callee, CallAnswer):
            await self._refuse(sock, callee)
            return
        ring = Ring(self._own, self._sequence(), call.ticket, call.target, call.uuid, call.port, address)
        try:
            self._send(callee, encode(ring, self._sealing))
        except CoveyError:  # it is gone
            self._board.give_up(call.ticket)
            await self._refuse(sock, CallAnswer.UNKNOWN)
            return
        loop.call_later(self._board.patience, self._give_up)

    async def _invite(self, request: Invite, sock: socket.socket) -> None:
        """Let a member wait for a new machine, until either comes to an end."""
        joined: asyncio.Future[socket.socket] = asyncio.get_running_loop().create_future()
        if not self._invitations.offer(request, joined):
            await self._refuse(sock, CallAnswer.BUSY)
            return
        ended = asyncio.create_task(_ended(sock), name="end of an invitation")
        try:
            await asyncio.get_running_loop().sock_sendall(sock, bytes((CallAnswer.WAITING,)))
            await asyncio.wait(
                (joined, ended), timeout=_LONGEST_INVITATION, return_when=asyncio.FIRST_COMPLETED
            )
        except OSError as error:
            _log.debug("an invitation: %s", error)
        finally:
            self._invitations.withdraw(request.number, joined)
            ended.cancel()
            await asyncio.wait((ended,))  # it watches the socket
            if not joined.done():
                sock.close()
        if joined.done():
            self._board.began(request.uuid)
            await self._join(request.uuid, joined.result(), sock)

    async def _join_member(self, request: JoinByCode, sock: socket.socket) -> None:
        """Join a new machine with the member that invites it."""
        found = self._invitations.take(request.number, asyncio.get_running_loop().time())
        if found is None:
            await self._refuse(sock, CallAnswer.UNKNOWN)
        else:
            found[1].set_result(sock)

    async def _refuse(self, sock: socket.socket, verdict: CallAnswer) -> None:
        with suppress(OSError):
            await asyncio.get_running_loop().sock_sendall(sock, bytes((verdict,)))
        sock.close()

    def _give_up(self) -> None:
        for sock in self._board.handle_timeout(asyncio.get_running_loop().time()):
            sock.close()

    async def _join(self, caller: UUID, calling: socket.socket, answering: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        try:
            for one in (calling, answering):
                await loop.sock_sendall(one, bytes((CallAnswer.JOINED,)))
        except OSError:  # the caller was answered directly
            self._board.ended(caller)
            calling.close()
            answering.close()
            return

        def ended() -> None:
            self._passages.discard(passage)
            self._passed += passage.octets
            self._board.ended(caller)

        passage = Passage((calling, answering), self._share, ended)
        self._passages.add(passage)

    def close(self) -> None:
        """End all joined connections."""
        for task in (*self._tasks, *self._inviting):
            task.cancel()
        for passage in list(self._passages):
            passage.close()
        for sock in self._board.handle_timeout(float("inf")):
            sock.close()


async def _ended(sock: socket.socket) -> None:
    """Return when the other end has closed a connection on which it has nothing to say."""
    with suppress(OSError):
        await asyncio.get_running_loop().sock_recv(sock, 1)


async def read_message(sock: socket.socket) -> bytes:
    """Return the message with which a connection begins.

    Raises:
        ProtocolError: it begins with something else.
        EOFError: it ended.
        OSError: it broke.
    """
    head = await read_exactly(sock, HEAD_SIZE)
    return head + await read_exactly(sock, content_size(head))


async def read_exactly(sock: socket.socket, size: int) -> bytes:
    """Return the next `size` octets. Raises EOFError or OSError if the connection ends before."""
    loop, data = asyncio.get_running_loop(), b""
    while len(data) < size:
        more = await loop.sock_recv(sock, size - len(data))
        if not more:
            raise EOFError("the connection ended")
        data += more
    return data


def address_of(sock: socket.socket) -> str:
    """Return the address of a connection's other end, without the prefix of IPv4 addresses on IPv6 sockets."""
    host: str = sock.getpeername()[0]
    return host.removeprefix("::ffff:")
