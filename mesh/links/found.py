"""Handles discovered nodes: queries them, checks that they are reachable, and connects if necessary.

::

    met        a node echoed our token ──► does it accept connections? (`ReachChecks`) ── yes ──► Entered
                                                                                       └─ no ───► a hub
    sighted    etcd, a hub or mDNS names a node ──► ask it by datagram (`Referrals`) ── an answer ──► met
                                                                                     └─ none ───────► a connection
               (a hub instead, and at once, if its TCP port is out of reach, too)
               (only a hub, if the node has been lost and needed one before)
               a beacon of a plain ZRE node ──► a connection
    a hub      forwards a query (`Forwarding`) ── an answer ──► met, Entered
                                               └─ none ───────► a connection, reversed or relayed

The announcer calls `met` and the methods after it; all other sightings arrive at `sighted`, through
`Runtime`. A node on this machine needs no check. A node that gets a connection instead enters when its HELLO
arrives (`zre/core.py`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.announce.listener import AnnouncementListener
from covey.discovery.announce.wire import Advertisement, MemberStatus, Suspicion
from covey.discovery.beacon.pace import phase_of
from covey.discovery.sighting import Place, Sighting, announces
from covey.timers import EarliestTimer
from covey.unexpected import contained

from ..config import NodeConfig
from ..peers.reach import ReachChecks
from .addresses import is_local_address
from .links import Links
from .lost import LostNodeQueries

if TYPE_CHECKING:
    from covey.discovery.announce.referrals import Referrals

    from ..peers.directory import PeerDirectory
    from ..peers.record import PeerRecord

_log = logging.getLogger(__name__)
_MAX_NOTIFIED = 256
"""Maximum peers notified of a new address; the rest notice it within a minute."""
_FORGEABLE = frozenset({"beacon", "etcd"})
"""Backends whose goodbyes are verified in an open mesh, because they may be forged."""


class FoundNodes(AnnouncementListener):
    """Adds discovered nodes to the peer table, and keeps them up to date.

    Args:
        config: the node's options.
        directory: receives the addresses that announcements have verified.
        permitted: returns an advertisement without the groups and services that its node may not use.

    Attributes:
        links: the peers; set it before anything is reported.
    """

    links: Links

    def __init__(
        self,
        config: NodeConfig,
        directory: PeerDirectory,
        permitted: Callable[[Advertisement, Sighting], Advertisement],
    ) -> None:
        self._config = config
        self._directory = directory
        self._permitted = permitted
        self._loop = asyncio.get_running_loop()
        self._reach_checks = ReachChecks(self._on_reach_checked)
        self._referrals: Referrals | None = None
        self._port_checks = ReachChecks(self._on_port_checked, asks_owner=True)
        self._silent: dict[UUID, Sighting] = {}
        """The reported nodes whose port is being checked because they do not answer datagrams."""
        self._lost = LostNodeQueries(lambda: len(directory.directory))
        self._timer = EarliestTimer(self._on_timer)

    def close(self) -> None:
        """Stop all queries and checks."""
        self._reach_checks.close()
        self._port_checks.close()
        self._timer.cancel()
        self._lost.close()

    # -- sightings

    def sighted(self, sighting: Sighting, *, is_retry: bool = False) -> None:
        """Handle a sighting by querying the node or connecting to it, if necessary.

        Args:
            is_retry: whether it repeats an old sighting of a lost node, and so is no sign of life.
        """
        links, uuid = self.links, sighting.uuid
        if sighting.endpoint is None:
            if not self._handle_departure(sighting) and links.is_open:
                links.sighted(sighting)
            return
        if not is_retry and uuid not in links.table and links.announcer.has_met(uuid):
            self._lost.reported_again(uuid)
        record = links.table.records.get(uuid)
        if record is None and links.announcer.is_present(uuid):
            links.announcer.forget(uuid, self._loop.time())  # Its record was removed before it became a peer.
        if record is None and self._retry_through_hub(sighting, is_reported=not is_retry):
            return
        if (record is None or record.is_connected) and not self._query_by_datagram(sighting):
            links.sighted(sighting)

    def _handle_departure(self, sighting: Sighting) -> bool:
        """Handle a reported departure; return whether it needs no further handling."""
        uuid, links, now = sighting.uuid, self.links, self._loop.time()
        is_connected = links.is_connected(uuid)
        is_known = uuid in links.table and not is_connected
        has_expired = sighting.out_of_reach and sighting.via == "etcd"
        if has_expired or (self._config.trust is None and sighting.via in _FORGEABLE):
            if not is_connected:  # otherwise it is checked over the connection
                if has_expired:
                    links.table.detector.reported(uuid, sighting.via, Suspicion.UNREACHABLE, now)
                else:
                    links.table.detector.said_goodbye(uuid, now)
                links.process_actions()
            return is_known
        # A record that was not renewed in time proves nothing.
        if sighting.via == "mdns" or sighting.out_of_reach:
            return is_known
        links.announcer.forget(uuid, now + self._config.timings.departed)
        if (record := links.table.records.get(uuid)) is not None and not is_connected:
            links.arrivals.resolve(uuid)
            links.table.exit(record, "goodbye")
            links.process_actions()
        return False

    def _query_by_datagram(self, sighting: Sighting) -> bool:
        """Query a reported node by datagram; return False if it needs a connection instead, or already has one."""
        uuid, links, now = sighting.uuid, self.links, self._loop.time()
        announcer = links.announcer
        if (
            uuid in links.table
            or uuid in links.datagram_failures
            or not announcer.is_served
            or not announces(uuid)
        ):
            return False
        if self._referrals is None:
            from covey.discovery.announce.referrals import Referrals

            self._referrals = Referrals(announcer, phase_of(self._config.uuid))
        if sighting.via != "beacon" and not announcer.knows(uuid, now) and not announcer.has_met(uuid):
            links.arrivals.announced(uuid)
        is_asked = self._referrals.take(sighting, now)
        announcer.transmit()
        self._timer.set(self._referrals.next_timeout(now))
        return is_asked

    def _retry_through_hub(self, sighting: Sighting, *, is_reported: bool) -> bool:
        """Query a lost node that needed a hub; return False if it is to be queried directly."""
        uuid, forwarding = sighting.uuid, self.links.hubs.forwarding
        if (
            forwarding is None
            or sighting.via == "beacon"
            or self.links.announcer.knows(uuid, self._loop.time())
        ):
            return False
        return forwarding.meet_again(uuid, sighting.public_key, is_reported=is_reported)

    def _on_timer(self) -> None:
        """Connect to the nodes that did not answer."""
        referrals, now = self._referrals, self._loop.time()
        assert referrals is not None, "the timer is set only for referrals"
        silent: list[Sighting] = []
        with contained("referred nodes"):
            silent = referrals.handle_timeout(now)
            for sighting, place in referrals.to_check(now):
                if self._silent.setdefault(sighting.uuid, sighting) is sighting:
                    self._port_checks.check(sighting.uuid, place, place.port)
        for sighting in silent:
            with contained("a referred node"):
                self.links.sighted(sighting)
        with contained("queries to referred nodes"):
            self.links.announcer.transmit()
        self._timer.set(referrals.next_timeout(now))

    def _on_port_checked(self, uuid: UUID, failure: OSError | None) -> None:
        """Handle the port check of a silent node. If it failed, the node needs a hub even if datagrams pass."""
        links, sighting = self.links, self._silent.pop(uuid, None)
        if sighting is None:
            return
        if (record := links.table.records.get(uuid)) is not None:
            if record.relay is not None:  # Its own query has arrived meanwhile.
                self._on_reach_checked(uuid, failure)
        elif failure is None:
            if self._referrals is not None:
                self._referrals.accepts_connections(sighting)
        elif links.relays is None or not links.relays.hubs:
            if isinstance(failure, ConnectionRefusedError):
                links.arrivals.resolve(uuid)
        elif not self._meet_through_hub(sighting, failure):
            self._connect_through_hub(sighting, failure)

    def _meet_through_hub(self, sighting: Sighting, failure: OSError) -> bool:
        """Query a node through a hub; return False if that is not possible."""
        forwarding, fallback = (
            self.links.hubs.forwarding,
            partial(self._connect_through_hub, sighting, failure),
        )
        return forwarding is not None and forwarding.meet(sighting.uuid, sighting.public_key, fallback)

    def _connect_through_hub(self, sighting: Sighting, failure: OSError) -> None:
        uuid, call = sighting.uuid, partial(self._call, sighting, failure)
        if self.links.announcer.has_met(uuid):
            self._lost.query(uuid, self.links.open().routes, call, self._loop.time())
        else:
            call()

    def _call(self, sighting: Sighting, failure: OSError) -> None:
        if sighting.uuid not in self.links.table.records:
            self.links.open().routes.not_reached(sighting.uuid, failure)
            self.links.sighted(sighting)

    # -- announcements

    def met(self, uuid: UUID, advertisement: Advertisement, place: Place, *, partial: bool) -> bool:
        """Handle a node that proved its presence; return False if it is refused."""
        links, now, hub = self.links, self._loop.time(), place.relay
        address = place if hub is None else self._reported_place(uuid)
        if address is None or not self._admits(uuid, advertisement.public_key):
            return False
        table, where = links.table, _as_sighting(uuid, advertisement, address, self._found_by(uuid))
        advertisement = self._permitted(advertisement, where)
        self._directory.sighted(where, now)
        record, is_pending = table.records.get(uuid), False
        if record is not None and (record.is_ready or record.hello_size):  # It connected to this node before.
            table.heard(uuid, advertisement, now)
        elif partial:
            links.sighted(where)
        else:
            is_reached = hub is None and is_local_address(address.host)
            if hub is None and uuid not in table.records:
                table.replace_at(address.endpoint(advertisement.port), unless_up=True, is_proven=True)
            record = table.met(uuid, advertisement, address, now, where.via, is_reached=is_reached)
            is_pending = not record.is_ready
        if (record := table.records.get(uuid)) is not None:
            record.place = where
            table.detector.advertised(record, advertisement, now)
            if not partial:
                links.wifi.update(record, advertisement.headers)
            if hub is not None:
                self.rerouted(uuid, hub)
            if is_pending and not record.is_ready:
                self._check_reach(record, where, address, advertisement.port)
            self._send_changes(record, now)
        links.process_actions()
        return True

    def _send_changes(self, record: PeerRecord, now: float) -> None:
        """Ping an off-link node that may lack our latest advertisement.

        The change may have come during the handshake, or another datagram may have ended the retries of a lost ping.
        """
        if record.is_off_link and self.links.announcer.is_outdated(record.uuid):
            self.links.table.detector.ping([record], now)

    def _check_reach(self, record: PeerRecord, where: Sighting, address: Place, port: int) -> None:
        """Check that a new node accepts connections, unless the result is known or pending."""
        uuid, forwarding = record.uuid, self.links.hubs.forwarding
        self.links.arrivals.announced(uuid)
        if record.is_off_link and forwarding is not None and forwarding.was_unreachable(uuid):
            forwarding.take_over(record)
        elif record.relay is None:
            self._reach_checks.check(uuid, address, port)
        elif self._silent.setdefault(uuid, where) is where:
            self._port_checks.check(uuid, address, port)

    def _reported_place(self, uuid: UUID) -> Place | None:
        """Return the newest address that is known for a node, because a forwarded datagram has none."""
        from covey.discovery.announce.referrals import udp_place

        record = self._directory.directory.get(uuid)
        places = (udp_place(sighted.endpoint) for sighted in reversed(record.endpoints if record else ()))
        return next(filter(None, places), None)

    def _admits(self, uuid: UUID, public_key: bytes | None) -> bool:
        """Return whether to accept a node that has proved its presence: its key must match its UUID."""
        trust, links = self._config.trust, self.links
        if trust is None:
            return True
        if public_key is None or (links.is_open and not links.core.may_claim(uuid, public_key)):
            return False
        return trust.sighted(uuid, public_key)

    def _found_by(self, uuid: UUID) -> str:
        """Return the backend that found a node, or "hello" if it contacted us first."""
        if not self.links.announcer.is_off_link(uuid):
            return "beacon"
        return (self._referrals.reported_by(uuid) if self._referrals is not None else None) or "hello"

    def _on_reach_checked(self, uuid: UUID, failure: OSError | None) -> None:
        """Handle the port check of a new node. If it failed, try a hub or a reverse connection."""
        links, forwarding = self.links, self.links.hubs.forwarding
        record = links.table.records.get(uuid)
        if record is None or record.is_ready or record.is_connected:
            return
        if failure is None:
            links.table.enter(record, self._loop.time())
            links.process_actions()
        elif forwarding is None or not forwarding.take_over(record, partial(self._connect, uuid, failure)):
            self._connect(uuid, failure)

    def _connect(self, uuid: UUID, failure: OSError) -> None:
        self.links.reach(uuid)
        self.links.open().routes.not_reached(uuid, failure)

    def rerouted(self, uuid: UUID, hub: UUID | None) -> None:
        """Handle a peer whose datagrams now travel through this hub, or directly again."""
        record, forwarding = self.links.table.records.get(uuid), self.links.hubs.forwarding
        if record is not None and forwarding is not None:
            forwarding.rerouted(record, hub)

    def said_goodbye(self, uuid: UUID) -> None:
        """Handle a forwarded goodbye like that of a beacon."""
        self._directory.sighted(sighting := Sighting(uuid, "beacon", None), self._loop.time())
        self.sighted(sighting)

    def moved(self, uuid: UUID, advertisement: Advertisement, place: Place) -> None:
        """Handle the new address of a peer."""
        links, now = self.links, self._loop.time()
        record = links.table.records.get(uuid)
        if record is None or record.place is None:
            return
        record.place = where = _as_sighting(uuid, advertisement, place, record.place.via)
        self._directory.sighted(where, now)
        links.table.moved(uuid, advertisement, place)
        if links.is_open and (peer := links.peer(uuid)):
            endpoint = place.endpoint(advertisement.port)
            links.core.moved(uuid, endpoint, now)
            links.process_actions()
            links.publishers.connect(replace(peer, endpoint=endpoint))

    def relocated(self) -> None:
        """Handle the loss of a local address by contacting peers, whose ARP entries for the new one may be stale."""
        links, now = self.links, self._loop.time()
        for record in islice(links.table.ready(), _MAX_NOTIFIED):
            links.announcer.ping(record.uuid, now)
        links.announcer.transmit()
        if links.is_open:
            links.routes.network_changed()
            links.core.relocated(now)
            links.process_actions()
            links.topics.relocated()

    def heard(self, uuid: UUID, advertisement: Advertisement | None, *, partial: bool) -> None:
        """Handle a datagram from a peer, with its advertisement if that changed."""
        links, now = self.links, self._loop.time()
        record = links.table.records.get(uuid)
        if record is None or (where := record.place) is None:
            links.announcer.forget(uuid, now)  # it was removed; it must prove its presence again
            return
        if where.via != "beacon" and not links.announcer.is_off_link(uuid):
            record.place = where = replace(where, via="beacon")
            record.via = "beacon"  # it is on the same link after all
            self._directory.sighted(where, now)
        if partial and not record.is_connected:
            links.reach(uuid)
            return
        if advertisement is not None:
            if not partial:
                links.wifi.update(record, advertisement.headers)
            if not advertisement.is_silent:
                links.publishers.mark_publishing(uuid)
            if not record.is_connected:
                advertisement = self._permitted(advertisement, where)
        if record.failed_probes:
            links.announcer.returned(uuid, now)
        links.table.heard(uuid, advertisement, now)
        self._send_changes(record, now)
        links.process_actions_if_needed()

    def called(self, caller: UUID, ticket: bytes, target: int) -> None:
        """Connect to a node that cannot connect to this one."""
        record = self.links.table.records.get(caller)
        if record is not None and self._config.relay:
            self.links.open().callbacks.answer(record.endpoint, ticket, target)

    def reported(self, reporter: UUID, uuid: UUID, suspicion: Suspicion) -> None:
        """Verify another member's report about a peer."""
        self.links.table.detector.reported(uuid, reporter, suspicion, self._loop.time())
        self.links.process_actions()

    def rejoined(self) -> None:
        """Ping all peers, to find those that have dropped this node, and those that failed while it was offline."""
        self.links.table.detector.ping_all(self._loop.time(), on_link=True)
        self.links.process_actions()

    def handle_indirect_probe(self, member: UUID, status: MemberStatus) -> None:
        """Answer an indirect probe with the time at which this node last heard the peer."""
        now = self._loop.time()
        heard_at = self.links.table.detector.confirmed_at(status.uuid, now)
        if heard_at is not None:
            self.links.announcer.send_indirect_ack(
                member, MemberStatus(status.uuid, max(0.0, now - heard_at)), now
            )
            self.links.announcer.transmit()

    def handle_indirect_ack(self, member: UUID, status: MemberStatus) -> None:
        """Handle the reply to an indirect probe."""
        _log.debug("%s heard %s %.2f s ago", member, status.uuid, status.age)
        self.links.table.detector.handle_indirect_ack(status.uuid, self._loop.time() - status.age)


def _as_sighting(uuid: UUID, advertisement: Advertisement, place: Place, via: str) -> Sighting:
    """Return an announcement as a sighting."""
    return Sighting(
        uuid,
        via,
        place.endpoint(advertisement.port),
        advertisement.public_key,
        interface=place.interface or None,
        source=place.host,
        interval=advertisement.interval,
    )
