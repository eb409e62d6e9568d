"""Waits until subscribers have what was published, and accounts for the rest when the node leaves."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from uuid import UUID

from covey.messaging.pipe import Pipe
from covey.messaging.socket import Socket
from covey.transports.link import Message
from covey.transports.stream import StreamLink

from ..feed_frames import messages_in
from ..wire import Kind
from .final_report import LastWords, replace_queue
from .progress import delivered_by, has_unsent
from .subscriber import TopicSubscriber
from .table import TopicTable
from .zmq_subscribers import ZmqSubscribers

_log = logging.getLogger(__name__)
STALL_TIMEOUT = 10.0
"""Seconds without progress after which a leaving node gives up on a subscriber that lacks `wait=True` messages."""
_STABLE_AFTER = 1.0
"""Seconds for which a new connection must last before its traffic counts as progress."""
_POLL_INTERVAL = 0.005
_ACK_POLL_INTERVAL = 0.001
_REPORT_STALL_TIMEOUT = 0.2
_REPORT_TIMEOUT = 5.0
"""The stall timeout and total timeout, in seconds, for passing the final loss report to the kernel on close."""


class Barrier:
    """Tracks which subscribers have received everything that was published before it was created."""

    def __init__(self, table: TopicTable, plain: ZmqSubscribers, *, only_reliable: bool = False) -> None:
        self._table = table
        self._plain = plain
        self._only_reliable = only_reliable
        self._changes = table.changes
        self._tokens: dict[TopicSubscriber, int] = {}

    def poll(self) -> list[Pipe]:
        """Record acknowledgements, request one from each new subscriber, and return the connections that are behind."""
        self._table.flush()
        for subscriber, token in self._tokens.items():
            if subscriber.acknowledged >= token:
                subscriber.confirmed = max(subscriber.confirmed, self._changes)
        pipes = [
            pipe
            for pipe, subscriber in list(self._table.subscribers.items())
            if self._is_behind(pipe, subscriber)
        ]
        plain = [pipe for pipe in self._plain.pipes if self._plain.is_behind(pipe) or has_unsent(pipe)]
        return pipes + plain

    def other_progress(self) -> int:
        """Return a number that changes while subscribers receive by multicast, or from lanes that are behind."""
        multicast = self._table.writer.multicast
        progress = 0 if multicast is None else multicast.progress()
        for subscriber, token in self._tokens.items():
            if subscriber.acknowledged >= token:
                continue  # It has passed the barrier.
            lanes = subscriber.lanes
            if lanes is not None and lanes.is_behind:
                progress += lanes.window.delivered
        return progress

    def warn_of_cut_off(self) -> None:
        """Log subscribers that were disconnected before they acknowledged. They can still reconnect for the rest."""
        connected = {subscriber.node for subscriber in self._table.subscribers.values()}
        for subscriber, token in self._tokens.items():
            is_away = subscriber.was_cut_off and subscriber.node not in connected
            if is_away and subscriber.acknowledged < token:
                _log.warning(
                    "subscriber %s stopped answering, and may lack the last messages", subscriber.node.hex()
                )

    def _is_behind(self, pipe: Pipe, subscriber: TopicSubscriber) -> bool:
        if not subscriber.patterns:
            return False
        if self._only_reliable and not subscriber.got_reliable:
            return False
        if subscriber.was_cut_off:
            return False  # It has stopped answering.
        if subscriber.has_acks and subscriber.is_resuming:
            return True  # Some of its replays have not even been requested yet.
        if not subscriber.had_topics:
            return False
        if not subscriber.has_acks:  # An older node confirms nothing, so only its connection can tell.
            return subscriber.backlog.is_behind or has_unsent(pipe)
        if subscriber not in self._tokens:
            # The acknowledgement covers only what precedes the request.
            subscriber.release_held()
            subscriber.report_losses()
            self._tokens[subscriber] = subscriber.request_ack()
        return subscriber.acknowledged < self._tokens[subscriber]


async def wait_while_progressing(
    pending: Callable[[], Collection[Pipe]],
    stall_timeout: float,
    is_reconnecting: Callable[[], bool] = lambda: False,
    other_progress: Callable[[], int] = lambda: 0,
) -> None:
    """Wait until no connection is pending and no subscriber `is_reconnecting`, or until progress stalls.

    Reconnecting is not progress. Data on a new connection counts only once that connection has lasted a while, because
    a subscriber that keeps dropping its connection would otherwise be waited for indefinitely. A change of
    `other_progress` counts, too.
    """
    clock = asyncio.get_running_loop().time
    last_progress = clock()
    other = other_progress()
    delivered = {pipe: delivered_by(pipe) for pipe in pending()}
    stable_at = dict.fromkeys(delivered, last_progress)
    pause = _ACK_POLL_INTERVAL  # On a LAN, this is enough for the acknowledgements.
    while (pipes := pending()) or is_reconnecting():
        now = clock()
        stable_at = {pipe: stable_at.get(pipe, now + _STABLE_AFTER) for pipe in pipes}
        before = delivered
        delivered = {pipe: delivered_by(pipe) for pipe in pipes}
        stable = (pipe for pipe in pipes if now >= stable_at[pipe])
        has_delivered = any(delivered[pipe] != before[pipe] and has_unsent(pipe) for pipe in stable)
        other_before = other
        other = other_progress()
        if has_delivered or other != other_before:
            last_progress = now
        if now >= last_progress + stall_timeout:
            return
        await asyncio.sleep(pause)
        pause = min(2 * pause, _POLL_INTERVAL)


async def finish(socket: Socket, table: TopicTable, deadline: float, last_words: LastWords) -> None:
    """Send what is queued until the deadline (loop time). Then replace the rest with a loss report for both sides.

    Subscribers that already have their report are skipped, so this can be repeated for late subscriptions.

    Args:
        last_words: the final messages that even a slow subscriber gets.
    """

    def unfinished() -> list[tuple[Pipe, TopicSubscriber]]:
        return [(pipe, one) for pipe, one in table.subscribers.items() if not one.has_final_report]

    def behind() -> dict[Pipe, TopicSubscriber]:
        return {pipe: one for pipe, one in unfinished() if pipe.unsent or one.is_behind}

    clock = asyncio.get_running_loop().time
    table.flush()
    for pipe, subscriber in unfinished():
        subscriber.release_held()
        subscriber.report_losses()
        if subscriber.lanes is not None:
            subscriber.lanes.ignore_window()
        pipe.flush()
    await _leave_feeds(table, deadline)
    while behind() and clock() < deadline:  # noqa: ASYNC110 - several events can empty a queue
        await asyncio.sleep(_POLL_INTERVAL)
    slow = behind()
    for pipe, subscriber in slow.items():
        lost = replace_queue(table, pipe, subscriber, last_words)
        socket.count_dropped(pipe, lost, "the node left before the subscriber had read them")
        if lost:
            _log.warning(
                "leaving: a subscriber at %s is too slow, and will miss %d messages", pipe.address, lost
            )
    for pipe, subscriber in unfinished():
        subscriber.has_final_report = True
        if subscriber.has_acks:
            subscriber.send_control(bytes((Kind.END,)))
        if pipe in slow and isinstance(pipe.link, StreamLink):
            pipe.link.release_send_buffer()  # The reserved part makes room for the report.
    await _wait_for_reports(slow, clock() + _REPORT_TIMEOUT)


async def _wait_for_reports(slow: Collection[Pipe], deadline: float) -> None:
    """Wait until the kernel has the final loss reports, except for subscribers that do not read or are cut off."""
    clock = asyncio.get_running_loop().time

    def pending() -> list[Pipe]:
        return [pipe for pipe in slow if pipe.unsent and clock() < deadline]

    while True:
        await wait_while_progressing(pending, _REPORT_STALL_TIMEOUT)
        if not any(map(_waits_for_network, pending())):
            return


def _waits_for_network(pipe: Pipe) -> bool:
    """Return whether data is on its way to a reachable subscriber. On a slow link, acknowledgements are far apart."""
    link = pipe.link
    if not isinstance(link, StreamLink) or link.unanswered_for <= 0:
        return False
    is_cut_off = link.is_retransmitting and link.is_unacknowledged
    return not is_cut_off


async def _leave_feeds(table: TopicTable, deadline: float) -> None:
    """Send what is queued for multicast until the deadline (loop time). Then hand the rest to the connections."""
    if (feeds := table.writer.multicast) is None:
        return
    await feeds.leave(deadline)
    for pipe in list(table.subscribers):
        pipe.flush()


async def wait_acknowledged(pipes: Collection[Pipe], deadline: float) -> None:
    """Wait until the subscribers' machines have acknowledged everything, or until the deadline (loop time)."""
    clock = asyncio.get_running_loop().time
    while any(map(has_unsent, pipes)) and clock() < deadline:  # noqa: ASYNC110 - the kernel has no such event
        await asyncio.sleep(_ACK_POLL_INTERVAL)


