"""Makes the dials and probes that `peers/dialing.py` plans. A connection gets the same options whichever route wins.

A dial-back by datagram needs only working datagrams, and a caller whose mailbox the callee can reach. If neither side
can connect, a hub must relay (`docs/internals/wire/relay.md`). On a link that the routing table does not lead to
(`discovery/link_local.py`), both ends of a dial-back are bound to their interfaces.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.announce.wire import DialBack
from covey.discovery.link_local import interface_to_bind
from covey.discovery.relay.framing import Target
from covey.discovery.relay.port_owner import has_other_owner
from covey.discovery.relay.sockets import abandon, connect, first_connected
from covey.endpoint import parse_tcp
from covey.system.acceptor import Acceptor
from covey.system.descriptors import closing_on_error, socket_class
from covey.system.sockets import kernel_round_trip
from covey.transports.lookup import lookup
from covey.transports.tcp import WATCHED_MAXRT, WATCHED_PATH, TcpTransport, with_slack
from covey.transports.transport import StreamOptions, StreamTransport
from covey.util import timeouts, timers

from ..peers.actions import Evidence
from ..peers.path import Relay
from ..peers.pinger import probe_timeout

if TYPE_CHECKING:
    from covey.discovery.relay.client import Hub

    from ..peers.record import PeerRecord
    from .driver import PeerDriver

_PortProbe = Callable[[], Awaitable[Evidence]]
_Notified = Callable[[], None]
_Interim = Callable[[Evidence], None]
_LOOKUP_INTERVAL = 1.0
"""Seconds between the lookups of an evasive peer that a hub knows, although its port is closed. Each costs a
connection, and the peer's exit may be this much late."""
_POLL_INTERVAL = 0.3
"""Seconds until a dial-back is considered again, after it was postponed, refused or not answered. A newcomer may
register at a hub at any moment, and nothing reports that."""
_SLOW_DIAL = 1.5
"""Seconds of dialing after which the round trip is measured again. On a fast path, a dial takes less even with one lost
SYN, so the path may be slower than is known."""
_TIMING_INTERVAL = 4.0
"""Seconds between further measurements during the same dial. That equals `MAX_RTT`, so measurements do not pile up on a
full link."""
_QUIET_PATH: dict[str, Any] = {"tcp_keepalive_idle": 3, "tcp_keepalive_cnt": 2}
"""Keepalive options that save idle packets on the most common connection, a direct one for topics, and still detect a
dead path as soon. Rarer probes would need a longer `tcp_maxrt`, and a request sent just before that expires would
double the detection time to more than 10 s."""


