"""The relay client: makes this member reachable through its hubs, and calls other members through theirs."""

import asyncio
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from uuid import UUID

from msgspec import Struct

from covey.errors import ProtocolError
from covey.system.descriptors import closing_on_error
from covey.transports.lookup import SocketAddress, lookup
from covey.util import timeouts, timers
from covey.util.logs import get_logger

from ..announce.retry_schedule import RetrySchedule
from . import wire
from .answers import Answers
from .framing import UNKNOWN_NONCE, CallAnswer, Target
from .hub import RelayHub, RelayMember
from .sequences import ReplayWindow
from .sockets import abandon, connect, first_connected, read_exactly, send_request
from .wire import Notification, Seen

_log = get_logger(__name__)
_NEXT_HUB_DELAY = 0.25
"""Seconds before the next hub is tried as well, unless the previous one fails sooner. As between addresses in RFC 8305,
a dead hub then costs little time, and a healthy one no second connection."""
_REFUSAL_TIME = 0.1
_MAX_REFUSAL_TIME = 1.0
"""Seconds, plus two round trips, in which a running hub refuses a call. A lost SYN makes the round trip seem long."""
_MAX_ANSWERS = 64
"""The calls that this node answers at once. Each takes a socket, and other nodes decide how many there are."""
_MAX_HUBS = 1024
"""The hubs whose sequence numbers are remembered, against replays. It only bounds the memory."""
_RoundTrip = Callable[[], float]


class Hub(Struct, eq=False):
    """A hub through which members can be called.

    Attributes:
        nonce: the value that it expects in requests.
        sees: the `host:port` at which it sees this node; empty until it has confirmed the registration.
        send: sends a frame on the gossip connection; None unless the hub forwards datagrams.
        extend_maxrt: gives the gossip connection more seconds for its data to be acknowledged.
        rtt: the seconds from `added_at` until it confirmed the registration.
    """

    address: SocketAddress
    nonce: bytes = UNKNOWN_NONCE
    uuid: UUID | None = None
    sees: str = ""
    send: Callable[[bytes], None] | None = None
    added_at: float = 0.0
    rtt: float = 0.0
    extend_maxrt: Callable[[float], None] | None = None

    @property
    def host(self) -> str:
        """Its numeric address."""
        return str(self.address[1][0])


