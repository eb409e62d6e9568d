"""Drives the sans-I/O peer table and ZRE core: runs their timer, and drains their actions and events."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING
from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.timers import EarliestTimer
from covey.unexpected import contained, note

from ..events import AnyEvent, Entered, Whisper, is_application_message
from ..peer import Timings
from ..peers.actions import Action, Probe, SendIndirectProbe, SendPing, SendReport
from ..peers.table import PeerTable

if TYPE_CHECKING:
    from ..zre.core import ZreCore

_BACKLOG_TIME = 10.0
"""Seconds allowed for reading the datagrams that piled up while the process was stalled."""


class PeerDriver:
    """Performs what the peer table requests. An error in one action or event does not stop the others.

    Args:
        table: queues the actions and events.
        announcer: sends the datagrams that actions have queued.
        timings: the node's timeouts.
        perform: executes one action.
        on_event: handles one event.

    Attributes:
        core: the ZRE protocol, which wraps the table's actions and timeouts; None until the node has connections.
    """

    def __init__(
        self,
        table: PeerTable,
        announcer: Announcer,
        timings: Timings,
        perform: Callable[[Action], None],
        on_event: Callable[[AnyEvent], None],
    ) -> None:
        self.core: ZreCore | None = None
        self.timer = EarliestTimer(self._on_timer, timings.late)
        self.table = table
        self.announcer = announcer
        self._timings = timings
        self._perform = perform
        self._on_event = on_event
        self._loop = asyncio.get_running_loop()

    def process_actions(self) -> None:
        """Perform all queued actions, report all queued events, and set the timer."""
        while True:
            while (action := self._next_action()) is not None:
                try:
                    self._perform(action)
                except Exception as error:
                    note("an action for a peer", error)
                    if not isinstance(action, SendPing | SendIndirectProbe | Probe | SendReport):
                        self.drop_peer(action.uuid)
            if not self.table.events:
                break
            self._report(self.table.events.popleft())
        with contained("queries to peers"):
            self.announcer.transmit()
        self.set_timer(self._loop.time())

    def _next_action(self) -> Action | None:
        if self.core is not None:
            return self.core.next_action()
        return self.table.actions.popleft() if self.table.actions else None

    def _report(self, event: AnyEvent) -> None:
        try:
            self._on_event(event)
        except Exception as error:
            note("a peer event", error)
            if isinstance(event, Entered) or (
                isinstance(event, Whisper) and not is_application_message(event.frames)
            ):
                self.drop_peer(event.peer.uuid)

    def drop_peer(self, uuid: UUID) -> None:
        """Remove a peer after an internal error left its state uncertain. Its next announcement adds it again."""
        if (record := self.table.records.get(uuid)) is not None:
            self.table.exit(record, "not responding")

    def is_late(self) -> bool:
        """Whether this process was recently busy or suspended, and so may still be reading stale datagrams."""
        return self.timer.was_late(_BACKLOG_TIME)

    def set_timer(self, now: float) -> None:
        """Schedule the next timeout of the failure detector or the ZRE core."""
        self.timer.set(max(self._next_timeout(), now))

    def move_timer(self) -> None:
        """Like `set_timer`, but also postpone a timer that would now fire too early."""
        self.timer.postpone(self._next_timeout())
        self.set_timer(self._loop.time())

    def _next_timeout(self) -> float:
        wake_at = self.table.detector.wake_at
        return wake_at if self.core is None else self.core.next_timeout() or wake_at

    def _on_timer(self) -> None:
        now = self._loop.time()
        with contained("the peer timer"):
            (self.table.detector if self.core is None else self.core).handle_timeout(now)
        with contained("actions for peers"):
            self.process_actions()
        if self.timer.handle is None:
            self.set_timer(now + self._timings.late)