class Dialer:
    """Connects to nodes by any route; only directly if relaying is disabled."""

    def __init__(self, driver: PeerDriver) -> None:
        self.driver = driver
        self._dialing = driver.membership.dialing

    def transport(self, uuid: UUID, target: Target, direct: StreamTransport) -> StreamTransport:
        """Return a transport that connects to a peer by `direct`, or by a dial-back."""
        return _PeerTransport(self, uuid, target, direct)

    async def dial_back(
        self,
        uuid: UUID,
        target: Target,
        timeout: float,
        notified: _Notified = lambda: None,
        *,
        asks_peers: bool = True,
    ) -> tuple[socket.socket, Hub | None]:
        """Ask a peer for a connection, through hubs and by datagram. `timeout` applies only to the datagram.

        The other arguments, the result and the errors are those of `RelayClient.call`.
        """
        if not self.driver.config.relay:
            raise ConnectionRefusedError("relaying is forbidden")
        if (client := self.driver.relays) is None:
            return await self._ask_by_datagram(uuid, target, timeout)
        calling = client.call(uuid, target, self._hubs_among_peers() if asks_peers else (), notified)
        delay = self._dialing.hub_head_start(uuid)
        return await first_connected([calling, self._ask_by_datagram(uuid, target, timeout, delay)])

    async def _ask_by_datagram(
        self, uuid: UUID, target: Target, timeout: float, delay: float = 0.0
    ) -> tuple[socket.socket, Hub | None]:
        if delay:
            await asyncio.sleep(delay)
        with self.driver.answers.expect(confirm=False) as (ticket, answered), self._port_for(uuid) as port:
            request = DialBack(ticket, target, port)
            is_known = self.driver.announcer.request_dial_back(uuid, request, self.driver.clock())
            self.driver.announcer.transmit()
            if not is_known:
                raise ConnectionRefusedError("no datagram reaches the peer")
            async with timers.timeout(timeout):
                return await answered, None

    @contextmanager
    def _port_for(self, uuid: UUID) -> Iterator[int]:
        """Yield the port at which a peer should dial back; 0 stands for the mailbox.

        If the routing table does not lead to the peer's link, the port is an extra one that is bound to that link's
        interface.
        """
        listening = None
        if interface := self._interface_to_bind(uuid):
            # If no port is free, or sockets cannot be bound to an interface, fall back to the mailbox, which the peer
            # may still reach.
            with suppress(OSError):
                listening = self.driver.ports.listen_on(interface)
        if listening is None:
            yield 0
            return

        def accept(sock: socket.socket, _source: object) -> bool:
            self.driver.answers.accept(sock)
            return True

        with listening:
            acceptor = Acceptor(listening, accept)
            try:
                yield listening.getsockname()[1]
            finally:
                acceptor.stop()

    def _interface_to_bind(self, uuid: UUID) -> str:
        """Return the interface of a peer's link if the routing table does not lead there; otherwise empty."""
        return interface_to_bind(self.driver.announcer.direct_place(uuid))

    async def answer(self, caller: PeerRecord, request: DialBack) -> None:
        """Connect to a caller that has asked by datagram."""
        from covey.discovery.relay.wire import encode

        if caller.is_on_tipc:
            # The caller's TCP port is unknown, so leave it to the caller's own direct attempt, which is still running.
            return
        address = parse_tcp(caller.endpoint, for_bind=False)
        with suppress(OSError):
            async with timers.timeout(timeouts.DIAL_BACK.at(self.driver.table.round_trip(caller.uuid))):
                places = await lookup(address.host, request.port or address.port)
                sock = await connect(places[0], encode(request.ticket), self._interface_to_bind(caller.uuid))
            self.driver.adopt(sock, request.target, str(address))

    async def is_at_hub(
        self, uuid: UUID, *, asks_peers: bool, timeout: float | None = None, notified: _Notified | None = None
    ) -> bool:
        """Whether a node is registered at a hub, even if it does not answer now. `timeout` applies only to the hubs."""
        if (client := self.driver.relays) is None:
            return False
        others = self._hubs_among_peers() if asks_peers else ()
        try:
            async with timers.timeout(timeout) as limit:
                on_notified = partial(_lift, limit, notified)
                sock, _ = await client.call(uuid, Target.MAILBOX, others, on_notified)
        except ConnectionAbortedError:
            return True  # The node is registered, but does not answer.
        except OSError:
            return False
        sock.close()
        return True

    def _hubs_among_peers(self) -> list[Hub]:
        # This import is lazy, because most short commands never need the relay's modules.
        from covey.discovery.relay.client import Hub

        hubs = []
        for record, port in self._dialing.hubs_among_peers():
            host = parse_tcp(record.endpoint, for_bind=False).host
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            hubs.append(Hub((family, (host, port)), uuid=record.uuid))
        return hubs

    # -- probes

    async def probe(self, uuid: UUID, at_port: _PortProbe, timeout: float, interim: _Interim) -> Evidence:
        """Probe a silent peer. Implements `ProbeRoute`."""
        if (record := self.driver.table.records.get(uuid)) is None:
            return Evidence.SILENT
        plan = self._dialing.plan_probe(record)
        if plan.at_port:
            return await self._probe_port(record, at_port, interim, is_distant=plan.is_distant)
        relays = self.driver.relays
        hub = None if relays is None else relays.own_hub_of(uuid)
        if plan.is_silent and hub is not None:
            # Probe through this node's own hub first, because a dial-back would also time out if this process is
            # starved of CPU.
            if not await hub.probe(uuid, timeout):
                return Evidence.SILENT
            interim(Evidence.ACCEPTS)
        return await self._probe_by_dial_back(record, timeout, interim, asks_peers=plan.asks_peers)

    async def _probe_port(
        self, record: PeerRecord, at_port: _PortProbe, interim: _Interim, *, is_distant: bool
    ) -> Evidence:
        """Probe a peer's port. If a hub knows the peer, a refusal may come from a firewall."""
        # Asking the hubs about the peer takes two round trips. For a distant peer, ask at once, instead of only after
        # its port has refused the probe.
        early_lookup = asyncio.create_task(self._look_up(record), name="lookup") if is_distant else None
        try:
            found = await at_port()
            if found is not Evidence.REFUSED:
                return found
            if early_lookup is None:
                is_registered = await self._look_up(record)
            else:
                is_registered = await early_lookup
        finally:
            if early_lookup is not None:
                early_lookup.cancel()
        if not is_registered:
            return Evidence.REFUSED
        return await self._watch_at_hub(record, at_port, interim)

    async def _look_up(self, record: PeerRecord) -> bool:
        """Return whether a hub knows a peer, unless this node leaves that question to others."""
        plan = self._dialing.plan_probe(record)
        if not plan.asks_hubs:
            return False
        timeout = self._lookup_timeout(record)
        return await self.is_at_hub(record.uuid, asks_peers=plan.asks_peers, timeout=timeout)

    def _lookup_timeout(self, record: PeerRecord) -> float:
        # The hub of another mesh is no peer, so only the relay client knows how distant it is.
        hubs = self.driver.relays.hubs if self.driver.relays else ()
        return self._dialing.lookup_timeout(record, [hub.rtt for hub in hubs if hub.send is None])

    async def _watch_at_hub(self, record: PeerRecord, at_port: _PortProbe, interim: _Interim) -> Evidence:
        """Look up a peer for as long as it is evasive, because no connection is open that would break if it died."""
        self._dialing.found_at_hub(record)
        if record.is_evasive:
            interim(Evidence.ACCEPTS)
        while record.is_evasive:
            await asyncio.sleep(_LOOKUP_INTERVAL)
            found = await at_port()
            if found is not Evidence.REFUSED:
                return found
            due = self.driver.clock() + self._lookup_timeout(record)
            plan = self._dialing.plan_probe(record)
            is_registered = await self.is_at_hub(record.uuid, asks_peers=plan.asks_peers)
            if is_registered:
                self._dialing.found_at_hub(record)
            elif record.is_evasive and self._dialing.is_lookup_conclusive(due):
                return Evidence.REFUSED
        return Evidence.ACCEPTS

    async def _probe_by_dial_back(
        self, record: PeerRecord, timeout: float, interim: _Interim, *, asks_peers: bool
    ) -> Evidence:
        """Probe a peer by a dial-back. That takes several round trips, so it goes on after each reported timeout."""
        clock = self.driver.clock
        accepted = partial(interim, Evidence.ACCEPTS)

        async def keep_asking() -> tuple[socket.socket, Hub | None]:
            while True:
                # The peer is registered at a hub, but does not answer.
                with suppress(ConnectionAbortedError):
                    return await self.dial_back(
                        record.uuid, Target.MAILBOX, timeout, accepted, asks_peers=asks_peers
                    )
                # With hubs, only the peer's confirmation counts as an open port, because a hub keeps a dead machine
                # registered for seconds.
                if self.driver.relays is None:
                    accepted()
                await asyncio.sleep(_POLL_INTERVAL)

        asking = asyncio.create_task(keep_asking(), name="probe by dial-back")
        try:
            while record.is_suspect:
                timeout = min(timeout, probe_timeout(self.driver.table.detector.schedule, record))
                ends_at = clock() + timeout
                await asyncio.wait((asking,), timeout=timeout)
                if asking.done():
                    asking.result()  # This raises OSError if the dial-back has failed.
                    return Evidence.GREETS
                is_unconfirmed = self.driver.relays is not None and not record.silence.is_open
                if is_unconfirmed and self._dialing.plan_probe(record).is_silent:
                    interim(Evidence.SILENT)
        except OSError:
            # Wait out the probe's timeout. That a hub does not know the peer proves nothing, because either may be
            # reconnecting.
            await asyncio.sleep(ends_at - clock())
        finally:
            abandon(asking)
        return Evidence.SILENT