class RelayClient:
    """Calls other members through hubs, and answers their calls.

    Args:
        port: the port of this node's mailbox.
        answers: matches the connections of callees that dial back.

    Attributes:
        hubs: an entry for each gossip connection to a hub, and for each hub that this node runs.
    """

    def __init__(self, own: RelayMember, port: int, answers: Answers, retries: RetrySchedule) -> None:
        self.own = own
        self.datagrams = own.datagrams
        self.hubs: list[Hub] = []
        self._port = port
        self._answers = answers
        self._replay = ReplayWindow(_MAX_HUBS)
        self._own_hubs: list[RelayHub] = []
        self._direct_answers = retries.direct_answer
        self._answering: dict[tuple[SocketAddress, bytes], asyncio.Task[None]] = {}

    # -- hubs of this node

    @property
    def seen_at(self) -> tuple[str, ...]:
        """The addresses, `host:port`, at which hubs see this node."""
        return tuple(dict.fromkeys(hub.sees for hub in self.hubs if hub.sees))

    @property
    def relayed(self) -> int:
        """Bytes that the hubs of this node have forwarded between other members."""
        return sum(relay.share.forwarded for relay in self._own_hubs)

    def add_hub(
        self,
        address: SocketAddress,
        nonce: bytes,
        send: Callable[[bytes], None] | None = None,
        extend_maxrt: Callable[[float], None] | None = None,
    ) -> Hub:
        """Add and return the entry for a new gossip connection."""
        now = asyncio.get_running_loop().time()
        hub = Hub(address, nonce, send=send, added_at=now, extend_maxrt=extend_maxrt)
        self.hubs.append(hub)
        return hub

    def remove_hub(self, hub: Hub) -> None:
        """Remove the entry for a gossip connection that has ended."""
        self.hubs.remove(hub)
        if hub.send is not None:
            self.datagrams.remove_hub(hub.send)

    def registration(self, hub: Hub) -> bytes:
        """Return the message that registers this node with a hub, so that it can be called there."""
        return wire.encode(wire.Wait(self.own.uuid, self.own.sequence(), hub.nonce), self.own.sealing)

    def handle_message(self, hub: Hub, data: bytes) -> None:
        """Handle a message from a hub."""
        try:
            message = wire.decode(data, self.own.sealing)
        except ProtocolError as error:  # It is malformed, or sealed with a secret that is not in use now.
            _log.debug("a message from the hub at %s: %s", hub.host, error)
            return
        if isinstance(message, wire.Forward) and hub.uuid is not None:
            self.datagrams.handle_forward(hub.uuid, message)
        if not isinstance(message, Seen | Notification):
            return
        if not self._replay.accept(message.uuid, message.sequence):
            return
        is_busy = len(self._answering) >= _MAX_ANSWERS
        if isinstance(message, Seen):
            hub.uuid = message.uuid
            hub.sees = message.place
            hub.rtt = hub.rtt or asyncio.get_running_loop().time() - hub.added_at
            self.follow_path(hub.uuid)
            if hub.send is not None:
                self.datagrams.add_hub(hub.uuid, hub.send)
        elif (key := (hub.address, message.ticket)) not in self._answering and not is_busy:
            task = asyncio.create_task(self._answer(hub, message), name="answer to a relayed call")
            self._answering[key] = task
            task.add_done_callback(lambda _: self._answering.pop(key))

    def follow_path(self, member: UUID) -> None:
        """Adapt the gossip connections with a member to its round trip. Otherwise a full queue would break them."""
        for hub in self.hubs:
            if hub.extend_maxrt is not None and hub.uuid == member:
                hub.extend_maxrt(timeouts.DEAD_PATH.at(self.own.round_trip(member)))
        for relay in self._own_hubs:
            relay.follow_path(member)

    def is_hub_of(self, member: UUID) -> bool:
        """Whether a member is registered at a hub that this node runs."""
        return any(relay.board.clients_of(member) for relay in self._own_hubs)

    def own_hub_of(self, member: UUID) -> RelayHub | None:
        """Return the hub that this node runs and that forwards datagrams to a member."""
        return next((relay for relay in self._own_hubs if relay.datagrams.serves(member)), None)

    def add_own_hub(self, relay: RelayHub, address: SocketAddress) -> None:
        """Call the clients of a relay that this node runs through that relay."""
        self._own_hubs.append(relay)
        self.datagrams.switches.append(relay.datagrams)
        self.hubs.append(Hub(address, relay.nonce, self.own.uuid))

    def close(self) -> None:
        """Stop answering calls."""
        for task in self._answering.values():
            task.cancel()

    # -- answering

    def is_out_of_reach(self, member: UUID) -> bool:
        """Whether dialing back to a member has just failed, so that its call is answered through the hub at once."""
        return self._direct_answers.is_waiting(member, asyncio.get_running_loop().time())

    async def _answer(self, hub: Hub, notification: Notification) -> None:
        """Connect to a caller, directly if possible and otherwise through the hub."""
        round_trip = partial(self.own.round_trip, notification.caller)
        try:
            if not await self._dial_back(hub, notification, round_trip):
                async with timers.growing_timeout(timeouts.RELAY_ANSWER.following(round_trip)):
                    await self._present_ticket(await connect(hub.address), notification)
        except (OSError, EOFError) as error:
            _log.debug("a call of %s by %s: %r", notification.caller, hub.host, error)

    async def _dial_back(self, hub: Hub, notification: Notification, round_trip: _RoundTrip) -> bool:
        if self.is_out_of_reach(notification.caller) or self.own.keeps_to_hub(notification.caller):
            return False
        is_on_hub = notification.address.startswith("127.") or notification.address == "::1"
        host = hub.host if is_on_hub else notification.address
        try:
            async with timers.growing_timeout(timeouts.HEAD_START.following(round_trip)):
                sock = await connect((await lookup(host, notification.port))[0])
        except OSError:
            self._direct_answers.back_off(notification.caller, asyncio.get_running_loop().time())
            return False
        with suppress(OSError, EOFError):
            async with timers.growing_timeout(timeouts.TICKET.following(round_trip)):
                await self._present_ticket(sock, notification)
            return True
        return False

    async def _present_ticket(self, sock: socket.socket, notification: Notification) -> None:
        with closing_on_error(sock):
            await asyncio.get_running_loop().sock_sendall(sock, wire.encode(notification.ticket))
            if await read_exactly(sock, 1) != bytes((CallAnswer.JOINED,)):
                raise ConnectionRefusedError("the call has ended")
            self.own.adopt(sock, notification.target, notification.address)

    # -- calling

    async def call(
        self,
        callee: UUID,
        target: Target,
        others: Sequence[Hub] = (),
        notified: Callable[[], None] = lambda: None,
    ) -> tuple[socket.socket, Hub | None]:
        """Return a connection to a member, and the hub that it leads to; None if the member dialed back.

        Args:
            others: further hubs that may know the callee.
            notified: called when a hub reports that the callee's host has received the call.

        Raises:
            ConnectionAbortedError: the callee is registered at a hub, but does not answer.
            ConnectionRefusedError: no hub knows it, or those that do are busy or cannot be reached.
        """
        own = self.own
        unique = {hub.address: hub for hub in (*others, *self.hubs)}
        hubs = [hub for hub in (*self.hubs, *others) if unique[hub.address] is hub]
        if not self.is_hub_of(callee):
            hubs = [hub for hub in hubs if hub.uuid != own.uuid]  # That answer needs no connection.

        def request(nonce: bytes) -> bytes:
            call = wire.CallMember(own.uuid, own.sequence(), callee, target, ticket, self._port, nonce)
            return wire.encode(call, own.sealing)

        with self._answers.expect(confirm=True) as (ticket, dialed_back):
            relayed = asyncio.create_task(
                _call_through(hubs, callee, request, notified, partial(own.round_trip, callee))
            )
            try:
                await asyncio.wait((dialed_back, relayed), return_when=asyncio.FIRST_COMPLETED)
            except BaseException:
                abandon(relayed)
                raise
            if not dialed_back.done():
                connection = relayed.result()
                # Its own call usually follows.
                self._direct_answers.back_off(callee, asyncio.get_running_loop().time())
                return connection
            abandon(relayed)
            return dialed_back.result(), None


