"""`QueuePublication`, which implements the publishing methods of a node on the core with a queue for each connection.

`Publication` has the same methods, and documents them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import Any
from uuid import UUID

from covey import timeouts, timers

from ..host import AccessPolicy, NodeCounters, TopicHost
from ..interest import Answer, Interest
from ..tombstones import TombstoneLog
from .audience import Audience
from .publisher import TopicPublisher
from .subscriber import ANONYMOUS, MAX_QUEUED_BYTES, MAX_QUEUED_FRAMES
from .will_waiter import WillWaiter


class QueuePublication:
    """The publishing half of a node's topics."""

    # ruff: noqa: D102

    def __init__(
        self,
        tasks: asyncio.TaskGroup,
        host: TopicHost,
        access: AccessPolicy,
        tombstones: TombstoneLog,
        node_counters: Callable[[], NodeCounters],
        **socket_options: Any,
    ) -> None:
        self.socket = TopicPublisher(
            access,
            tombstones,
            node_counters,
            host=host,
            sndhwm=MAX_QUEUED_FRAMES,
            sndhwm_bytes=MAX_QUEUED_BYTES,
            **socket_options,
        )
        self.socket.round_trip = self._round_trip
        self.table = self.socket.table
        self.stored = self.socket.stored
        self.reporter = self.socket.reporter
        self._tasks = tasks
        self._host = host
        self._audience = Audience(self.socket, host)
        self.table.recent.is_awaited = self.lacks_subscribers
        self.will_waiter = WillWaiter(self.socket, self._audience, host)
        self._first_subscribers: asyncio.Task[None] | None = None
        """Shared by all callers, so that cancelling one of them does not restart the timeout."""

    @property
    def lost_receivers(self) -> int:
        return self.socket.lost_receivers

    def _round_trip(self, uuid: UUID) -> float:
        return 0.0 if uuid == ANONYMOUS else self._host.round_trip(uuid)

    # -- messages

    def keep(self, topic: str, content: bytes, encoding: int, sent: int) -> None:
        self.table.keep(topic, content, encoding, sent)

    def kept_at(self, name: str) -> int:
        kept = self.table.topic(name).kept
        return kept[-1].at if kept else 0

    def release(self, name: str) -> None:
        if name in self.table.topics:
            self.table.forget(self.table.topics[name])

    async def wait_for_room(self, name: str, size: int, count: int = 1) -> None:
        first = self._first_subscribers
        has_waited = first is not None and first.done()
        if not has_waited and self.table.recent.is_filling(size, count):
            # The replay buffer is about to evict messages that connecting subscribers still lack.
            if first is None:
                first = self._tasks.create_task(self._wait_for_first_subscribers(), name="first subscribers")
                self._first_subscribers = first
            await asyncio.wait([first])
        await self.socket.wait_for_room(name)

    async def _wait_for_first_subscribers(self) -> None:
        await self._host.wait_for_discovery()
        await self._host.list_gate.wait()
        round_trip = max(map(self._host.round_trip, self._audience.peers()), default=0.0)
        with suppress(TimeoutError):
            async with timers.timeout(timeouts.FIRST_SUBSCRIBERS.at(round_trip)):
                await self.socket.wait_while(self.lacks_subscribers)

    async def flush(self) -> None:
        await self.socket.flush(lambda: self.count_unflushed() > 0)

    def count_unflushed(self) -> int:
        unconnected = self._audience.missing(includes_away=True)
        return len(unconnected) + len(self._audience.unheard(self.table.topics))

    def forget(self, name: str) -> None:
        self.socket.forget(name)

    # -- last words

    def set_will(self, name: str, encoding: int, data: bytes, *, always: bool) -> None:
        self.socket.notices.set_will(name, encoding, data, always=always)

    def withdraw_will(self, name: str) -> None:
        self.socket.notices.withdraw_will(name)

    def publish_wills(self, *, has_failed: bool) -> None:
        self.socket.publish_wills(has_failed=has_failed)

    # -- subscribers

    async def wait_subscribed(self, name: str, count: int) -> None:
        await self.socket.wait_for_subscribers(name, count)

    async def wait_for_listeners(self) -> None:
        await self.socket.wait_while(self._audience.expects_listeners)

    def is_sending(self, uuid: UUID, name: str) -> bool:
        return any(self.table.subscribers[pipe].uuid == uuid for pipe in self.table.topic(name).pipes)

    def lacks_subscribers(self) -> bool:
        return bool(self._audience.missing())

    def unconnected(self, peers: Iterable[UUID], *, includes_away: bool = False) -> list[UUID]:
        return self._audience.unconnected(peers, includes_away=includes_away)

    def invited(self, *, with_messages: bool = False) -> Collection[UUID]:
        pending = self.socket.invitations.pending
        return [uuid for uuid, one in pending.items() if not with_messages or one.count_messages()]

    def answer(self, uuid: UUID, interest: Interest) -> Answer | None:
        return self.socket.invitations.answer(uuid, interest)

    def restart_settling(self, seconds: float) -> None:
        self.table.restart_settling(seconds)

    def handle_entered(self, uuid: UUID) -> None:
        self.socket.handle_entered(uuid)

    def handle_exited(self, uuid: UUID, *, has_died: bool) -> None:
        if has_died:
            self.socket.peer_lost(uuid)
        else:
            self.table.forget_sessions(uuid)
        self.socket.invitations.handle_exited(uuid, has_died=has_died)

    def apply_permissions(self) -> None:
        self.socket.apply_permissions()

    def counters(self) -> tuple[int, int, int, int]:
        writer = self.table.writer
        by_multicast = 0 if writer.multicast is None else writer.multicast.subscriber_count()
        return self.table.published, writer.copies, self.socket.statistics().dropped, by_multicast

    # -- leaving

    def hold_recent(self) -> None:
        self.table.recent.hold()

    async def wait_for_newcomers(self, may_join: Callable[[], bool]) -> None:
        await self.socket.wait_for_newcomers(self.lacks_subscribers, may_join)
        invited = self.socket.invitations.pending
        await self.socket.wait_while(lambda: any(map(self._host.is_responsive, invited)))
        if self.socket.notices.published_wills:  # The goodbye makes subscribers discard their copy.
            await self.socket.wait_while(self._is_any_reconnecting)

    def _is_any_reconnecting(self) -> bool:
        """Return whether a peer has lost its connection, and may need one for the last words."""
        away = {absence.uuid for absence in self.table.away.values()}
        peers = self.unconnected(filter(self._host.may_subscribe, away), includes_away=True)
        wills = self.socket.notices.published_wills
        return any(self._host.may_want(uuid, topic.name) for uuid in peers for topic in wills)

    async def drain(self) -> None:
        await self.socket.drain(self._count_reconnecting)

    def _count_reconnecting(self) -> int:
        """Return how many subscribers of `wait=True` messages have no connection, but may still open one."""
        table = self.table
        # Those that have confirmed everything count too: a catch-up or withdrawn last words may have followed.
        away = {absence.uuid for absence in table.away.values() if absence.got_reliable}
        connected = {subscriber.uuid for subscriber in table.subscribers.values() if subscriber.patterns}
        invited = {uuid for uuid, one in self.socket.invitations.pending.items() if one.has_reliable}
        expected = (away - connected) | invited
        return sum(map(self._host.may_subscribe, expected))

    def close(self) -> None:
        if self._first_subscribers is not None:
            self._first_subscribers.cancel()