def count_abandoned(table: TopicTable, tcp_pipes: Collection[Pipe]) -> int:
    """Count and log the messages for subscribers that are cut off. They cannot be notified once this node has left."""
    lost = Counter[UUID]()
    for absence in table.away.values():
        if absence.was_cut_off:
            published = sum(topic.messages - number for topic, number in absence.numbers.items())
            lost[absence.uuid] += absence.in_transit + published
    for pipe, subscriber in table.subscribers.items():
        link = pipe.link
        if pipe not in tcp_pipes or not isinstance(link, StreamLink):
            continue
        if link.is_retransmitting or link.is_unacknowledged:
            lost[subscriber.uuid] += count_in_transit(pipe, subscriber)
    for uuid, count in lost.items():
        if count <= 0:
            continue
        _log.warning("leaving: subscriber %s is cut off, and has not received %d messages", uuid.hex, count)
    return lost.total()


def count_in_transit(pipe: Pipe, subscriber: TopicSubscriber) -> int:
    """Return how many messages the kernel has accepted that the subscriber's machine has not acknowledged."""
    if not isinstance(pipe.link, StreamLink):
        return 0
    accepted = subscriber.queued - count_unsent(pipe) - subscriber.backlog.messages
    subscriber.send_log.record(pipe.link.sent, accepted)
    return subscriber.send_log.count_after(delivered_by(pipe))


def count_unsent(pipe: Pipe) -> int:
    """Return how many published messages are in the frames that the kernel has not accepted."""
    in_flight: Iterable[Message] = pipe.link.messages_in_flight if isinstance(pipe.link, StreamLink) else ()
    return sum(map(messages_in, (*in_flight, *pipe.outbox)))
