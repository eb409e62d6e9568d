"""A node's peers, and its connections to them. Owned by `Runtime`.

::

    an announcement   membership → table.met, table.enter ──► Entered
    a message         whisper → core → outgoing
    from a peer       listener → core ──► Whisper, Shout, Joined ...
    silence           membership → actions: queries, probes ──► Evasive, Exited

`membership` decides who is a peer and by which path, and `core` speaks ZRE over connections. Neither does I/O; they
queue actions and events. After each call, `process_actions` (see `driver.py`) performs the actions and passes the
events to `Runtime.handle_event`. Application messages bypass the action queue.

Nodes that only hear each other need no connections. `open` imports and creates them (`zre_io.py`)
lazily, when there is something to send or a peer connects.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Self
from uuid import UUID

from msgspec.structs import replace

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.listener import AnnouncementListener
from covey.discovery.announce.wire import Advertisement
from covey.discovery.sighting import Sighting
from covey.errors import NoRoute, OptionError
from covey.unexpected import keep_running

from ..config import NodeConfig, announced_mesh_name
from ..events import AnyEvent, Entered, Event, Joined, Offered
from ..headers import HEADER_WIFI, MAX_GROUPS
from ..peer import ExitReason, Peer
from ..peers.actions import Action, Evidence, Introduce, Probe
from ..peers.host import MembershipHost
from ..peers.membership import Membership
from ..peers.ping_schedule import OwnIntervals
from ..publishers import Publishers
from ..wifi import WifiMembers, wifi_headers
from .arrivals import Arrivals
from .driver import PeerDriver
from .hubs import HubAccess
from .ports import Ports

if TYPE_CHECKING:
    from covey.discovery.relay.client import RelayClient

    from ..topics.manager import Topics
    from ..zre.core import ZreCore
    from ..zre.identity import OwnNode
    from .listener import PeerListener
    from .outgoing import OutgoingConnections
    from .probe import Prober
    from .relayed import RelayRoutes
    from .zre_io import ZreIo

_log = logging.getLogger(__name__)
_ARRIVAL_POLL_INTERVAL = 0.05
"""Seconds by which `settled_at` stays ahead while nodes are arriving."""


class Connections:
    """Tracks a node's peers, and connects to them on demand. It runs in its owner's task group until `close`.

    Args:
        config: the node's options.
        ports: where the node listens.
        host: does the I/O of the membership.
        new_announcer: returns the announcer, given its listener.
        tasks: the owner's task group.
        prepare: returns the listening sockets, the topics and this node's description for the first connection.
        on_open: called once the connections have been created.
        on_event: called with each peer event.
        introduce: called with a newly connected peer, to send it what announcements do not carry.

    Attributes:
        is_open: whether the connection machinery, and the attributes that belong to it, exist.
        arrivals: the nodes that are announced, but not reached yet.
        membership: decides who is a peer, and by which path.
        table: the records of the peers.
        announcer: queries peers by datagram, and announces this node.
        publishers: the peers whose topics are read.
        hubs: the hubs that relay connections.
        shouts_dropped: the number of shouts that skipped a peer because its queue was full.
        core: the ZRE state machine.
        topics: what this node publishes and subscribes to.
        routes: the route to each peer, direct or through a hub.
    """

    core: ZreCore
    listener: PeerListener
    outgoing: OutgoingConnections
    topics: Topics
    routes: RelayRoutes
    zre_io: ZreIo
    _reading: asyncio.Task[None]

    def __init__(
        self,
        config: NodeConfig,
        ports: Ports,
        host: MembershipHost,
        new_announcer: Callable[[AnnouncementListener], Announcer],
        tasks: asyncio.TaskGroup,
        *,
        prepare: Callable[[], tuple[PeerListener, Topics, OwnNode]],
        on_open: Callable[[], None],
        on_event: Callable[[AnyEvent], None],
        introduce: Callable[[Peer], None],
    ) -> None:
        self.is_open = False
        self.arrivals = Arrivals()
        self._settled_at = 0.0
        self.shouts_dropped = 0
        self._config = config
        self._ports = ports
        self._tasks = tasks
        self._prepare = prepare
        self._on_open = on_open
        self._introduce = introduce
        self._loop = asyncio.get_running_loop()
        self._prober: Prober | None = None
        self.membership = membership = Membership(
            config.uuid,
            config.mesh,
            config.timings,
            host,
            new_announcer,
            clock=self._loop.time,
            wall_offset=self._wall_offset,
        )
        self.table, self.announcer = membership.table, membership.announcer
        self.driver = PeerDriver(membership, config.timings, self._perform, on_event)
        self.hubs = HubAccess(config, ports, membership, self.adopt)
        self.wifi = WifiMembers(self.table)
        self.publishers = Publishers(self.table, self.open)
        self.announcer.update(self._advertisement())

    def _advertisement(self) -> Advertisement:
        config = self._config
        mesh = "" if config.trust is not None else announced_mesh_name(config.mesh)
        return Advertisement(
            config.name,
            self._ports.port,
            self._ports.topics_port,
            mesh,
            {**config.discover.announced(config.headers), **wifi_headers()},
            public_key=config.trust.keys.public_bytes if config.trust is not None else None,
            is_silent=True,
            has_no_subscriptions=True,
            probe_interval=OwnIntervals().probe,
        )

    def _wall_offset(self) -> float:
        return time.time() - self._loop.time()  # It changes with each suspend, and each step of the clock.

    # -- connection machinery

    def open(self) -> Self:
        """Create the connection machinery if necessary, and return self. After a failure, the next call starts over."""
        if not self.is_open:
            self._create(*self._prepare())
            self.is_open, self.driver.core = True, self.core
            try:
                self._on_open()
                reading = keep_running("the mailbox", partial(self.zre_io.read_mailbox, self._ports))
                self._reading = self._tasks.create_task(reading, name=f"mailbox of {self._config.name}")
            except BaseException:
                self.is_open, self.driver.core = False, None
                raise
            self._ports.stop_accepting()
            self.restart_settling()  # give peers that entered during loading the usual time to subscribe
            self.publishers.start(self.topics)
        return self

    def _create(self, listener: PeerListener, topics: Topics, own: OwnNode) -> None:
        from .own_node import source_address
        from .zre_io import ZreIo

        self.zre_io = zre_io = ZreIo(
            self._config,
            self._tasks,
            self.driver,
            self.hubs,
            own=own,
            listener=listener,
            topics=topics,
            arrivals=self.arrivals,
        )
        self.listener, self.topics, self.core = listener, topics, zre_io.core
        self.outgoing, self.routes = zre_io.outgoing, zre_io.routes
        self.local_address: Callable[[str], str] = partial(source_address, own)

    @property
    def settled_at(self) -> float:
        """Loop time at which the `settle` period ends. It may be extended, so read it again then."""
        return max(self._settled_at, self._loop.time() + _ARRIVAL_POLL_INTERVAL if self.arrivals else 0.0)

    def restart_settling(self) -> None:
        """Restart the `settle` period, in which new peers may still connect, subscribe or offer services."""
        self._settled_at = self._loop.time() + self._config.settle
        if self.is_open:
            self.topics.restart_settling()

    def stop(self) -> None:
        """Stop watching peers."""
        self.driver.stop()
        self.arrivals.close()
        if self._prober is not None:
            self._prober.close()
        if self.relays is not None:
            self.relays.close()
        if self.membership.forwarding is not None:
            self.membership.forwarding.close()

    async def close(self, timeout: float) -> None:
        """Send the last messages, for at most `timeout` seconds, and close all connections."""
        if self.is_open:
            self._reading.cancel()
            await self.zre_io.close(timeout)

    # -- connections through hubs

    @property
    def relays(self) -> RelayClient | None:
        """The client that calls peers through hubs; None until a hub is used."""
        return self.hubs.client

    @property
    def seen_at(self) -> tuple[str, ...]:
        """This node's addresses as hubs see them."""
        return () if self.relays is None else self.relays.seen_at

    def adopt(self, sock: socket.socket, target: int, address: str) -> None:
        """Adopt a peer's connection that was accepted before `open`, or that came through a hub."""
        from .port_owner import answer_owner_query

        if not self.is_open and answer_owner_query(sock, self._config.uuid):
            return
        listener = self.open().listener
        (listener.publisher if target else listener.router).adopt(sock, address)

    def unreached(self) -> dict[str, str]:
        """Return why nodes that were announced cannot be reached, by endpoint."""
        return self.routes.unreached() if self.is_open else {}

    # -- messages

    def reach(self, uuid: UUID) -> None:
        """Connect to a peer if there is no connection yet."""
        if not self.is_connected(uuid) and self.open().core.connect(uuid, self._loop.time()):
            self.process_actions()

    async def wait_for_room(self, uuid: UUID) -> None:
        """Connect to a peer if necessary, and wait until its queue has room, or it is gone."""
        self.reach(uuid)
        await self.outgoing.wait_for_room(uuid)

    def send(self, uuid: UUID, content: Sequence[bytes], *, at_once: bool = False) -> bool:
        """Send or queue a message to a peer; return False if it is not a peer.

        Args:
            at_once: whether to write it now, instead of with the other messages of this iteration of the event loop.
        """
        self.reach(uuid)
        outgoing, scan_at = self.outgoing, self.core.scan_at
        outgoing.at_once = at_once
        try:
            is_peer = self.core.whisper(uuid, content)
            if self.table.actions or self.table.events:
                self.process_actions()
            elif self.core.scan_at < scan_at:
                self.driver.set_timer(self._loop.time())
        finally:
            outgoing.at_once = False
        return is_peer

    def shout(self, group: str, content: Sequence[bytes]) -> int:
        """Send a message to the peers in a group whose queues have room; return their number."""
        members = [record.uuid for record in self.table.ready() if group in record.groups]
        if not members:
            return 0
        for uuid in members:
            self.reach(uuid)
        ready = {uuid for uuid in members if self.outgoing.has_room(uuid)}
        count = self.core.shout(group, content, to=ready)
        self.process_actions()
        self.shouts_dropped += len(members) - len(ready)
        return count

    def join(self, group: str) -> None:
        """Join a group. Raises OptionError if the node is in too many groups."""
        groups = self.groups
        if len(groups) >= MAX_GROUPS and group not in groups:
            raise OptionError("group", f"a node can be in at most {MAX_GROUPS} groups")
        self._announce_groups(
            self.core.join(group) if self.is_open else self.membership.own_groups.join(group)
        )

    def leave(self, group: str) -> None:
        """Leave a group."""
        self._announce_groups(
            self.core.leave(group) if self.is_open else self.membership.own_groups.leave(group)
        )

    def _announce_groups(self, changed: bool) -> None:  # noqa: FBT001 - the result of join or leave
        if changed:
            groups = tuple(sorted(self.groups))
            self.announce(groups=groups, status=self.membership.own_groups.status)
        self.process_actions()

    def sighted(self, sighting: Sighting) -> None:
        """Handle a sighting of a node that is connected, or needs a connection."""
        self.open().core.sighting(sighting, self._loop.time())
        self.process_actions()

    def say_goodbye(self) -> None:
        """Say goodbye to connected peers."""
        self.core.say_goodbye()
        self.process_actions()

    # -- current peers

    @property
    def groups(self) -> set[str]:
        """The groups of this node."""
        return self.membership.own_groups.groups

    def lacks_relay(self) -> bool:
        """Whether a connection to a peer was relayed by a hub that has exited."""
        relays = (relay.uuid for record in self.table.ready() for relay in record.path.relays.values())
        return any(hub != self._config.uuid and hub not in self.table for hub in relays if hub)

    def as_events(self) -> list[Event]:
        """Return the current peers as synthetic events, for late readers."""
        events: list[Event] = []
        for peer in self.membership.peers():
            events.append(Entered(peer))
            events.extend(Joined(peer, group) for group in sorted(peer.groups))
            events.extend(Offered(peer, service) for service in sorted(peer.services))
        return events

    def resolve(self, peer: Peer | UUID | str) -> UUID:
        """Return the uuid of a peer given as `Peer`, uuid or unique name. Raises NoRoute if there is none."""
        uuid = self.table.uuid_of(peer)
        if uuid is None:
            raise NoRoute(peer)
        return uuid

    def is_connected(self, uuid: UUID) -> bool:
        """Whether there is a connection to a peer, or one is being made."""
        record = self.table.records.get(uuid)
        return record is not None and record.is_connected

    # -- our announcements

    def set_header(self, header: str, text: str) -> None:
        """Add a header to announcements, alongside the application's headers."""
        advertisement = self.announcer.advertisement
        if advertisement is not None and advertisement.headers.get(header) != text:
            self.announce(headers={**advertisement.headers, header: text})

    def announce_wifi(self) -> None:
        """Announce this machine's Wi-Fi addresses if they have changed."""
        if (advertisement := self.announcer.advertisement) is not None:
            others = {name: value for name, value in advertisement.headers.items() if name != HEADER_WIFI}
            if (headers := others | wifi_headers()) != advertisement.headers:
                self.announce(headers=headers)

    def announce_subscribing(self, *, subscribes: bool) -> None:
        """State whether this node subscribes to any topic, in announcements and over connections."""
        self.announce(has_no_subscriptions=not subscribes)
        self.core.set_subscribing(subscribes=subscribes)
        if self.table.actions:
            self.driver.timer.set(self._loop.time())

    def announce(self, **changes: object) -> None:
        """Change fields of our advertisement, and announce it at once."""
        if self.announcer.advertisement is not None:
            self.announcer.update(replace(self.announcer.advertisement, **changes))
            self.announcer.repeat()
            self.table.detector.ping_all(self._loop.time())
            self.driver.set_timer(self._loop.time())

    # -- trust

    def expel(self, public_key: bytes, reason: ExitReason) -> None:
        """Remove all peers with a key that is no longer accepted, and close their connections."""
        self.table.expel(public_key, reason)
        if self.is_open:
            self.listener.disconnect_key(public_key, reason)
        self.process_actions()

    def restate(self, uuid: UUID, groups: frozenset[str], services: frozenset[str]) -> None:
        """Set the groups and services that a peer's certificate now permits."""
        if (record := self.table.records.get(uuid)) is not None:
            self.table.restate(record, groups, services)
            self.process_actions()

    # -- actions and timers

    def _handle_probe_result(self, uuid: UUID, found: Evidence) -> None:
        _log.debug("probed %s: %s", uuid, found.value)
        (self.core if self.is_open else self.table.detector).evidence(uuid, found, self._loop.time())
        self.process_actions()
        self.membership.probed(uuid)

    def is_late(self) -> bool:
        """Whether this process was recently busy or suspended, and so may still be reading stale datagrams."""
        return self.driver.is_late()

    def process_actions(self) -> None:
        """Perform the table's actions and report its events. Call this after every change to the table or the core."""
        self.driver.process_actions()

    def _perform(self, action: Action) -> None:
        match action:
            case Probe(uuid=uuid, endpoint=endpoint, timeout=timeout):
                self._probe(uuid, endpoint, timeout)
            case Introduce(uuid=uuid):
                self.publishers.mark_publishing(uuid)  # from now on it may only be heard over the connection
                if (peer := self.table.peer(uuid)) is not None:
                    self._introduce(peer)
            case _:
                self.open().zre_io.perform(action)

    def _probe(self, uuid: UUID, endpoint: str, timeout: float) -> None:
        if self._prober is None:
            from .probe import Prober

            self._prober = Prober(
                self._tasks,
                self._handle_probe_result,
                lambda uuid, at_port, *rest: (
                    self.zre_io.path_probe.probe(uuid, at_port, *rest) if self.is_open else at_port()
                ),
            )
        if (record := self.table.records.get(uuid)) is not None and record.path.is_indirect:
            self.open()
        self._prober.probe(uuid, endpoint, timeout)
