"""Finds dead connections of living peers, and peers that left or moved.

::

    a goodbye that may be forged ──┐                ┌── an answer ──► all is well
    a new address of the peer    ──┼──► PING ──► wait ── no answer, but other signs of life ──► connect again
    a lost address of this node  ──┤                └── no sign of life ──► the failure detector decides
    a long silence               ──┤
    a router in between          ──┘
"""

from __future__ import annotations

from math import inf
from typing import Final, Protocol
from uuid import UUID

from ..peer import ExitReason, Timings
from .failure_detector import Peers
from .record import LinkState, PeerRecord

_GOODBYE: Final = "goodbye"
_MOVED: Final = "moved"
_LINK_LOST: Final = "link lost"
"""Suspicions to check. For a plain ZRE peer, they are also the reason of its exit."""
_ANSWER_TO_GOODBYE = 1.0
"""Seconds for the answer of a connected peer after an unproven goodbye; `evasive` if that is less."""
_ANSWER = 2.0
"""Seconds for the answer over a connection that a known event may have broken."""
_SLOW_ANSWER = 5.0
"""Seconds for the answer without such an event, as TCP may be slow on a bad link."""
_NOT_BACK = 10.0
"""Seconds after which a connection that is not established, though its peer is there, is begun again."""
_QUIET, _UNCONFIRMED = 15.0, 0.1
"""Seconds without a message after which a connection is tested, as it may be dead although its peer is alive. The
second value applies while messages of the application are unconfirmed; if the peer is lost, these are undelivered."""
_REMOTE_CHECK = 2.0
"""Intervals between checks of a connection to a remote peer. Its messages come on another connection, so they do not
show that ours still works after a NAT has forgotten it, or has a new address."""


class CheckedLinks(Protocol):
    """The part of the protocol that the checks use."""

    def ping(self, record: PeerRecord) -> int:
        """Send PING, and return its number."""

    def redial(self, record: PeerRecord) -> None:
        """Replace the connection, and continue the session."""

    def departed(self, uuid: UUID, now: float) -> None:
        """Ignore late reports of a node that left."""


class ConnectionChecks:
    """Checks whether a connection is dead, or its peer left, after an event that suggests it.

    Each check is a PING. A peer has one at a time, and an urgent one replaces another. If a covey peer sends signs of
    life but no answer, its connection is dead: it is replaced, and no message is lost.
    """

    def __init__(self, peers: Peers, links: CheckedLinks, timings: Timings) -> None:
        self._peers = peers
        self._links = links
        self._timings = timings

    def left(self, record: PeerRecord, now: float) -> None:
        """Check a peer after an unproven goodbye."""
        self._ask(record, now, min(_ANSWER_TO_GOODBYE, self._timings.evasive), _GOODBYE)

    def moved(self, record: PeerRecord, endpoint: str, now: float) -> None:
        """Check a peer that proved to be at another address than that of its connection."""
        record.elsewhere = endpoint
        if record.link is LinkState.UP:
            self._ask(record, now, _ANSWER, _MOVED)
            if record.doubt == _LINK_LOST:  # a check that began before
                record.doubt = _MOVED
        else:
            record.doubt = _MOVED
            self._conclude(record, now)

    def relocated(self, record: PeerRecord, now: float) -> None:
        """Check a peer whose connection may use an address that this node no longer has."""
        if record.link is LinkState.UP:
            self._ask(record, now, _ANSWER, _LINK_LOST)

    def greeted(self, record: PeerRecord, now: float) -> None:
        """Handle that a silent peer greets on a new connection: the old one may be dead."""
        if record.speaks_covey and record.link is LinkState.UP and record.is_evasive:
            self._reconnect(record, now)

    def are_confirmed(self, record: PeerRecord, now: float) -> bool:
        """Handle a broken connection; return whether it confirms that the peer left or moved."""
        if record.answer_by == inf or record.doubt == _LINK_LOST:
            return False
        if record.doubt == _GOODBYE and record.speaks_covey:
            # Its last messages and its GOODBYE may still be unread.
            record.answer_by = min(record.answer_by, now + self._timings.last_messages)
        else:
            self._conclude(record, now)
        return True

    def due(self, record: PeerRecord) -> float:
        """Return when `look` must be called."""
        if record.speaks_covey and record.link in (LinkState.LOST, LinkState.CONNECTING):
            return min(record.answer_by, record.link_since + _NOT_BACK)
        if record.answer_by < inf or not record.speaks_covey or record.link is not LinkState.UP:
            return record.answer_by
        due = record.message_at + (_QUIET if record.session.is_confirmed else _UNCONFIRMED)
        if not record.is_remote:
            return due
        checked_at = (
            record.link_since if record.checked_at == inf else max(record.checked_at, record.link_since)
        )
        return min(due, checked_at + _REMOTE_CHECK * max(1.0, record.interval or 0.0))

    def look(self, record: PeerRecord, now: float) -> None:
        """Act on a missing answer, and test a connection that has been quiet for long."""
        if now >= record.answer_by:
            self._conclude(record, now)
        elif record.link is not LinkState.UP and now >= self.due(record):
            self._reconnect(record, now)
        elif now >= self.due(record):
            self._ask(record, now, _SLOW_ANSWER, _LINK_LOST)

    def _conclude(self, record: PeerRecord, now: float) -> None:
        record.answer_by = inf
        if record.doubt == _GOODBYE:
            self._links.departed(record.uuid, now)
            self._peers.exit(record, _GOODBYE)
            return
        record.message_at = now
        if record.doubt == _MOVED:
            record.move_to(record.elsewhere)
        elif record.heard_at <= record.checked_at:
            return  # the peer is silent everywhere, which the failure detector handles
        if record.speaks_covey:
            self._reconnect(record, now)
        else:
            self._peers.exit(record, record.doubt or _LINK_LOST)

    def _reconnect(self, record: PeerRecord, now: float) -> None:
        record.link_changed(LinkState.CONNECTING, now)
        self._links.redial(record)

    def _ask(self, record: PeerRecord, now: float, seconds: float, doubt: ExitReason) -> None:
        is_pressing = record.doubt == _LINK_LOST and now + seconds < record.answer_by
        if record.answer_by == inf or is_pressing:
            record.checked_at, record.answer_by, record.doubt = now, now + seconds, doubt
            record.question = self._links.ping(record)
