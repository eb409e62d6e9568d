"""A size-limited table, for entries that untrusted peers can create."""

from __future__ import annotations

from collections import OrderedDict
from typing import TypeVar

MAX_NODES = 2048
"""The largest mesh that a node's tables and bursts are sized for. A larger one works, but starts more slowly."""

_store = OrderedDict.__setitem__  # This is faster than a call through `super()`.
K = TypeVar("K")
V = TypeVar("V")


class BoundedTable(OrderedDict[K, V]):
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
