"""Detects dead connections to live peers, and peers that have left or moved.

::

    a goodbye that may be forged ──┐                ┌── an answer ──► all is well
    a new address of the peer    ──┼──► PING ──► wait ── no answer, but it is heard otherwise ──► connect again
    a lost address of this node  ──┤                └── it is not heard at all ──► the failure detector decides
    a long silence               ──┤
    a router in between          ──┘
"""

from __future__ import annotations

from math import inf
from typing import Final, Protocol
from uuid import UUID

from ..peer import ExitReason, Timings
from .record import LinkState, PeerRecord
from .table import PeerTable

_GOODBYE: Final = "goodbye"
_MOVED: Final = "moved"
_LINK_LOST: Final = "link lost"
"""The suspicions that a check can test. For a plain ZRE peer, each is also an exit reason."""
_GOODBYE_TIMEOUT = 1.0
"""PING timeout in seconds after an unauthenticated goodbye, capped at `evasive`."""
_PING_TIMEOUT = 2.0
"""PING timeout in seconds after an event that may have broken the connection."""
_IDLE_PING_TIMEOUT = 5.0
"""PING timeout in seconds for a routine check, which allows for slow TCP on a lossy link."""
_RECONNECT_TIMEOUT = 10.0
"""Seconds after which a stalled connection attempt to a live peer is restarted."""
_IDLE_CHECK, _UNACKED_CHECK = 15.0, 0.1
"""Idle seconds after which a connection is checked, because it may be dead although its peer is alive. The
second value applies while application messages are unacknowledged; they count as undelivered if the peer is
lost."""
_REMOTE_CHECK = 2.0
"""Announcement intervals between checks of a connection to a remote peer. Its messages arrive on a separate
connection, so they do not prove that ours has survived a NAT timeout or address change."""


class CheckedLinks(Protocol):
    """The part of the protocol that the checks use."""

    def ping(self, record: PeerRecord) -> int:
        """Send PING, and return its number."""

    def redial(self, record: PeerRecord) -> None:
        """Replace the connection, and continue the session."""

    def departed(self, uuid: UUID, now: float) -> None:
        """Ignore stale sightings of a departed node."""


class ConnectionChecks:
    """Checks whether a connection is dead, or its peer left, after an event that suggests it.

    Each check is a PING. A peer has at most one outstanding, and a more urgent one replaces it. If a covey
    peer is heard otherwise but does not reply, its connection is dead, and is replaced without losing
    messages.
    """

    def __init__(self, peers: PeerTable, links: CheckedLinks, timings: Timings) -> None:
        self._peers = peers
        self._links = links
        self._timings = timings

    def left(self, record: PeerRecord, now: float) -> None:
        """Check a peer after an unauthenticated goodbye."""
        self._start_check(record, now, min(_GOODBYE_TIMEOUT, self._timings.evasive), _GOODBYE)

    def closed_and_left(self, record: PeerRecord, now: float) -> None:
        """Handle a goodbye after the connection to a peer broke. Its own may still carry its last messages."""
        record.check_reason, record.goodbye_at = _GOODBYE, now
        record.answer_by = min(record.answer_by, now + self._timings.last_messages)

    def moved(self, record: PeerRecord, endpoint: str, now: float) -> None:
        """Check a peer that has proved an address other than its connection's."""
        record.elsewhere = endpoint
        if record.link is LinkState.UP:
            self._start_check(record, now, _PING_TIMEOUT, _MOVED)
            if record.check_reason == _LINK_LOST:  # an earlier check is still pending
                record.check_reason = _MOVED
        else:
            record.check_reason = _MOVED
            self._conclude(record, now)

    def relocated(self, record: PeerRecord, now: float) -> None:
        """Check a peer whose connection may use an address that this node no longer has."""
        if record.link is LinkState.UP:
            self._start_check(record, now, _PING_TIMEOUT, _LINK_LOST)

    def greeted(self, record: PeerRecord, now: float) -> None:
        """Handle a greeting from a silent peer on a probe connection, which suggests that the old one is dead."""
        if record.speaks_covey and record.link is LinkState.UP and record.is_evasive:
            self._reconnect(record, now)

    def confirms_exit(self, record: PeerRecord, now: float) -> bool:
        """Handle a broken connection; return whether it confirms that the peer left or moved."""
        if record.answer_by == inf or record.check_reason == _LINK_LOST:
            return False
        if record.check_reason == _GOODBYE and record.speaks_covey:
            # Its last messages and its GOODBYE may still be unread.
            record.answer_by = min(record.answer_by, now + self._timings.last_messages)
        else:
            self._conclude(record, now)
        return True

    def next_timeout(self, record: PeerRecord) -> float:
        """Return when `handle_timeout` must be called."""
        if record.speaks_covey and record.link in (LinkState.LOST, LinkState.CONNECTING):
            return min(record.answer_by, record.link_since + _RECONNECT_TIMEOUT)
        if record.answer_by < inf or not record.speaks_covey or record.link is not LinkState.UP:
            return record.answer_by
        due = record.message_at + (_IDLE_CHECK if record.session.is_confirmed else _UNACKED_CHECK)
        if not record.is_remote:
            return due
        checked_at = (
            record.link_since if record.checked_at == inf else max(record.checked_at, record.link_since)
        )
        return min(due, checked_at + _REMOTE_CHECK * max(1.0, record.interval or 0.0))

    def handle_timeout(self, record: PeerRecord, now: float) -> None:
        """Act on a PING timeout, and check a connection that has been idle for too long."""
        if now >= record.answer_by:
            self._conclude(record, now)
        elif record.link is not LinkState.UP and now >= self.next_timeout(record):
            self._reconnect(record, now)
        elif now >= self.next_timeout(record):
            self._start_check(record, now, _IDLE_PING_TIMEOUT, _LINK_LOST)

    def _conclude(self, record: PeerRecord, now: float) -> None:
        record.answer_by = inf
        if record.check_reason == _GOODBYE:
            self._links.departed(record.uuid, now)
            self._peers.exit(record, _GOODBYE)
            return
        record.message_at = now
        if record.check_reason == _MOVED:
            record.move_to(record.elsewhere)
        elif record.heard_at <= record.checked_at:
            record.had_outage = True
            return  # the peer is silent everywhere, which the failure detector handles
        if record.speaks_covey:
            self._reconnect(record, now)
        else:
            self._peers.exit(record, record.check_reason or _LINK_LOST)

    def _reconnect(self, record: PeerRecord, now: float) -> None:
        record.link_changed(LinkState.CONNECTING, now)
        self._links.redial(record)

    def _start_check(self, record: PeerRecord, now: float, seconds: float, reason: ExitReason) -> None:
        is_more_urgent = record.check_reason == _LINK_LOST and now + seconds < record.answer_by
        if record.answer_by == inf or is_more_urgent:
            record.checked_at, record.answer_by, record.check_reason = now, now + seconds, reason
            record.check_ping = self._links.ping(record)
            self._peers.detector.expect_reply(record, now)
