"""Waits until the members that a node's messages are meant for have connected, and names those that have not."""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from math import inf
from uuid import UUID

from covey.util import timeouts, timers
from covey.util.logs import get_logger
from covey.util.patience import Excuses

from ..completeness.absent import Lacking
from ..completeness.needs import AbsentMember, nobody
from ..completeness.prefixes import announces_match, digests_of, may_match
from ..completeness.tracker import Completeness
from ..connections.manager import Connections
from ..peers.record import PeerRecord

# Programs configure this logger by name, so the name must not change.
_log = get_logger("covey.mesh.shutdown")
_FIRST_PAUSE = 0.01
"""Seconds before the first check that no event causes. A program's exit may wait for it, so this is short."""


class Subscribers:
    """The subscribers of the topics that a node has published.

    Args:
        excuses: tells whether to go on waiting for a busy one.
        on_busy: called with the name of each busy one that is no peer yet.

    Attributes:
        missed: the names of those that have been given up. One that counted as dead before this node met the mesh
            is only warned of: a script that repeats a failed command would repeat its message for all the others.
    """

    def __init__(
        self,
        connections: Connections,
        discovery: Completeness,
        excuses: Excuses,
        on_busy: Callable[[str], None],
    ) -> None:
        self.missed: dict[UUID, str] = {}
        self._given_up: set[UUID] = set()
        """The peers that have had their time although they respond."""
        self._owed: list[str] | None = None
        """The topics for which a silent subscriber is waited for, unless all are. Keepers deliver the others."""
        self._connections = connections
        self._table = connections.table
        self._discovery = discovery
        self._publication = connections.topics.publication
        self._excuses = excuses
        self._on_busy = on_busy

    async def reach(self, *, is_patient: bool, is_reliable: bool) -> None:
        """Wait until the subscribers have connected. One that responds gets its time only once.

        Args:
            is_patient: whether to wait for the busy ones, and for all whose prefixes match.
            is_reliable: whether to wait for all that may want a topic. Otherwise only distant and solicited ones count.
        """
        from covey.messaging.pauses import (
            Pauses,  # A node that has no connection loads nothing of `messaging`.
        )

        self._owed = self._publication.owed_topics()
        pauses = Pauses(self._publication.changed, _FIRST_PAUSE)

        def find() -> dict[UUID, bool]:
            lacking = self._lacking(is_patient=is_patient, is_reliable=is_reliable)
            return {uuid: is_needed for uuid, is_needed in lacking.items() if uuid not in self._given_up}

        async def pause(awaited: Collection[UUID], deadline: float) -> None:
            await pauses.next(deadline, self._publication.connecting(awaited))

        def excuses(uuid: UUID, since: float) -> bool:
            return is_patient and self._is_likely(uuid) and self._excuses(uuid, since)

        until = -inf
        if is_patient:
            until = inf
        elif is_reliable:
            until = self._discovery.members_due
        self.missed |= await self._discovery.absent.wait(
            self._is_needed, Lacking(find, pause, excuses), until=until, on_busy=self._on_busy
        )
        self._given_up.update(filter(self._table.is_alive, self.missed))

    def _is_needed(self, member: AbsentMember) -> bool:
        return self._discovery.is_subscriber(member) and (
            self._owed is None or member.may_subscribe(self._owed)
        )

    def _is_served_by_keepers(self, record: PeerRecord) -> bool:
        """Return whether keepers have confirmed all the messages that a peer may want."""
        if self._owed is None:
            return False
        may_want = record.may_be_outdated or may_match(digests_of(record.announced_prefixes), self._owed)
        return not (self._owed and may_want)

    def _lacking(self, *, is_patient: bool, is_reliable: bool) -> dict[UUID, bool]:
        """Return the unconnected peers to wait for, each with whether it may want a topic by all that is known."""
        table = self._table
        solicited = self._publication.solicited()
        candidates = dict.fromkeys([*table.subscribers(includes_evasive=True), *solicited])
        lacking = {}
        for uuid in self._publication.unconnected(filter(table.peers.__contains__, candidates)):
            record = table.peers[uuid]
            if record.is_evasive and self._is_served_by_keepers(record):
                continue
            if self._is_likely(uuid) and (is_patient or is_reliable or uuid in solicited):
                lacking[uuid] = True
            elif record.is_evasive:
                if is_reliable and self._may_want(record):
                    lacking[uuid] = True
            elif is_reliable or uuid in solicited or _is_distant(self._connections, uuid):
                lacking[uuid] = uuid in solicited or self._may_want(record)
        return lacking

    def _is_likely(self, uuid: UUID) -> bool:
        """Return whether messages wait for a solicited peer, or its announced prefixes match a topic."""
        if self._publication.holds_messages_for(uuid):
            return True
        record = self._table.peers[uuid]
        return not record.has_no_subscriptions and announces_match(record.announced_prefixes, self._topics())

    def _may_want(self, record: PeerRecord) -> bool:
        if record.may_be_outdated or self._discovery.own_topics() is None:
            return True
        return may_match(digests_of(record.announced_prefixes), self._topics())

    def _topics(self) -> Collection[str]:
        return self._discovery.own_topics() or self._publication.topic_names()

    def warn(self, since: float) -> None:
        """Settle who has missed the messages of a node that began to leave at a loop time, and name those."""
        table = self._table
        absent = self._discovery.absent
        self._owed = self._publication.owed_topics()
        missed = {
            uuid: name
            for uuid, name in self.missed.items()
            if (member := absent.get(uuid)) is not None and (self._owed is None or self._is_needed(member))
        }
        missed |= {one.uuid: one.name for one in absent.list(self._is_needed, since=since)}
        # Look at the peers again, because a signal may have ended the wait, and a program that fails skips most of it.
        for uuid, is_needed in self._lacking(is_patient=True, is_reliable=True).items():
            if is_needed and (uuid in self.missed or table.is_alive(uuid) or self._is_likely(uuid)):
                missed[uuid] = table.peers[uuid].name
        for record in table.records.values():
            has_announced_subscriptions = record.place is not None and not record.has_no_subscriptions
            is_unreachable = not record.is_ready and record.path.failure is not None
            if has_announced_subscriptions and is_unreachable and self._may_want(record):
                missed[record.uuid] = record.name
        self.missed = {uuid: name for uuid, name in missed.items() if not self._was_lost_before(uuid)}
        if missed:
            _log.warning(
                "peers that subscribe to topics did not connect in time, and miss the last messages: %s",
                _quoted(missed.values()),
            )

    def _was_lost_before(self, uuid: UUID) -> bool:
        member = self._discovery.absent.get(uuid)
        return member is not None and member.description.is_lost


