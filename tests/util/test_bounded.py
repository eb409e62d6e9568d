from covey.util.bounded import BoundedTable, NodeTable


def test_the_oldest_entry_is_evicted() -> None:
    table: BoundedTable[int, str] = BoundedTable(2)
    table[1], table[2] = "a", "b"
    table[1] = "c"
    table[3] = "d"
    assert dict(table) == {1: "c", 3: "d"}


def test_departed_nodes_are_released_before_running_ones() -> None:
    running, released = {0, 1, 2}, []
    table = NodeTable(100, lambda key, _: key in running, remembered=5, on_release=released.append)
    for key in range(50):
        table[key] = key
    assert set(table) == {*running, 48, 49}
    assert released == [*range(3, 48)]


def test_running_nodes_stay_up_to_the_limit_and_the_table_shrinks_after_them() -> None:
    running = set(range(30))
    table = NodeTable(20, lambda key, _: key in running, remembered=5)
    table.update(dict.fromkeys(range(30)))
    assert len(table) == 20
    running.clear()
    table.update(dict.fromkeys(range(30, 40)))
    assert [*table] == [*range(35, 40)]
