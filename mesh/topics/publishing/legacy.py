"""Serves subscribers of earlier releases, which do not follow the numbers of messages.

They count from *checkpoints* instead. A MARK frame starts one, for which the publisher remembers the numbers of the
subscriber's topics. After a reconnect, SINCE states how many messages followed it and cannot be replayed, and the
subscriber subtracts those that it received. The oldest releases know no checkpoints, and learn what was published
since their connection broke.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from math import inf

from covey.transports.link import Message

from ..bundle import read_bundle
from ..request import UNLIMITED_AGE, SubscribeRequest
from ..wire import SUBSCRIBE, WITH_LONG_NUMBER, WITH_NUMBER, Kind, published_in
from .subscriber import Absence, TopicSubscriber
from .table import TopicTable
from .topic import Topic

OPTIONS = frozenset(
    (Kind.ENTERING, Kind.FORGOTTEN, Kind.LATEST, Kind.SYNCHRONIZED, Kind.EXACT, Kind.ASK_TOTALS)
)
"""The frames that set an option of the next SUBSCRIBE."""
_MAX_CHECKPOINTS = 16
"""Maximum number of unconfirmed checkpoints per subscriber."""
_FIRST_AGE_LIMIT = 10_000
"""The milliseconds that they state on a first connection as the age of any older subscription."""


def read_option(subscriber: TopicSubscriber, frame: bytes) -> None:
    """Handle one of the `OPTIONS`."""
    request = subscriber.legacy.next_request
    value = int.from_bytes(frame[1:9])
    match frame[0]:
        case Kind.ENTERING:
            request.lookback = value * 1000  # The frame states microseconds.
        case Kind.FORGOTTEN:
            request.forgotten_since = value
            request.is_keeper = value == 0  # Only keepers ask for all deletions.
        case Kind.LATEST:
            request.latest = subscriber.has_acks
        case Kind.SYNCHRONIZED:
            request.is_synchronized = True
        case Kind.EXACT:
            request.exact = True
        case Kind.ASK_TOTALS:
            request.position = value


def read_subscribe(subscriber: TopicSubscriber, content: bytes) -> SubscribeRequest:
    """Return the request that a SUBSCRIBE frame completes."""
    request = subscriber.legacy.next_request
    subscriber.legacy.next_request = SubscribeRequest()
    request.number, request.flags, request.since, request.age = SUBSCRIBE.unpack_from(content)
    if request.age == _FIRST_AGE_LIMIT:
        request.full_age = UNLIMITED_AGE  # On a slow path, connecting takes longer than that limit.
    request.pattern = content[SUBSCRIBE.size :].decode()
    request.resumes = subscriber.is_resuming
    return request


def handle_mark(table: TopicTable, subscriber: TopicSubscriber, mark: int) -> None:
    """Record a subscriber's newest checkpoint and, once it has sent HELLO, start another."""
    state = subscriber.legacy
    if not subscriber.session:
        state.stated_mark = mark
        return
    subscriber.is_resuming = False  # It has renewed all its subscriptions.
    subscriber.release_held()
    subscriber.report_losses()  # They must not count towards the new checkpoint.
    # The subscriber always refers to its newest checkpoint, so the older ones are no longer needed.
    state.checkpoints = {at: numbers for at, numbers in state.checkpoints.items() if at >= mark}
    if len(state.checkpoints) < _MAX_CHECKPOINTS:
        now = table.now()
        state.checkpoints[now] = table.numbers_for(subscriber)
        subscriber.send_control(WITH_LONG_NUMBER.pack(Kind.MARK, now))


def resume(subscriber: TopicSubscriber, absence: Absence, received: int, newest: int) -> None:
    """Resume a session. Its HELLO has stated the number of messages received, and the timestamp of the newest."""
    state = subscriber.legacy
    subscriber.is_resuming = bool(state.stated_mark or received)
    state.newest = newest
    state.origin = absence.checkpoints.get(state.stated_mark, absence.numbers)
    if state.stated_mark in absence.checkpoints:
        state.checkpoints = {state.stated_mark: state.origin}


def report_outage(table: TopicTable, subscriber: TopicSubscriber, topics: list[Topic]) -> None:
    """Report to a resuming subscriber what was published on these topics and cannot be replayed."""
    state = subscriber.legacy
    has_checkpoint = bool(state.checkpoints)
    replayable = _count_replayable(table, topics, state.newest, only_kept=not state.stated_mark)
    for topic in topics:
        count = max(0, topic.messages - state.origin.get(topic, 0) - replayable[topic])
        # It may have been told that replayable messages are lost, so it needs a count of 0, too.
        if has_checkpoint and (count or replayable[topic]):
            subscriber.send_control(WITH_LONG_NUMBER.pack(Kind.SINCE, count) + topic.encoded)
        elif count:
            subscriber.report_loss(topic.encoded, count)


def _count_replayable(
    table: TopicTable, topics: list[Topic], after: int, *, only_kept: bool
) -> Counter[Topic]:
    """Return how many messages after a timestamp a catch-up has for each topic."""
    found = Counter[Topic]()
    held_since = inf
    if table.recent.frames and not only_kept:
        held_since, *_ = table.recent.frames[0]
        for at, topic, frame, *_ in table.recent.of_topics(topics):
            if at > after:
                _, count = published_in(frame)
                found[topic] += count
    # The kept values from `held_since` on were counted with the replay buffer.
    for topic in topics:
        found[topic] += sum(after < value.at < held_since for value in topic.kept)
    return found


def report_discarded(
    subscriber: TopicSubscriber, frames: Iterable[Message], last_words: Collection[Message]
) -> int:
    """Send MISSED for the frames that a leaving node has discarded, then the last words among them.

    Returns:
        The number of lost messages.
    """
    lost = Counter[bytes]()
    replays: dict[bytes, Counter[bytes]] = {}
    spared: list[Message] = []
    words = {_joined(frame) for frame in last_words}
    for frame in frames:
        head = frame if isinstance(frame, bytes) else frame[0]
        kind = head[0] if head else Kind.BLOCK  # Only a block for shared memory starts with an empty part.
        if kind == Kind.RECENT and words and _joined(frame)[WITH_NUMBER.size :] in words:
            spared.append(frame)
        elif kind == Kind.RECENT:
            topic, count = published_in(head[WITH_NUMBER.size :])
            subscription = head[: WITH_NUMBER.size]
            replays.setdefault(subscription, Counter())[topic] += count
        elif kind == Kind.BUNDLE:
            topics, indices, times, *_ = read_bundle(head)
            indices = indices or [0] * len(times)  # A bundle of one topic has no indices.
            lost.update(topics[index] for index in indices)
        elif kind == Kind.MESSAGE and words and _joined(frame) in words:
            spared.append(frame)
        elif kind in (Kind.MESSAGE, Kind.BLOCK):
            topic, count = published_in(frame)
            lost[topic] += count
    replayed = Counter[bytes]()
    for counts in replays.values():
        replayed |= counts  # Several subscriptions replay the same messages.
    lost += replayed
    for topic, count in lost.items():
        subscriber.report_loss(topic, count)
    for frame in spared:
        subscriber.send_control(frame)
    return lost.total()


def _joined(frame: Message) -> bytes:
    return frame if isinstance(frame, bytes) else b"".join(frame)
