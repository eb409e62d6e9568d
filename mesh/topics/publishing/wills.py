"""The last words that a publisher has set. They are no messages, but state that is sent ahead of the cursors."""

from collections.abc import Callable, Iterator

from covey.errors import MessageTooLarge, OptionError
from covey.util.bounded import BoundedTable
from covey.util.values import Value

from ..log.frames import Will
from ..log.log import Log
from ..pattern import TopicPattern
from ..wire import MAX_TOTAL_WILL_BYTES, MAX_WILL_BYTES, MAX_WILLS
from .batching import CountedTopic

_OVERHEAD = 12
"""The bytes that last words count for besides their topic and data."""


class _Words(Value):
    will: Will
    is_unconditional: bool
    size: int


class Wills:
    """The last words of one node, in the order in which their topics first got them.

    Attributes:
        on_change: called with the frame of each change.
    """

    def __init__(self, log: Log[CountedTopic]) -> None:
        self.on_change: Callable[[Will], None] = lambda _will: None
        self._log = log
        self._words: dict[str, _Words] = {}
        self._bytes = 0
        self._withdrawn: BoundedTable[str, int] = BoundedTable(MAX_WILLS)
        """When the last words of each topic were withdrawn, for subscribers that were away."""

    def __iter__(self) -> Iterator[str]:
        return iter(self._words)

    def set(self, name: str, encoding: int, data: bytes, *, always: bool) -> Will:
        """Set the last words of a topic, and return their frame.

        Raises:
            MessageTooLarge: the last words are larger than 64 KiB.
            OptionError: this node already has last words for 10,000 other topics, or they would exceed 16 MiB in total.
        """
        if len(data) > MAX_WILL_BYTES:
            raise MessageTooLarge(len(data), MAX_WILL_BYTES, "a node's last words on a topic")
        previous = self._words.get(name)
        if previous is None and len(self._words) >= MAX_WILLS:
            raise OptionError("topic", f"a node can have last words for at most {MAX_WILLS} topics")
        topic = self._log.topic(name)
        size = _OVERHEAD + len(topic.encoded) + len(data)
        total = self._bytes + size - (0 if previous is None else previous.size)
        if total > MAX_TOTAL_WILL_BYTES:
            limit = MAX_TOTAL_WILL_BYTES >> 20
            raise OptionError("data", f"all last words of a node together can have at most {limit} MiB")

        # Give the last words a timestamp before the kept values. If this node is wrongly declared dead and returns, it
        # sends those values again, and they must then be newer.
        time = topic.kept[0].time - 1 if topic.kept else self._log.now()
        will = Will(name, time, encoding, data)
        self._words[name] = _Words(will, always, size)
        self._bytes = total
        self._withdrawn.pop(name, None)
        self.on_change(will)
        return will

    def withdraw(self, name: str) -> Will | None:
        """Delete the last words of a topic, and return the frame that says so; None if it has none."""
        words = self._words.pop(name, None)
        if words is None:
            return None
        self._bytes -= words.size
        self._withdrawn[name] = self._log.now()
        self.on_change(Will(name))
        return Will(name)

    def due(self, *, has_failed: bool) -> list[Will]:
        """Return the last words to publish on leaving: all of them after a failure, or else those with `always`."""
        return [words.will for words in self._words.values() if has_failed or words.is_unconditional]

    def changes_for(self, pattern: TopicPattern, position: int) -> Iterator[Will]:
        """Yield the withdrawals since `position` that match a pattern, and then all matching last words."""
        for name, time in self._withdrawn.items():
            if 0 < position < time and pattern.matches(name.encode()):
                yield Will(name)
        names = self._words.keys()
        # The index saves comparing all names, but it lacks evicted topics, whose last words still apply.
        if names and not self._log.has_evicted:
            matching = {topic.name for topic in self._log.index.matching(pattern)}
            found = filter(matching.__contains__, names) if matching else iter(())
        else:
            found = (name for name in names if pattern.matches(name.encode()))
        for name in found:
            yield self._words[name].will
