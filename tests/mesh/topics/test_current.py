"""Subscriptions, keepers and their files agree on the current value of a topic."""

from __future__ import annotations

import time
from random import Random
from uuid import UUID

import pytest

from covey.mesh.topics.current import current_rows, is_outdated
from covey.mesh.topics.message import StoredMessage
from covey.mesh.topics.storage.store import MessageStore
from covey.mesh.topics.stored_frames import as_message

HOUR = 3600 * 10**9


def row(topic, publisher, published, age):
    return StoredMessage(topic, UUID(int=publisher), "node", published, time.time_ns() - age, 0, b"")


@pytest.mark.parametrize("seed", range(3))
def test_a_keeper_announces_the_values_that_its_file_serves(seed, tmp_path):
    random = Random(seed)
    rows = [
        row(f"t/{random.randrange(30)}", random.randrange(3), published, random.choice([-2, -1, 1, 2]) * HOUR)
        for published in range(1, 100)
    ]
    store = MessageStore(tmp_path / "file", 10**8, None)
    try:
        store.add(rows)
        served = [one for page in store.newest(b"", lambda topic, uuid: True) for one in page]
    finally:
        store.close()
    assert {one.published for one in served} == {one.published for one in current_rows(rows)}


@pytest.mark.parametrize(("age", "stays"), [(HOUR, True), (-HOUR, False)])
def test_only_a_value_from_the_future_gives_way_to_an_older_one(age, stays):
    first, older = row("t", 1, 2, age), row("t", 2, 1, 2 * HOUR)
    assert current_rows([first, older]) == [first if stays else older]
    assert is_outdated(as_message(older), as_message(first)) == stays