async def _call_through(
    hubs: Sequence[Hub],
    callee: UUID,
    request: Callable[[bytes], bytes],
    notified: Callable[[], None],
    round_trip: _RoundTrip,
) -> tuple[socket.socket, Hub]:
    """Try the hubs with staggered starts, and return the first connection that is joined."""
    may_start = [asyncio.Event() for _ in range(len(hubs) + 1)]
    may_start[0].set()
    errors: list[OSError] = []

    async def attempt(number: int) -> tuple[socket.socket, Hub]:
        await may_start[number].wait()
        timer = asyncio.get_running_loop().call_later(_NEXT_HUB_DELAY, may_start[number + 1].set)
        try:
            return await _call_at(hubs[number], callee, request, notified, round_trip), hubs[number]
        except OSError as error:
            errors.append(error)
            may_start[number + 1].set()
            raise
        finally:
            timer.cancel()

    with suppress(OSError):
        if hubs:
            return await first_connected([attempt(number) for number in range(len(hubs))])
    if any(isinstance(error, ConnectionAbortedError) for error in errors):
        raise ConnectionAbortedError("it does not answer its hub")
    raise ConnectionRefusedError("no hub reaches it")


async def _call_at(
    hub: Hub,
    callee: UUID,
    request: Callable[[bytes], bytes],
    notified: Callable[[], None],
    round_trip: _RoundTrip,
) -> socket.socket:
    answer = None
    loop = asyncio.get_running_loop()
    started_at = loop.time()
    async with timers.growing_timeout(timeouts.CONNECT.following(round_trip)):
        sock = await connect(hub.address)
    gives_up_at = loop.time() + timeouts.RELAY_ANSWER.at(round_trip()) / 2
    # A stopped hub confirms nothing, but its kernel accepts. A successor on its port accepts too, and then refuses.
    delay = min(_REFUSAL_TIME + 2 * (loop.time() - started_at), _MAX_REFUSAL_TIME)
    stalled = loop.call_later(delay, notified if hub.uuid == callee else lambda: None)
    try:
        async with timers.growing_timeout(timeouts.RELAY_CALL.following(round_trip)):
            answer = await send_request(sock, request, hub.nonce)
            if answer == CallAnswer.WAITING:
                notified()
                (answer,) = await read_exactly(sock, 1)
        if answer != CallAnswer.JOINED:
            raise ConnectionRefusedError("the hub does not reach it")
    except BaseException as error:
        sock.close()
        if isinstance(error, EOFError):
            if answer is None and loop.time() < gives_up_at:
                raise ConnectionResetError("the hub has ended") from None
            raise ConnectionAbortedError("it does not answer the hub") from None
        raise
    finally:
        stalled.cancel()
    return sock