class Receivers:
    """The peers for which whispers or shouts wait without a connection, as a node begins to leave.

    Args:
        excuses: tells whether to go on waiting for a busy one.
    """

    def __init__(self, connections: Connections, discovery: Completeness, excuses: Excuses) -> None:
        self._connections = connections
        self._table = connections.table
        self._absent = discovery.absent
        self._excuses = excuses
        self._names = {
            uuid: record.name for uuid, record in self._table.peers.items() if self._lacks_messages(uuid)
        }

    async def reach(self, *, is_patient: bool) -> None:
        """Wait for the connections, and name the peers that miss their messages.

        Args:
            is_patient: whether to wait for all of them, even for evasive ones. Otherwise only distant ones count.
        """

        def is_awaited(uuid: UUID) -> bool:
            if is_patient and self._lacks_messages(uuid):
                return True
            return (
                self._is_unreached(uuid)
                and self._table.is_alive(uuid)
                and _is_distant(self._connections, uuid)
            )

        def find() -> dict[UUID, bool]:
            return dict.fromkeys(filter(is_awaited, self._table.peers), True)

        def excuses(uuid: UUID, since: float) -> bool:
            return self._lacks_messages(uuid) and self._excuses(uuid, since)

        await self._absent.wait(nobody, Lacking(find, self._pause, excuses), until=-inf)
        missed = [
            name for uuid, name in self._names.items() if self._lacks_messages(uuid) or self._absent.get(uuid)
        ]
        if missed:
            _log.warning(
                "peers could not be reached, and miss the last whispers or shouts: %s", _quoted(missed)
            )

    async def _pause(self, awaited: Collection[UUID], deadline: float) -> None:
        with suppress(TimeoutError):
            async with timers.timeout_at(deadline):
                await self._connections.outgoing.wait_reached(awaited.__contains__)

    def _is_unreached(self, uuid: UUID) -> bool:
        connection = self._connections.outgoing.get(uuid)
        return uuid in self._table.peers and connection is not None and connection.is_unreached

    def _lacks_messages(self, uuid: UUID) -> bool:
        connection = self._connections.outgoing.get(uuid)
        return connection is not None and self._is_unreached(uuid) and connection.undelivered > 0


def _is_distant(connections: Connections, uuid: UUID) -> bool:
    """Whether a connection with a peer may need a dial-back, in either direction, or has a slow path."""
    record = connections.table.peers[uuid]
    if record.is_off_link or record.connection.is_remote or record.path.is_indirect:
        return True
    return connections.table.round_trip(uuid) > timeouts.DISTANT_ROUND_TRIP


def _quoted(names: Iterable[str]) -> str:
    return ", ".join(map(repr, names))
