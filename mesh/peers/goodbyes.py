"""Verifies unauthenticated goodbyes. If one is forged, the peer still answers pings, or its port is open."""

from __future__ import annotations

from collections import deque
from math import inf

from .actions import Action, Evidence, Probe
from .ping_schedule import PingSchedule
from .record import PeerRecord

# fmt: off
#                          unit         meaning
_TIMEOUT = 0.3           # intervals    in which the peer can refute the goodbye
_EXPIRY = 1.0            # intervals    after which the goodbye is ignored if the peer's port is still open
_CLOSING = 0.1           # intervals    until a port that still greeted is probed again; it may be closing
_MEMORY = 5.0            # intervals    after the goodbye in which the peer's end still confirms it
# fmt: on


class GoodbyeChecks:
    """Queues the probes of peers that said goodbye in `actions`; the caller keeps pinging them."""

    def __init__(self, schedule: PingSchedule, actions: deque[Action]) -> None:
        self._schedule = schedule
        self._actions = actions

    def start(self, record: PeerRecord, now: float) -> None:
        """Start verifying a goodbye."""
        record.goodbye_at = record.leaving_since = now
        record.evidence = None
        self._probe(record)

    def is_recent(self, record: PeerRecord, now: float) -> bool:
        """Whether a peer's goodbye is being verified, or seemed to be refuted only a moment ago.

        Its last pings arrive on another socket and may be read after the goodbye, and a busy peer closes its port late.
        """
        expires_at = record.goodbye_at + _MEMORY * self._schedule.interval(record)
        return record.leaving_since < inf or now < expires_at

    def probed(self, record: PeerRecord, found: Evidence, now: float) -> None:
        """Handle the result of a probe."""
        record.evidence = found
        record.probe_at = (
            now + _CLOSING * self._schedule.interval(record) if found is Evidence.GREETS else inf
        )

    def advance(self, record: PeerRecord, now: float) -> bool:
        """Take the next step; return whether the peer's silence confirms the goodbye."""
        interval = self._schedule.interval(record)
        if now >= record.leaving_since + _TIMEOUT * interval and not record.is_open:
            return True
        if now >= record.leaving_since + _EXPIRY * interval:
            record.leaving_since = inf
        elif now >= record.probe_at:
            self._probe(record)
        return False

    def _probe(self, record: PeerRecord) -> None:
        record.probe_at = inf
        if not record.is_left_to_hub:
            timeout = _TIMEOUT * self._schedule.interval(record)
            self._actions.append(Probe(record.uuid, record.endpoint, timeout))
