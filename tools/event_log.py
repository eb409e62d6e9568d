"""A node's events as an agent reports them, with changes of health, maintenance and membership under those names.

A port's state is part of its service's name, so a change of it arrives as `Withdrew` and `Offered`. A removal
replaces the secret, so it arrives as an `Exited` of every peer.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from uuid import UUID

from covey.mesh.catalog import wire
from covey.mesh.events import AnyEvent, Entered, Event, Exited, Offered, Restated, Withdrew
from covey.mesh.inspector import Inspector
from covey.mesh.node import Node
from covey.mesh.peer import Peer
from covey.util.unexpected import run_until_one_ends
from covey.util.values import Value

from .removals import Removals
from .reports import event_fields, event_line, identity_fields, note_line


class LogEntry(Value):
    """One event, for programs and for people."""

    fields: dict[str, object]
    line: str
    """Empty if the next entry says it all, or if the event concerns an internal service."""
    event: Event | None = None
    """None for the beginning and the end of maintenance."""
    is_deliberate: bool = False
    """Whether the event is an exit that a removal has caused, and so no failure."""


class EventLog:
    """Describes the events of a running node.

    Args:
        report: called with each entry.
        removals: what is known of removals, if the caller needs that too.
    """

    def __init__(
        self, node: Node, report: Callable[[LogEntry], Awaitable[None]], removals: Removals | None = None
    ) -> None:
        self._node = node
        self._inspector = Inspector(node)
        self._removals = removals or Removals(node)
        self._report = report
        self._changing: set[tuple[UUID, str]] = set()
        """The ports that were withdrawn only to be offered with another state."""
        self._maintenance: dict[UUID, str] = {}
        """The last reported reason of each peer that is in maintenance."""
        self._restated: asyncio.Queue[Peer] = asyncio.Queue()

    async def run(self) -> None:
        """Report entries until the node stops."""
        self._node._bus.add_interceptor(self._intercept)
        try:
            await run_until_one_ends(self._follow_events(), self._follow_details())
        finally:
            self._node._bus.remove_interceptor(self._intercept)

    def _intercept(self, event: AnyEvent) -> bool:
        """Note the event that `Node.events` leaves out; always return False, so that others receive it too."""
        if isinstance(event, Restated):
            self._restated.put_nowait(event.peer)
        return False

    async def _follow_events(self) -> None:
        async for event in self._node.events():
            if isinstance(event, Entered):
                self._removals.note_entry(event.peer)
            await self._report(self._entry(event, time.time()))
            if isinstance(event, Entered):
                await self._report_maintenance(event.peer)
            elif isinstance(event, Exited):
                self._maintenance.pop(event.peer.uuid, None)

    async def _follow_details(self) -> None:
        while True:
            await self._report_maintenance(await self._restated.get())

    def _details(self, peer: Peer) -> wire.Details | None:
        encoded = self._inspector.details_of(peer.uuid)
        return None if encoded is None else wire.decode_details(encoded)

    async def _report_maintenance(self, peer: Peer) -> None:
        """Report that a peer's maintenance has begun or ended, if it has."""
        details = self._details(peer)
        if details is None:
            return
        reason = wire.printable_reason(details.maintenance)
        if reason == self._maintenance.get(peer.uuid, ""):
            return
        self._maintenance[peer.uuid] = reason
        now = time.time()
        text = f"begins: {reason}" if reason else "ends"
        fields = {"event": "maintenance", **identity_fields(peer), "reason": reason, "time": round(now, 6)}
        await self._report(LogEntry(fields, note_line("maintenance", f"{peer.name} {text}", now)))

    def _removal_entry(self, event: Exited, now: float) -> LogEntry | None:
        """Return the entry for an exit that a removal has caused; None for any other exit."""
        peer = event.peer
        if event.reason == "goodbye":
            return None
        if self._removals.own_advice():
            change = "detached"
            why = "the mesh excludes this machine"
        elif self._removals.is_removed(peer, event.reason):
            change = "removed"
            why = f"{self._removals.member_name(peer)} was removed from the mesh"
        elif event.reason == "new secret" and self._removals.is_staying(peer):
            change = "rejoins"
            why = "it stays a member"
        else:
            return None
        fields = event_fields(event, now) | {"change": change, "explanation": why}
        return LogEntry(fields, note_line(change, f"{peer.name} ({why})", now), event, is_deliberate=True)

    def _entry(self, event: Event, now: float) -> LogEntry:
        if isinstance(event, Exited) and (entry := self._removal_entry(event, now)):
            return entry
        fields = event_fields(event, now)
        usual = LogEntry(fields, event_line(event, now), event)
        if not isinstance(event, Offered | Withdrew):
            return usual
        port = wire.decode(event.service)
        if port is None:
            is_internal = "/$" in f"/{event.service}"
            is_verbose = logging.getLogger().isEnabledFor(logging.INFO)
            return LogEntry(fields, "", event) if is_internal and not is_verbose else usual
        peer = event.peer
        key = wire.port_key(event.service)
        details = self._details(peer)
        extra = details.ports.get(key, wire.PortDetails()) if details else wire.PortDetails()
        change = "maintenance" if extra.maintenance else "health"
        if isinstance(event, Withdrew):
            opposite = f"{wire.PREFIX}{key} {'down' if port.is_up else 'up'}"
            if not any(service.startswith(opposite) for service in peer.services):
                return usual
            self._changing.add((peer.uuid, key))
            return LogEntry(fields | {"change": change}, "", event)

        has_changed = (peer.uuid, key) in self._changing
        self._changing.discard((peer.uuid, key))
        if not has_changed and not extra.maintenance:
            return usual
        reason = "" if port.is_up else wire.printable_reason(extra.why)
        subject = f"{wire.PREFIX}{key}" if extra.maintenance else event.service
        text = f"{peer.name} {subject} ({reason})" if reason else f"{peer.name} {subject}"
        return LogEntry(fields | {"change": change, "reason": reason}, note_line(change, text, now), event)
