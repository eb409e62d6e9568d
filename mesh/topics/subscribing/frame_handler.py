"""Handles the frames of one publisher that are not live messages, through the tables at the end of `FrameHandler`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, ClassVar, Protocol

from covey.transports.shared_memory import MemoryReader
from covey.transports.zmtp.frames import SKIPPED

from ...peer import Peer
from ..inbox import Inbox
from ..interest import read_answer
from ..numbers import read_numbers
from ..wire import CLOCK, HEAD, MAX_TIME, SKIPPED_HEAD, WITH_LONG_NUMBER, Kind
from . import legacy
from .backpressure import Backpressure
from .catch_up import AT_CONTENT, AT_TOPIC, CatchUpReader
from .delays import DelayMonitor
from .live import LiveReader
from .requests import Requests
from .session import TopicSession
from .sinks import Subscriptions, lose_skipped
from .state import State
from .traffic import TrafficWatch

_MAX_HELD_TOPICS = 100_000


class Source(Protocol):
    """The part of `TopicSource` that the handlers use."""

    @property
    def is_retired(self) -> bool:
        """Whether the connection is being ended."""
        ...

    @property
    def is_finished(self) -> bool:
        """Whether the peer has said goodbye, or the source has released the session."""
        ...

    def go_live(self, subscription: Inbox[Any], *, is_complete: bool) -> None:
        """End the catch-up of a subscription."""
        ...

    def report_behind(self, subscriptions: Iterable[Inbox[Any]]) -> None:
        """Tell subscriptions whether others may overtake them."""
        ...


class FrameHandler:
    """Applies one publisher's frames to its session and to the subscriptions.

    Attributes:
        live: reads all frames, and passes those that are not live messages to this handler.
        memory: the peer's shared memory, if it is on this machine and has sent large messages.
        has_keeper: whether the peer has a keeper.
        has_seen_end: whether the peer's final loss report has arrived.
    """

    def __init__(
        self,
        source: Source,
        peer: Peer,
        session: TopicSession,
        reader: Subscriptions,
        requests: Requests,
        backpressure: Backpressure,
        delays: DelayMonitor,
    ) -> None:
        self._source = source
        self._peer = peer
        self._session = session
        self._reader = reader
        self._requests = requests
        self._backpressure = backpressure
        self._catch_up = CatchUpReader(peer, session, reader, delays)
        self.live = LiveReader(peer, session, reader, self._handle_frame, backpressure, delays)
        self.memory: MemoryReader | None = None
        self.has_keeper = False
        self.has_seen_end = False
        self._held: set[int] = set()
        """Hashes of the topics for which the peer is holding back a newer message."""

    def reset(self) -> None:
        """Forget what the peer said on the previous connection. It repeats what still holds."""
        self.memory = None
        self.has_seen_end = False
        self._session.leaving_at = 0
        self._held.clear()
        self.live.set_always_waits(waits=False)

    def is_held(self, topic: str) -> bool:
        """Return whether the peer is holding back a newer message on a topic."""
        return hash(topic.encode()) in self._held

    def _handle_frame(self, head: bytes, body: bytes | None) -> None:
        """Dispatch a frame that is not a live message. Unknown kinds are ignored."""
        if (handler := self._HANDLERS.get(head[0])) is not None:
            handler(self, head, body)
        elif (addressed := self._SUBSCRIPTION_HANDLERS.get(head[0])) is not None:
            subscription = self._reader.by_number.get(int.from_bytes(head[1:AT_CONTENT]))
            if subscription is not None:
                self._note_answer(subscription)
                addressed(self, subscription, head, body)

    def _note_answer(self, subscription: Inbox[Any]) -> None:
        if subscription.is_snapshot:
            subscription.answered_by[self._peer.uuid] = self._peer.name

    def _handle_clock(self, head: bytes, _body: bytes | None) -> None:
        self._session.clock.compare(*CLOCK.unpack(head[1:]))

    def _handle_mark(self, head: bytes, _body: bytes | None) -> None:
        self.live.count()
        legacy.start_checkpoint(self._session, int.from_bytes(head[1:]))

    def _handle_waiting(self, _head: bytes, _body: bytes | None) -> None:
        self.live.set_always_waits(waits=True)

    def _handle_reliable(self, head: bytes, _body: bytes | None) -> None:
        self.live.set_waits(head[2:], waits=bool(head[1]))

    def _handle_sync(self, head: bytes, _body: bytes | None) -> None:
        self._requests.acknowledge(head[1:9])

    def _handle_probe(self, head: bytes, _body: bytes | None) -> None:
        self._requests.confirm(int.from_bytes(head[1:9]))

    def _handle_detached(self, subscription: Inbox[Any], head: bytes, _body: bytes | None) -> None:
        cursor = self._session.cursor(subscription)
        cursor.position = self._session.position(subscription)
        cursor.is_detached = bool(head[AT_CONTENT])
        self.live.invalidate_cache()

    def _handle_behind(self, subscription: Inbox[Any], head: bytes, _body: bytes | None) -> None:
        self._session.cursor(subscription).is_overtaken = bool(head[AT_CONTENT])
        self._source.report_behind([subscription])

    def _handle_expired(self, head: bytes, _body: bytes | None, number: int = 0) -> None:
        _, addressed, count = SKIPPED_HEAD.unpack_from(head)
        topic = head[SKIPPED_HEAD.size :]
        if (subscription := self._reader.by_number.get(addressed)) is not None:
            self._catch_up.handle_expired(subscription, topic, count, number)
        elif not addressed:
            self._held.discard(hash(topic))
            for subscription in self.live.recipients(topic):
                self._session.cursor(subscription).add(topic, count)
                self._catch_up.handle_expired(subscription, topic, count, 0)

    def _handle_end(self, _head: bytes, _body: bytes | None) -> None:
        self._reader.host.mark_leaving(self._peer.uuid)
        # A report that has crossed the request to resume says nothing about the messages of the outage.
        self.has_seen_end = not self._session.in_state(State.INTERRUPTED, State.REJOINING)

    def _handle_answer(self, head: bytes, _body: bytes | None) -> None:
        answer = read_answer(head)
        if not (answer.is_invitation or self._source.is_retired):
            self._reader.handle_dismissal(self._peer.uuid, answer)

    def _handle_held(self, head: bytes, _body: bytes | None) -> None:
        if len(self._held) < _MAX_HELD_TOPICS:
            self._held.add(hash(head[1:]))

    def _handle_skipped(self, head: bytes, _body: bytes | None) -> None:
        session = self._session
        topic = head[SKIPPED_HEAD.size :]
        _, number, count = SKIPPED_HEAD.unpack_from(head)
        if not number:
            self._held.discard(hash(topic))
        elif number not in self._reader.by_number:
            return
        if not count or not self._reader.access.may_receive(self._peer, topic):
            return
        count = session.clamp_loss_count(count)
        addressed = self._reader.by_number.get(number)
        recipients = self.live.recipients(topic) if addressed is None else [addressed]
        for subscription in recipients:
            session.cursor(subscription).add(topic, count)
            subscription.skipped += count

    def _handle_memory(self, head: bytes, _body: bytes | None) -> None:
        pipe = self._requests.pipe
        if pipe is not None and pipe.address.startswith("localhost:"):
            process = int(pipe.address.rpartition(":")[2])
            with suppress(OSError):  # Without shared memory, large frames go through the socket.
                self.memory = MemoryReader(process, int.from_bytes(head[1:]))
                self._requests.accept_memory()

    def _handle_missed(self, head: bytes, _body: bytes | None) -> None:
        """Count the messages that the peer has left out at this place of the stream."""
        count, topic = _read_number_and_topic(head)
        access = self._reader.access
        was_live = self._session.in_state(State.LIVE, State.INTERRUPTED, State.REJOINING)
        if not topic:
            for subscription in was_live:
                may_publish = access.may_publish(self._peer, subscription.matcher.prefix)
                if may_publish and self.live.is_recipient(subscription):
                    self._catch_up.lose(subscription, topic, count)
            return
        if self._requests.has_numbers:  # The others learn of it from their catch-ups.
            affected = [*self.live.recipients(topic)]
        else:
            affected = [subscription for subscription in was_live if subscription.matcher.matches(topic)]
        for subscription in affected:
            self._session.cursor(subscription).add(topic, count)
        if affected and access.may_receive(self._peer, topic):
            for subscription in affected:
                self._catch_up.lose(subscription, topic, count)

    def _handle_since(self, head: bytes, _body: bytes | None) -> None:
        number, topic = _read_number_and_topic(head)
        for subscription in self._session.cursors:
            if subscription.matcher.matches(topic):
                self._catch_up.lose_until(subscription, topic, number)

    def _handle_numbers(self, subscription: Inbox[Any], head: bytes, _body: bytes | None) -> None:
        numbers = read_numbers(head)
        for topic in numbers.by_topic:
            self.live.count_topic(topic)
        self._catch_up.handle_numbers(subscription, numbers)

    def _handle_evicted(self, head: bytes, _body: bytes | None) -> None:
        number, topic = _read_number_and_topic(head)
        self.live.count_topic(topic)
        for subscription in self.live.recipients(topic):
            self._catch_up.lose_until(subscription, topic, number)
            self._session.cursor(subscription).forget(topic)

    def _handle_will(self, head: bytes, body: bytes | None) -> None:
        if not self._source.is_finished:
            self._reader.handle_will(self._catch_up.read_message(head[1:], body))

    def _handle_leaving(self, head: bytes, _body: bytes | None) -> None:
        self._session.leaving_at = int.from_bytes(head[1:9])
        self._reader.note_successors(self._peer.uuid)
        self.live.invalidate_cache()

    def _handle_forget(self, head: bytes, _body: bytes | None) -> None:
        self._catch_up.forget(head[1:], None)

    def _handle_forgotten(self, head: bytes, _body: bytes | None) -> None:
        until, topic = _read_number_and_topic(head)
        self._catch_up.forget(topic, until)

    def _handle_tombstone(self, head: bytes, _body: bytes | None) -> None:
        self._reader.handle_tombstone(head, self._peer)

    def _handle_numbered(self, head: bytes, body: bytes | None) -> None:
        number = WITH_LONG_NUMBER.unpack_from(head)[1]
        head = head[WITH_LONG_NUMBER.size :]
        subscription = self._reader.by_number.get(int.from_bytes(head[1:AT_CONTENT]))
        if head[0] == Kind.EXPIRED:
            self._handle_expired(head, body, number)
        elif subscription is not None:
            self._note_answer(subscription)
            self._handle_replayed(subscription, head, body, number)

    def _handle_replayed(
        self, subscription: Inbox[Any], head: bytes, body: bytes | None, number: int = 0
    ) -> None:
        _, length = HEAD.unpack_from(head, AT_CONTENT)
        topic = head[AT_TOPIC : AT_TOPIC + length]
        self.live.count_topic(topic)
        waits = self.live.waits(topic)
        self.has_seen_end = False  # The subscription has crossed that report, so another one is due.
        self._catch_up.handle_replayed(subscription, head, body, number, waits=waits)
        if waits:
            self._backpressure.apply(subscription)

    def _handle_current(self, subscription: Inbox[Any], head: bytes, _body: bytes | None) -> None:
        if not subscription.is_barrier:
            self.has_keeper = bool(head[AT_CONTENT])
        cursor = self._session.cursor(subscription)
        caught_up_until = min(int.from_bytes(head[AT_CONTENT + 1 : AT_CONTENT + 9]), MAX_TIME)
        cursor.position = max(cursor.position, caught_up_until)
        self._source.go_live(subscription, is_complete=not head[AT_CONTENT])

    def _handle_stored(self, subscription: Inbox[Any], head: bytes, body: bytes | None) -> None:
        if body is SKIPPED:
            lose_skipped([subscription], "", self._peer.uuid)
        else:
            self._catch_up.handle_stored(subscription, head)
            self._backpressure.apply(subscription)

    def _handle_complete(self, subscription: Inbox[Any], head: bytes, _body: bytes | None) -> None:
        self.has_keeper = True
        has_failed = len(head) > AT_CONTENT
        if has_failed and not self._session.cursor(subscription).is_complete:
            # The keeper could not read everything, and does not know how much is missing.
            subscription.missed += 1  # No message reports it, because it is no gap in a publisher's stream.
        self._source.go_live(subscription, is_complete=True)

    def _handle_report(self, subscription: Inbox[Any], head: bytes, body: bytes | None) -> None:
        if body is SKIPPED:
            lose_skipped([subscription], "", self._peer.uuid)
        elif isinstance(subscription, TrafficWatch):
            subscription.handle_report(
                self._peer, head, self._session.clock.shift, self._reader.access.may_receive
            )

    _HANDLERS: ClassVar[dict[int, Callable[[FrameHandler, bytes, bytes | None], None]]] = {
        Kind.CLOCK: _handle_clock,
        Kind.MARK: _handle_mark,
        Kind.WAITING: _handle_waiting,
        Kind.RELIABLE: _handle_reliable,
        Kind.SYNC: _handle_sync,
        Kind.PROBE: _handle_probe,
        Kind.EXPIRED: _handle_expired,
        Kind.HELD: _handle_held,
        Kind.SKIPPED: _handle_skipped,
        Kind.END: _handle_end,
        Kind.ANSWER: _handle_answer,
        Kind.MEMORY: _handle_memory,
        Kind.MISSED: _handle_missed,
        Kind.SINCE: _handle_since,
        Kind.NUMBERED: _handle_numbered,
        Kind.EVICTED: _handle_evicted,
        Kind.WILL: _handle_will,
        Kind.LEAVING: _handle_leaving,
        Kind.FORGET: _handle_forget,
        Kind.FORGOTTEN: _handle_forgotten,
        Kind.TOMBSTONE: _handle_tombstone,
    }
    _SUBSCRIPTION_HANDLERS: ClassVar[
        dict[int, Callable[[FrameHandler, Inbox[Any], bytes, bytes | None], None]]
    ] = {
        Kind.KEPT: _handle_replayed,
        Kind.RECENT: _handle_replayed,
        Kind.NUMBERS: _handle_numbers,
        Kind.CURRENT: _handle_current,
        Kind.DETACHED: _handle_detached,
        Kind.BEHIND: _handle_behind,
        Kind.STORED: _handle_stored,
        Kind.HISTORY: _handle_stored,
        Kind.COMPLETE: _handle_complete,
        Kind.COUNTERS: _handle_report,
        Kind.NODE: _handle_report,
        Kind.HELD_VALUES: _handle_report,
    }
    """Handlers of the frames that name a subscription."""


def _read_number_and_topic(head: bytes) -> tuple[int, bytes]:
    return int.from_bytes(head[1:9]), head[9:]
