"""Keeps `wait=True` messages in the recent batches for announced subscribers that have no cursor yet."""

import asyncio
from collections import OrderedDict
from typing import Final
from uuid import UUID

from covey.messaging.waiting import Pending
from covey.util import timeouts
from covey.util.logs import get_logger
from covey.util.patience import Patience

from ...members.interface import Members
from .xpub import PublisherSocket

_log = get_logger(__name__)

REPORT_AFTER: Final = 5.0
"""Seconds after which the log names a subscriber for which `publish` waits."""
_CHECKS_PER_TURNOVER: Final = 4
"""The peers are checked this many times while the recent batches are replaced once. A check for each message would be
slow in a large mesh. A wait begins at half of `Recent.max_size`, so one further interval still fits."""


class Newcomers:
    """Makes a publisher wait before the recent batches release `wait=True` messages that a newcomer may want."""

    def __init__(self, socket: PublisherSocket, host: Members) -> None:
        self._socket = socket
        self._host = host
        self._recipients = socket.recipients
        self._recent = socket.log.recent
        self._clock = asyncio.get_running_loop().time
        self._has_discovered = False
        self._checked_bytes = 0
        """The value of `Recent.added_bytes` at the end of the last check."""
        self._topics: OrderedDict[str, int] = OrderedDict()
        """For each topic with `wait=True` messages in the recent batches, `Recent.added_bytes` at its last one; oldest
        first."""
        self._needs_from: dict[UUID, int] = {}
        """For each newcomer, `Recent.added_bytes` at the last check before it was found. It needs all later batches."""
        self._patience: dict[UUID, Patience] = {}
        """The time of each newcomer that is being waited for."""
        self._given_up: set[UUID] = set()
        self._reported: set[UUID] = set()

    def note_messages(self, name: str, size: int) -> bool:
        """Record that this many bytes are about to be published on a topic, and return whether to `wait` first."""
        recent = self._recent
        if self._topics.get(name) != recent.added_bytes:
            self._release_topics()
            self._topics[name] = recent.added_bytes
            self._topics.move_to_end(name)
        is_check_due = (
            _CHECKS_PER_TURNOVER * (recent.added_bytes + size - self._checked_bytes) > recent.max_size
        )
        return is_check_due and 2 * (recent.size + size) > recent.max_size

    def are_expected(self, *, is_settling: bool) -> bool:
        """Return whether recent `wait=True` messages may have subscribers that have yet to connect.

        Args:
            is_settling: whether the node may not know all its peers yet. That matters for a topic without a subscriber.
        """
        self._release_topics()
        topics = self._socket.log.topics
        is_unheard = any(name in topics and not topics[name].cursors for name in self._topics)
        has_newcomers = bool(self._topics and self._find())
        return has_newcomers or (is_settling and is_unheard)

    def _release_topics(self) -> None:
        """Forget the topics whose last messages have left the recent batches."""
        released = self._recent.added_bytes - self._recent.size
        while self._topics and next(iter(self._topics.values())) < released:
            self._topics.popitem(last=False)

    async def wait(self, size: int) -> None:
        """Wait for the newcomers whose messages `size` more bytes could push out of the recent batches.

        Each newcomer is given its timeout only once.
        """
        if not self._has_discovered:
            await _enter_own_task()
            await self._host.wait_for_discovery()
            self._has_discovered = True
        began = self._clock()
        if self._endangered(size, began):
            await _enter_own_task()
            await self._socket.wait_while(lambda: self._endangered(size, began))
        self._checked_bytes = self._recent.added_bytes

    def _endangered(self, size: int, began: float) -> Pending[UUID]:
        recent = self._recent
        newcomers = self._find()
        if newcomers.difference(self._needs_from):
            self._socket.batcher.expect_subscriber()
        self._needs_from = {uuid: self._needs_from.get(uuid, self._checked_bytes) for uuid in newcomers}
        self._patience = {uuid: one for uuid, one in self._patience.items() if uuid in newcomers}
        self._given_up = {uuid for uuid in self._given_up if uuid in newcomers or self._is_unconnected(uuid)}
        endangered = [
            uuid
            for uuid, needs_from in self._needs_from.items()
            if 2 * (recent.added_bytes + size - needs_from) > recent.max_size and uuid not in self._given_up
        ]
        self._given_up.update(
            uuid for uuid in endangered if not self._patience_for(uuid, began).lasts([uuid])
        )
        awaited = [uuid for uuid in endangered if uuid not in self._given_up]
        self._reported &= newcomers
        if self._clock() >= began + REPORT_AFTER:
            self._report(awaited)
        return self._recipients.connecting(awaited)

    def _report(self, awaited: list[UUID]) -> None:
        for uuid in {*awaited} - self._reported:
            self._reported.add(uuid)
            name = self._host.name_of(uuid)
            _log.warning("publish(..., wait=True) waits for subscriber %r, which has yet to connect", name)

    def _patience_for(self, uuid: UUID, began: float) -> Patience:
        if uuid not in self._patience:
            # Each time counts from `began`, the start of this wait. Otherwise subscribers that enter one after another
            # could prolong the wait without end.
            host = self._host
            self._patience[uuid] = Patience(
                timeouts.FIRST_SUBSCRIBERS, host.round_trip, host.excuses, since=began
            )
        return self._patience[uuid]

    def _find(self) -> set[UUID]:
        """Return the unconnected members that may subscribe to a topic with recent `wait=True` messages."""
        missing = self._recipients.missing()
        wanting = (uuid for uuid in missing if any(self._host.may_want(uuid, name) for name in self._topics))
        return {*wanting, *self._recipients.evasive(self._topics), *self._host.busy_subscribers(self._topics)}

    def _is_unconnected(self, uuid: UUID) -> bool:
        """Return whether a peer has neither connected nor ended its subscriptions."""
        return self._host.may_subscribe(uuid) and bool(self._recipients.unconnected([uuid]))


async def _enter_own_task() -> None:
    """Yield once, because the MQTT broker begins to publish in a client's task, which a timeout would cancel."""
    await asyncio.sleep(0)
