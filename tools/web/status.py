"""The status of one node as JSON, for programs and for the status page."""

from __future__ import annotations

import re
import time
from collections import deque
from collections.abc import Mapping, Sequence
from itertools import count
from typing import NamedTuple
from uuid import UUID

from covey.mesh.events import Entered, Exited, Refused, Shout, Whisper
from covey.mesh.headers import HEADER_HOST
from covey.mesh.node import Node
from covey.mesh.peer import Peer
from covey.tools.catalog.formats import instance_fields
from covey.tools.reports import ORDERLY, candidate_fields, classified_interfaces, event_fields, peer_fields
from covey.version import __version__

from .metrics import COUNTERS, DNS_COUNTERS

_MAX_EVENTS = 200
"""Number of latest events to keep for the page."""
_LOST_PEER_TTL = 600.0
"""Seconds for which the page shows a lost node."""
_DEFAULT_NAME = re.compile(r"(.+-(?:agent|offer))-\d+")
"""Host name, command and process id."""


class _LostPeer(NamedTuple):
    peer: Peer
    reason: str
    at: float


class Status:
    """Collects a node's events and reports its status.

    Args:
        node: the running node.
        trust: the name of its security mode.
        interfaces: the interfaces that the user chose; empty for every usable one.
        dns_counters: the live counters of the DNS server, if there is one.

    Attributes:
        events: the latest events by number, without shouts and whispers.
    """

    def __init__(
        self, node: Node, trust: str, interfaces: Sequence[str], dns_counters: Mapping[str, int] | None = None
    ) -> None:
        self.dns_counters = dns_counters or {}
        self._node = node
        self._trust = trust
        self._pins = interfaces
        self._since = time.time()
        self._numbers = count()
        self._recent: deque[tuple[str, Mapping[str, object]]] = deque(maxlen=_MAX_EVENTS)
        self._lost: dict[str, _LostPeer] = {}
        self._newcomers: dict[UUID, tuple[str, float]] = {}
        """The lasting name and time of entry of each peer that has not taken the place of a lost one."""
        self._refused: dict[tuple[str, str, str], tuple[int, float]] = {}
        """The count and latest time of each kind of refusal."""

    async def follow(self) -> None:
        """Keep the latest events until the node stops."""
        async for event in self._node.events():
            if isinstance(event, (Whisper, Shout)):
                continue
            now = time.time()
            self._recent.appendleft((str(next(self._numbers)), event_fields(event, now)))
            if isinstance(event, Entered):
                self._note_entry(event.peer, now)
            elif isinstance(event, Exited):
                self._note_exit(event.peer, event.reason, now)
            elif isinstance(event, Refused):
                self._update_refusals()  # The time of a refusal is when its count is seen to change.

    def _note_entry(self, peer: Peer, now: float) -> None:
        """Forget the lost node that a peer is, or replaces."""
        if self._lost.pop(peer.name, None) is not None:
            return
        name = _lasting_name(peer)
        for lost, _ in reversed(self.lost()):
            if _lasting_name(lost) == name:
                del self._lost[lost.name]
                return
        self._newcomers[peer.uuid] = name, now

    def _note_exit(self, peer: Peer, reason: str, now: float) -> None:
        """Remember a lost node, unless it was restarted before its loss was noticed."""
        self._newcomers.pop(peer.uuid, None)
        if reason in ORDERLY:
            return
        name = _lasting_name(peer)
        for uuid, (other_name, entered_at) in self._newcomers.items():
            if other_name == name and entered_at > peer.last_seen:
                del self._newcomers[uuid]
                return
        self._lost[peer.name] = _LostPeer(peer, reason, now)

    @property
    def events(self) -> Mapping[str, Mapping[str, object]]:
        """The latest events by number, newest first."""
        return dict(self._recent)

    def lost(self) -> list[tuple[Peer, str]]:
        """Return the peers that were lost in the last ten minutes, each with the reason."""
        begin = time.time() - _LOST_PEER_TTL
        self._lost = {name: lost for name, lost in self._lost.items() if lost.at > begin}
        return [(lost.peer, lost.reason) for lost in self._lost.values()]

    def refusals(self) -> list[dict[str, object]]:
        """Return the refusals: kind, source, reason, count and latest time."""
        self._update_refusals()
        return [
            {"offence": offence, "source": source, "reason": reason, "count": times, "last": round(last, 1)}
            for (offence, source, reason), (times, last) in self._refused.items()
        ]

    def _update_refusals(self) -> None:
        for what, times in self._node.statistics().refusals.items():
            known_times, _ = self._refused.get(what, (0, 0.0))
            if times != known_times:
                self._refused[what] = times, time.time()

    def node_fields(self) -> dict[str, object]:
        """Return the node's identity and settings."""
        node = self._node
        return {
            "uuid": str(node.uuid),
            "name": node.name,
            "mesh": node.mesh,
            "endpoint": node.endpoint,
            "trust": self._trust,
            "version": __version__,
            "since": self._since,
            "why_alone": node.why_alone(),
        }

    def interfaces(self) -> list[dict[str, object]]:
        """Return the network interfaces, each with the reason why it is used or not."""
        return [candidate_fields(candidate) for candidate in classified_interfaces(self._pins)]

    def fields(self) -> dict[str, object]:
        """Return the whole status."""
        statistics = self._node.statistics()
        counters = [
            {"name": name, "meaning": meaning, "value": getattr(statistics, name)}
            for name, meaning in COUNTERS.items()
        ]
        for name, value in self.dns_counters.items():
            counters.append({"name": name, "meaning": DNS_COUNTERS[name], "value": value})
        peers = sorted(self._node.peers(), key=lambda peer: (peer.name, peer.uuid))
        return {
            "node": self.node_fields(),
            "time": time.time(),
            "peers": [peer_fields(peer) for peer in peers],
            "offers": [instance_fields(instance) for instance in self._node.instances()],
            "interfaces": self.interfaces(),
            "counters": counters,
            "refusals": self.refusals(),
            "events": [event for _, event in self._recent],
        }


def _lasting_name(peer: Peer) -> str:
    """Return the part of a node's name that outlasts a restart: for an agent or an offer, all but the process id."""
    match = _DEFAULT_NAME.fullmatch(peer.name)
    return match[1] if match and HEADER_HOST in peer.headers else peer.name
