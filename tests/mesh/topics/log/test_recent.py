"""The index of the recent batches finds what a plain scan finds."""

import random
from itertools import count

import pytest

from covey.mesh.topics.log import recent
from covey.mesh.topics.log.cursor import CursorOwner
from covey.mesh.topics.log.log import Log
from covey.mesh.topics.log.topic import Topic
from covey.mesh.topics.pattern import TopicPattern
from tests.marks import further_seeds_repeat

NAMES = [f"{group}/{number}" for group in "abc" for number in range(3)]


@pytest.mark.parametrize("seed", further_seeds_repeat(range(10), first=3))
@pytest.mark.parametrize("cached_rows", [0, 1000])
def test_it_finds_the_messages_of_some_topics_after_any_position(seed, cached_rows, monkeypatch):
    monkeypatch.setattr(recent, "_MAX_DECODED_ROWS", cached_rows)
    rng = random.Random(seed)
    log = Log(count(1).__next__, Topic)
    log.recent.max_size = 8000
    log.follow(log.add_cursor(CursorOwner(), 1), TopicPattern("a/"))  # This divides the flushes.
    flushes = []
    for _ in range(200):
        names = rng.choices(NAMES, k=rng.randint(1, 6))
        flushes.append([(log.publish(log.topic(name), 0, b"data"), name) for name in names])
        log.flush()
        if rng.random() < 0.5:
            continue
        wanted = rng.sample(NAMES, rng.randint(1, len(NAMES)))
        since = rng.choice(flushes[-30:])[-1][0]
        batches = log.recent.divide(log.recent.find(wanted, since), wanted)
        found = [(row.time, row.name) for batch in batches for row in batch.rows()]
        after = max(since, log.recent.floor)
        assert found == [
            (time, name) for rows in flushes for time, name in rows if time > after and name in wanted
        ]
