from __future__ import annotations

from covey.bounded import BoundedTable


def test_the_oldest_entry_is_evicted() -> None:
    table: BoundedTable[int, str] = BoundedTable(2)
    table[1], table[2] = "a", "b"
    table[1] = "c"
    table[3] = "d"
    assert dict(table) == {1: "c", 3: "d"}
