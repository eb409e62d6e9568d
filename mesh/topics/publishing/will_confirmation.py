"""Waits until subscribers have received this node's last words, and warns of those that have not."""

import time
from collections.abc import Collection
from contextlib import suppress
from uuid import UUID
from weakref import WeakKeyDictionary

from covey.system.sockets import COUNTS_UNACKNOWLEDGED
from covey.util import timeouts, timers
from covey.util.logs import get_logger

from ...members.interface import Members
from ..log.multiplexer import Multiplexer
from .progress import has_unsent, is_direct
from .recipients import recipients_of
from .session import Session
from .xpub import PublisherSocket

_log = get_logger(__name__)

_NEIGHBOURS_TIMEOUT = 0.25
"""Seconds after entering during which last words wait for discovery. On a LAN, that takes a few milliseconds."""
_ARRIVALS_PERIOD = 2.0
"""Last words that are set within this many seconds of entering also wait for seeds, and for peers about to enter. A new
node may not know its subscribers yet, whereas an older one would wait whenever any node starts."""


class WillConfirmation:
    """Waits a limited time for each subscriber. After a timeout, that subscriber is skipped until it recovers."""

    def __init__(self, socket: PublisherSocket, host: Members) -> None:
        self._socket = socket
        self._recipients = socket.recipients
        self._host = host
        self._unreachable: set[UUID] = set()
        """The subscribers that were waited for without success, and that have not connected since."""
        self._warned: set[UUID] = set()
        self._oldest_polls: WeakKeyDictionary[Multiplexer, int] = WeakKeyDictionary()
        """For each connection, the timestamp of the oldest poll of this class that may still be unanswered."""

    async def wait_for_all(self, topic: str) -> None:
        """Wait until all reachable subscribers have a topic's last words, and warn of the others."""
        await self._wait_for_neighbours()
        await self._host.look_for_subscribers(topic)
        sessions = self._recipients.sessions.values()
        nodes = self._connecting(topic) | {one.uuid for one in sessions if _must_confirm(one, topic)}
        unconfirmed = await self.wait_for(nodes, topic)
        self._warn(topic, unconfirmed)

    def newcomers(self, topic: str) -> set[UUID]:
        """Return the reachable peers that may subscribe to a topic, and have no session at this node yet."""
        connecting = self._connecting(topic)
        return set(self._recipients.unconnected(connecting)) if connecting else connecting

    async def wait_for(self, nodes: set[UUID], topic: str) -> list[UUID]:
        """Wait until `nodes` have a topic's last words, and return the connected ones that may lack them."""
        polls: dict[Multiplexer, int] = {}

        def unconfirmed() -> list[tuple[Session, Multiplexer]]:
            sessions = filter(None, map(self._recipients.sessions.get, nodes))
            multiplexers = [
                (one, one.multiplexer)
                for one in sessions
                if one.multiplexer is not None and _must_confirm(one, topic)
            ]
            return [
                (one, multiplexer)
                for one, multiplexer in multiplexers
                if multiplexer not in polls or multiplexer.answered < polls[multiplexer]
            ]

        def is_pending() -> bool:
            for session, multiplexer in unconfirmed():
                # Poll only after the node has opened all its subscriptions, because the last words may be sent in
                # answer to one of those.
                if (
                    multiplexer not in polls
                    and not session.unopened
                    and not self._is_overdue(session, multiplexer)
                ):
                    polls[multiplexer] = self._poll(multiplexer)
            expects_answer = any(self._may_confirm(*pair) for pair in unconfirmed())
            return expects_answer or not nodes.isdisjoint(self._connecting(topic))

        if not nodes:
            return []
        try:
            async with timers.timeout(max(map(self._timeout_of, nodes))):
                await self._socket.wait_while(is_pending)
        except TimeoutError:
            self._unreachable |= self._connecting(topic)
        return [session.uuid for session, _ in unconfirmed() if _has_undelivered(session)]

    def _poll(self, multiplexer: Multiplexer) -> int:
        is_first = not self._unanswered_for(multiplexer)
        polled_at = multiplexer.poll()
        if is_first:
            self._oldest_polls[multiplexer] = polled_at
        return polled_at

    def _unanswered_for(self, multiplexer: Multiplexer) -> float:
        polled_at = self._oldest_polls.get(multiplexer, 0)
        return 0.0 if multiplexer.answered >= polled_at else (self._recipients.now() - polled_at) / 1e9

    async def _wait_for_neighbours(self) -> None:
        """Let a node that has just started meet its peers, without delaying a lone one for long."""
        age = time.monotonic() - self._host.entered_at()
        if age < _NEIGHBOURS_TIMEOUT:
            with suppress(TimeoutError):
                async with timers.timeout(_NEIGHBOURS_TIMEOUT - age):
                    await self._host.wait_for_discovery()
        if age < _ARRIVALS_PERIOD:
            await self._host.wait_for_announced()

    def _connecting(self, name: str) -> set[UUID]:
        """Return the reachable peers without a connection that have a cursor for a topic, or unknown patterns."""
        recipients = self._recipients
        unconnected = recipients.missing(includes_away=True) + recipients.evasive([name])
        # A peer that has connected in the meantime is worth waiting for again.
        self._unreachable.intersection_update(unconnected)
        concerned = self._concerned(name)
        lacking = {uuid for uuid in unconnected if uuid in concerned or uuid not in recipients.sessions}
        return set(filter(self._is_alive, lacking - self._unreachable))

    def _concerned(self, name: str) -> set[UUID]:
        """Return the nodes that have a cursor for a topic, or may be about to open one."""
        with_cursor = {owner.uuid for owner, _ in recipients_of(self._socket.log.topic(name))}
        opening = {uuid for uuid, session in self._recipients.sessions.items() if session.unopened}
        # Include the nodes whose connection has broken, because they may have subscribed to the topic since.
        return (
            with_cursor
            | opening
            | {uuid for uuid in self._recipients.away() if self._host.may_want(uuid, name)}
        )

    def _is_alive(self, uuid: UUID) -> bool:
        return self._host.is_responsive(uuid) or self._host.may_be_distant(uuid)

    def _may_confirm(self, session: Session, multiplexer: Multiplexer) -> bool:
        if self._is_overdue(session, multiplexer):
            return False
        if _has_undelivered(session):
            return True
        # Stop waiting for a late answer once the subscriber's kernel has the last words. A busy or suspended program
        # finds them there when it resumes.
        is_late = self._unanswered_for(multiplexer) >= timeouts.CONFIRMATION.at(
            self._host.round_trip(session.uuid)
        )
        is_in_kernel = COUNTS_UNACKNOWLEDGED and session.pipe is not None and is_direct(session.pipe)
        return self._is_alive(session.uuid) and not (is_late and is_in_kernel)

    def _is_overdue(self, session: Session, multiplexer: Multiplexer) -> bool:
        return self._unanswered_for(multiplexer) >= self._timeout_of(session.uuid)

    def _timeout_of(self, uuid: UUID) -> float:
        return timeouts.SUBSCRIBE.at(self._host.round_trip(uuid))

    def _warn(self, name: str, unconfirmed: Collection[UUID]) -> None:
        """Name each subscriber that lacks a topic's last words, but only once until it has recovered."""
        lacking = dict.fromkeys(self._out_of_reach(name), "has not connected, and misses them")
        lacking |= dict.fromkeys(unconfirmed, "is behind or cut off, and may miss them")
        self._warned = set(filter(self._is_still_lacking, self._warned))
        for uuid, reason in lacking.items():
            if uuid not in self._warned:
                self._warned.add(uuid)
                peer = self._host.peer_name(uuid.bytes)
                _log.warning("last_words(%r): subscriber %r %s if this node dies first", name, peer, reason)

    def _out_of_reach(self, name: str) -> list[UUID]:
        """Return the unconnected subscribers of a topic that are not waited for."""
        sessions = self._recipients.sessions
        unconnected = [
            uuid for uuid in self._concerned(name) if uuid in sessions and sessions[uuid].pipe is None
        ]
        lacking = [
            uuid for uuid in unconnected if uuid in self._unreachable or not self._host.is_responsive(uuid)
        ]
        return self._recipients.evasive([name]) + lacking

    def _is_still_lacking(self, uuid: UUID) -> bool:
        if not self._host.knows(uuid):
            return False
        session = self._recipients.sessions.get(uuid)
        is_behind = (
            session is not None
            and session.multiplexer is not None
            and self._unanswered_for(session.multiplexer) > 0
        )
        return is_behind or bool(self._recipients.unconnected([uuid], includes_away=True))


def _must_confirm(session: Session, topic: str) -> bool:
    """Return whether a node is connected, and wants a topic or has subscriptions still to come."""
    return session.pipe is not None and (bool(session.unopened) or session.wants(topic.encode()))


def _has_undelivered(session: Session) -> bool:
    return session.pipe is not None and has_unsent(session.pipe)
