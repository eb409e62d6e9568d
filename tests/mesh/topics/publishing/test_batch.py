"""Messages that were published in a row, as parts and frames."""

from __future__ import annotations

from itertools import pairwise
from random import Random

import pytest

from covey.mesh.topics.properties import WAITED
from covey.mesh.topics.publishing.batch import UNEVEN, TopicBatch
from covey.mesh.topics.publishing.topic import Topic
from covey.mesh.topics.wire import read_block, size_in_block

TOPIC = Topic("t", b"t")


def batch_of(sizes: list[int], size: int = UNEVEN) -> TopicBatch:
    data = [bytes([number % 256]) * size for number, size in enumerate(sizes)]
    return TopicBatch(TOPIC, "t", 2 | WAITED, 1, size, data, [*range(len(sizes))])


def test_runs_of_one_size_are_blocks_between_other_messages() -> None:
    parts = batch_of([1, 2, *[3] * 10, 4, 4, 4, *[0] * 4, *[300_000] * 5]).parts()
    assert [(part.size, len(part.data)) for part in parts] == [
        (UNEVEN, 2),
        (3, 10),
        (UNEVEN, 3),
        (0, 4),
        (UNEVEN, 5),
    ]


@pytest.mark.parametrize("seed", range(10))
def test_the_frames_of_all_parts_have_each_message_once_and_in_order(seed: int) -> None:
    random, sizes = Random(seed), []
    for _ in range(8):
        sizes += [random.choice([0, 1, 2000, 16_383, 16_384, 230_000, 231_000])] * random.choice(
            [1, 3, 4, 17, 40]
        )
    batch, found = batch_of(sizes), []
    for part in batch.parts():
        if part.size == UNEVEN:
            times = [at + 1000 for at in part.times]
            assert part.frames(times) == [
                TOPIC.frame(at, 2, payload) for at, payload in zip(times, part.data, strict=True)
            ]
            found += zip(times, part.data, strict=True)
            continue
        frame = b"".join(part.block(1000))
        block = read_block(memoryview(frame), len(TOPIC.block_head))
        assert (block.encoding, size_in_block(frame)) == (2, part.size)
        assert len(frame) < 1 << 20  # a subscriber may skip larger frames
        found += zip(block.times(), block.contents(), strict=True)
    assert found == [*enumerate(batch.data, 1000)]


def test_messages_get_different_times_from_a_coarse_clock() -> None:
    batch = batch_of([1] * 6, 1)
    batch.times = [500, 500, 500, 900, 900, 1300]
    batch.separate_times(500)
    assert all(earlier < later for earlier, later in pairwise([500, *batch.times]))
    assert (batch.times[3], batch.times[5]) == (900, 1300)
