"""Records the writes on each topic, for the invariant that the last write of a topic's only writer wins.

A write may vanish with its writer. It must count only while that runs, or while a keeper runs that had time to get it.
"""

from collections import defaultdict
from dataclasses import dataclass, field

_DELIVERY_TIME = 3.0
"""Seconds for which a keeper and a writer must have been able to reach each other."""
_DETECTION_TIME = 20.0
"""Seconds within which a keeper notices a death."""


@dataclass
class _Write:
    value: bytes
    """Empty for a deletion."""
    at: float
    role: object
    """The program or broker that holds it. None for a command."""
    process: object
    witnesses: set = field(default_factory=set)
    """For last words, the keepers that had them when their author died."""
    keepers: set = field(default_factory=set)
    """Those that must have stored it."""

    @property
    def is_running(self):
        return self.process is not None and self.role.process is self.process

    @property
    def must_count(self):
        return self.is_running or any(keeper.process is not None for keeper in self.keepers)


class Writes:
    """The values, deletions and last words of all topics, in their true order."""

    def __init__(self, keepers):
        self._keepers = keepers
        self._writers = defaultdict(set)
        self._writes = defaultdict(list)

    def add_writer(self, topic, name):
        self._writers[topic].add(name)

    def is_shared(self, topic):
        return len(self._writers[topic]) > 1

    def add_value(self, topic, value, role, now):
        self._writes[topic].append(_Write(value, now, role, role and role.process))

    def add_death(self, topic, will, role, now):
        witnesses = {keeper for keeper in self._keepers if _have_met(keeper, role, now)}
        self._writes[topic].append(_Write(will, now, role, None, witnesses))

    def note_stored(self, now):
        """Note which keepers must have each topic's last write by now."""
        for *_, write in self._writes.values():
            if write.is_running and now > write.at + _DELIVERY_TIME:
                write.keepers |= {keeper for keeper in self._keepers if _have_met(keeper, write.role, now)}
            if now > write.at + _DETECTION_TIME:
                write.keepers |= {keeper for keeper in write.witnesses if keeper.reachable_since < write.at}

    def lost(self, current):
        """Yield each topic with one writer whose value is older than a write that must count, and that write."""
        for topic, writes in sorted(self._writes.items()):
            if self.is_shared(topic):
                continue
            for write in reversed(writes):
                if write.value == current.get(topic, b""):
                    break
                if write.must_count:
                    yield topic, write.value
                    break


def _have_met(keeper, writer, now):
    return max(keeper.reachable_since, writer.reachable_since) < now - _DELIVERY_TIME
