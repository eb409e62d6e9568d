"""Size-limited tables, for entries that untrusted peers can create, and that departed nodes leave behind."""

from collections import OrderedDict
from collections.abc import Callable

MAX_NODES = 2048
"""The largest mesh that a node's tables and bursts are sized for. A larger one works, but starts more slowly."""
MAX_SENDERS = 10 * MAX_NODES
"""The nodes, running or departed, whose datagrams cannot be replayed. Periodic jobs fill such a table within a day, so
it must hold little more than a sequence number for each."""
_MAX_EXAMINED = 4
"""The entries that a `NodeTable` considers releasing for each new one. A full scan would slow a large mesh's start."""

_store = OrderedDict.__setitem__  # This is faster than a call through `super()`.


class BoundedTable[K, V](OrderedDict[K, V]):
    """A dictionary of at most `limit` entries; adding one more evicts the oldest."""

    def __init__(self, limit: int) -> None:
        super().__init__()
        self._limit = limit

    def __setitem__(self, key: K, value: V) -> None:
        if key in self:
            self.move_to_end(key)
        elif len(self) >= self._limit:
            self.popitem(last=False)
        _store(self, key, value)


class NodeTable[K, V](BoundedTable[K, V]):
    """A table whose entries outlive their nodes. It releases those of departed nodes first, and long before it is full.

    Args:
        limit: the entries beyond which even those in use are evicted. It only guards against floods.
        is_in_use: returns whether an entry is still needed, usually because its node is running.
        remembered: the entries beyond which the oldest ones that are not in use are released.
        on_release: called with the value of each released entry.
    """

    def __init__(
        self,
        limit: int,
        is_in_use: Callable[[K, V], bool],
        *,
        remembered: int = MAX_NODES,
        on_release: Callable[[V], object] = lambda _value: None,
    ) -> None:
        super().__init__(limit)
        self._is_in_use = is_in_use
        self._remembered = min(remembered, limit)
        self._on_release = on_release

    def __setitem__(self, key: K, value: V) -> None:
        if len(self) >= self._remembered and key not in self:
            self._release_unused()
        super().__setitem__(key, value)

    def _release_unused(self) -> None:
        for _ in range(min(_MAX_EXAMINED, len(self))):
            key, value = next(iter(self.items()))
            if self._is_in_use(key, value):
                self.move_to_end(key)
                continue
            del self[key]
            self._on_release(value)
            if len(self) < self._remembered:
                return