def _lift(limit: asyncio.Timeout, notified: _Notified | None) -> None:
    """Remove the time limit of a call, because the hub has notified the callee."""
    with suppress(RuntimeError):  # The time limit has just expired.
        limit.reschedule(None)
    if notified is not None:
        notified()


class _PeerTransport(TcpTransport):
    """Dials one connection to a peer, and again after each loss. It never listens."""

    def __init__(self, dialer: Dialer, uuid: UUID, target: Target, direct: StreamTransport) -> None:
        self._dialer = dialer
        self._driver = dialer.driver
        self._dialing = dialer.driver.membership.dialing
        self._uuid = uuid
        self._target = target
        self._direct = direct
        self._direct_at = -inf
        """When the last direct connection was made."""

    def check(self, endpoint: str, *, for_bind: bool) -> str:
        return self._direct.check(endpoint, for_bind=for_bind)

    def peer_address(self, sock: socket.socket) -> str:
        return self._direct.peer_address(sock)

    async def dial(self, endpoint: str, options: StreamOptions) -> socket.socket:
        socket_class.set(self._driver.config.socket_class)
        uuid = self._uuid
        direct_failed = asyncio.Event()
        delay, head_start = self._dialing.delays(uuid, self._direct_at)
        round_trip = self._driver.table.round_trip(uuid)
        timed = replace(options, connect_timeout=timeouts.CONNECT.at(round_trip))
        connecting = self._connect(endpoint, timed, delay, direct_failed)
        routes = [connecting, self._dial_back(head_start, direct_failed)]
        timing = asyncio.create_task(self._time_path(), name="timing of a slow dial")
        try:
            sock, (is_direct, hub) = await first_connected(routes)
        except OSError as error:
            self._dialing.failed(uuid, error)
            raise
        finally:
            timing.cancel()
        if self._driver.outage is not None:
            with closing_on_error(sock):
                await self._driver.outage.wait_after_dial(uuid)

        relay = None
        if hub is not None and hub.uuid != uuid:
            relay = Relay(hub.uuid, hub.host)
        self._dialing.connected(uuid, self._target, relay, is_direct=is_direct)
        if relay is not None and relay.uuid is not None:
            self._dialer.driver.owner.relayed_by(relay.uuid)
        if is_direct:
            self._direct_at = self._driver.clock()
        record = self._driver.table.records.get(uuid)
        is_remote = record is not None and record.is_remote
        if is_remote or not is_direct:
            # These options detect a dead path within seconds. `tcp_maxrt` overrides keepalive, so it must be lowered
            # too.
            options = replace(options, **WATCHED_PATH, tcp_maxrt=min(options.tcp_maxrt, WATCHED_MAXRT))
            if is_direct and self._target is Target.TOPICS:
                options = replace(options, **_QUIET_PATH)
        if sock.family in (socket.AF_INET, socket.AF_INET6):
            slack = timeouts.DEAD_PATH.at(self._driver.table.round_trip(uuid))
            with closing_on_error(sock):
                self.prepare(sock, with_slack(options, slack))
        return sock

    async def _time_path(self) -> None:
        """Keep measuring the round trip during a dial. Most peers are otherwise timed only when they are met."""
        await asyncio.sleep(_SLOW_DIAL)
        while True:
            self._dialing.delayed(self._uuid)
            await asyncio.sleep(_TIMING_INTERVAL)

    async def _connect(
        self, endpoint: str, options: StreamOptions, delay: float, failed: asyncio.Event
    ) -> tuple[socket.socket, tuple[bool, Hub | None]]:
        """Connect directly, after `delay` seconds. Return the socket, and the route as (is direct, hub)."""
        if delay:
            await asyncio.sleep(delay)
        sock = None
        try:
            started_at = self._driver.clock()
            sock = await self._direct.dial(endpoint, options)
            self._dialing.accepted(self._uuid, self._driver.clock() - started_at, kernel_round_trip(sock))
            query = self._dialing.owner_query(self._uuid, self._direct_at)
            if query and await has_other_owner(*query):
                raise ConnectionRefusedError("another node has its port")
        except BaseException:
            failed.set()
            if sock is not None:
                sock.close()
            raise
        return sock, (True, None)

    async def _dial_back(
        self, head_start: float, direct_failed: asyncio.Event
    ) -> tuple[socket.socket, tuple[bool, Hub | None]]:
        """Ask for a dial-back, once the direct route has failed or had its head start. Return as `_connect` does."""
        if head_start:
            await timers.wait_event(direct_failed, head_start)
        failure: OSError | None = None
        while True:
            try:
                if self._dialing.take_dial_back(self._uuid):
                    timeout = timeouts.DIAL_BACK.at(self._driver.table.round_trip(self._uuid))
                    sock, hub = await self._dialer.dial_back(self._uuid, self._target, timeout)
                    # Only a dial-back is progress: the kernel accepts direct connections even for a stopped program.
                    self._driver.arrivals.progressed(self._uuid)
                    return sock, (False, hub)
            except OSError as error:
                failure = error
                if not head_start and not direct_failed.is_set():
                    self._dialing.dial_back_failed(self._uuid)
            has_direct_failed = direct_failed.is_set()
            may_retry = self._dialing.may_repeat_dial_back(self._uuid, has_direct_failed=has_direct_failed)
            if failure is not None and not may_retry:
                raise failure
            await asyncio.sleep(_POLL_INTERVAL)
