"""Drives `Membership` and the ZRE core: runs their timer, and drains their actions and events."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING
from uuid import UUID

from covey.timers import EarliestTimer
from covey.unexpected import contained, note

from ..events import AnyEvent, Entered, Whisper, is_application_message
from ..peer import Timings
from ..peers.actions import Action, Probe, SendIndirectProbe, SendPing, SendReport
from ..peers.membership import Membership

if TYPE_CHECKING:
    from ..zre.core import ZreCore

_BACKLOG_TIME = 10.0
"""Seconds allowed for reading the datagrams that piled up while the process was stalled."""


class PeerDriver:
    """Performs what the peer table requests. An error in one action or event does not stop the others.

    Args:
        membership: queues the actions, events and datagrams.
        timings: the node's timeouts.
        perform: executes an action that needs a connection.
        on_event: handles one event.

    Attributes:
        core: the ZRE protocol, which wraps the table's actions and timeouts; None until the node has connections.
    """

    def __init__(
        self,
        membership: Membership,
        timings: Timings,
        perform: Callable[[Action], None],
        on_event: Callable[[AnyEvent], None],
    ) -> None:
        self.core: ZreCore | None = None
        self.timer = EarliestTimer(self._on_timer, timings.late)
        self.membership = membership
        self.table = membership.table
        self.announcer = membership.announcer
        self._is_stopped = False
        self._timings = timings
        self._perform = perform
        self._on_event = on_event
        self._loop = asyncio.get_running_loop()

    def process_actions(self) -> None:
        """Perform all queued actions, report all queued events, and set the timer."""
        while True:
            while self.table.actions and (action := self._next_action()) is not None:
                try:
                    if not self.membership.perform(action):
                        self._perform(action)
                except Exception as error:
                    note("an action for a peer", error)
                    if not isinstance(action, SendPing | SendIndirectProbe | Probe | SendReport):
                        self.drop_peer(action.uuid)
            if self.table.changes:
                self.membership.handle_changes()
            elif self.table.events:
                self._report(self.table.events.popleft())
            else:
                break
        try:
            self.announcer.transmit()
        except Exception as error:
            note("queries to peers", error)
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

    def stop(self) -> None:
        """Run no more timers."""
        self._is_stopped = True
        self.timer.cancel()

    def is_late(self) -> bool:
        """Whether this process was recently busy or suspended, and so may still be reading stale datagrams."""
        return self.timer.was_late(_BACKLOG_TIME)

    def set_timer(self, now: float) -> None:
        """Schedule the next timeout of the membership or the ZRE core."""
        self.timer.set(max(self._next_timeout(), now))

    def flush(self) -> None:
        """A cheaper `process_actions` for each datagram, which usually only postpones the timer."""
        if self.table.events or self.table.actions or self.table.changes:
            self.process_actions()
        else:
            self.announcer.transmit()
            self.timer.postpone(due := self._next_timeout())
            self.timer.set(max(due, self._loop.time()))

    def _next_timeout(self) -> float:
        due = self.membership.next_timeout()
        return due if self.core is None else min(due, self.core.next_timeout() or due)

    def _on_timer(self) -> None:
        if self._is_stopped:  # The node's last messages may have set the timer again.
            return
        now = self._loop.time()
        with contained("the peer timer"):
            if self.core is not None:
                self.core.handle_timeout(now)
            self.membership.handle_timeout(now)
        with contained("actions for peers"):
            self.process_actions()
        if self.timer.handle is None:
            self.set_timer(now + self._timings.late)
