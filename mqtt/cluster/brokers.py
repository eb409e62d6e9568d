"""What this broker knows of the other brokers, and the changes that are queued for them. No I/O."""

import asyncio
from collections import deque
from uuid import UUID

from covey.mesh.peer import Peer

from ..exchange.retention.statements import Retained
from ..protocol.filters import RESERVED
from ..protocol.messages import Batch
from ..sessions.router import Groups
from .wire import Statement, statement_size

PAGE_BYTES = 4 << 20
"""The size of the changes in one call. A page is applied and repeated as a whole, and later changes wait behind it."""
_MAX_BACKLOG_BYTES = 64 << 20
"""Maximum bytes of changes queued for one broker. Beyond that they are dropped, and the broker requests the whole
state."""
_MAX_WILL_BYTES = 64 << 20
"""Memory limit for the wills of one other broker. Each broker stores the wills of all others, and clients choose their
size."""


class OtherBroker:
    """Another broker, and the changes queued for it.

    Attributes:
        peer: the other broker's node.
        groups: the shared subscriptions for which it has clients, with what those clients may read.
        connected: the same for its connected clients.
        wills: the wills to retain if it dies, keyed by topic.
        shift: seconds to add to its clock. The estimate errs on the early side, so that a client's connection there
            never seems newer than a later one here.
        date_shift: like `shift`, but without that bias, for the dates of retained messages.
        lock: locked while its whole state is read, so that changes are applied afterwards.
        snapshot: this broker's state, while the other one reads it page by page.
        needs_catch_up: set when this broker must read its whole state.
        has_news: set when an update must be sent to it, even an empty one.
        is_up_to_date: set when it has all changes, or is gone.
        has_gap: whether changes for it were lost, so that it must read this broker's whole state.
        groups_changed: whether its next update must list this broker's shared subscriptions.
    """

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.groups: Groups = {}
        self.connected: Groups = {}
        self.wills: dict[str, Retained] = {}
        self.shift = 0.0
        self.date_shift = 0.0
        self.lock = asyncio.Lock()
        self.snapshot: list[Statement] = []
        self.needs_catch_up = asyncio.Event()
        self.has_news = asyncio.Event()
        self.is_up_to_date = asyncio.Event()
        self.has_gap = False
        self.groups_changed = False
        self.tasks: list[asyncio.Task[None]] = []
        self._backlog: deque[Statement] = deque()
        self._backlog_bytes = 0
        self._will_bytes = 0

    def enqueue(self, *statements: Statement) -> None:
        """Queue changes, and wake the task that sends them."""
        if self._backlog_bytes > _MAX_BACKLOG_BYTES:
            self._backlog.clear()
            self._backlog_bytes = 0
            self.has_gap = True
        self._backlog += statements
        self._backlog_bytes += sum(map(statement_size, statements))
        self.has_news.set()
        self.is_up_to_date.clear()

    def next_page(self) -> list[Statement]:
        """Remove and return the oldest queued changes."""
        page = []
        size = 0
        while self._backlog and size < PAGE_BYTES:
            page.append(self._backlog.popleft())
            size += statement_size(page[-1])
        self._backlog_bytes -= size
        if not self._backlog:
            self.has_news.clear()
        return page

    def read_clock(self, its_time: float, asked: float, answered: float) -> None:
        """Estimate the offset of the other broker's clock, which showed `its_time` between `asked` and `answered`."""
        self.shift = asked - its_time
        # The offset of the other clock lies between `asked - its_time` and `answered - its_time`. Most clocks agree, so
        # take the possible offset that is nearest to 0. A slow answer could otherwise date a value before an older one.
        self.date_shift = min(max(0.0, self.shift), answered - its_time)

    def set_will(self, topic: str, will: Retained | None) -> None:
        """Store or remove a will."""
        former = self.wills.pop(topic, None)
        if former:
            self._will_bytes -= statement_size(former)
        if will is not None and self._will_bytes < _MAX_WILL_BYTES:
            self.wills[topic] = will
            self._will_bytes += statement_size(will)


class OtherBrokers(dict[UUID, OtherBroker]):
    """The other brokers by uuid. `Cluster` adds and removes them.

    Args:
        own: the uuid of this broker.
    """

    def __init__(self, own: UUID) -> None:
        super().__init__()
        self._own = own

    def broadcast(self, statement: Statement) -> None:
        """Queue a change for all other brokers."""
        for other in self.values():
            other.enqueue(statement)

    def groups_changed(self) -> None:
        """Let the next update to each broker list this broker's shared subscriptions."""
        for other in self.values():
            other.groups_changed = True
            other.enqueue()

    def clock_changed(self) -> None:
        """Make the other brokers read this broker's state and clock again.

        Their answers tell this broker their clocks in turn.
        """
        for other in self.values():
            other.has_gap = True
            other.enqueue()

    def serves(self, key: tuple[str, str], batch: Batch, is_connected: bool) -> bool:  # noqa: FBT001
        """Whether this broker gives a message to its members of a shared subscription.

        Brokers with connected members come first. Among equals, a client's message is served by its own broker, which
        marks it as served. Otherwise the choice is derived from the publisher and the publication time, which all
        brokers know.
        """
        own = self._own
        topic = batch.topic
        rivals = {uuid: other for uuid, other in self.items() if _has_reader(other.groups, key, topic)}
        if not rivals:
            return True
        if topic.startswith(RESERVED):  # Messages on reserved topics never reach the other brokers.
            return True
        if batch.origin is not None:
            publisher, _ = batch.origin
            # The publisher's broker has already had the chance to deliver the message, so it is no candidate.
            rivals.pop(publisher, None)
        connected = [uuid for uuid, other in rivals.items() if _has_reader(other.connected, key, topic)]
        if is_connected:
            connected.append(own)
        # The candidates are sorted, so that all brokers find the same one at an index.
        candidates = sorted(connected or [*rivals, own])
        if batch.origin is None:  # The message is from a client of this broker.
            return own in candidates
        publisher, published = batch.origin
        return candidates[(publisher.int ^ published) % len(candidates)] == own


def _has_reader(groups: Groups, key: tuple[str, str], topic: str) -> bool:
    return any(patterns.allows(topic) for patterns in groups.get(key, ()))
