"""Messages that were published in one turn, as parts and frames."""

from __future__ import annotations

from random import Random

import pytest

from covey.mesh.topics.properties import KEEP, WAITED
from covey.mesh.topics.publishing.batch import MAX_BLOCK_BYTES, Batch
from covey.mesh.topics.publishing.topic import Topic
from covey.mesh.topics.wire import Kind, read_block

A, B = Topic("a", b"a"), Topic("b", b"b")


def batch_of(messages):
    topics, flags, sizes = zip(*messages, strict=True)
    data = [bytes([number % 256]) * size for number, size in enumerate(sizes)]
    return Batch([*topics], [*range(len(data))], [*flags], data, [*map(len, data)])


def kinds_of(messages):
    return [(kind.name, len(part)) for kind, part in batch_of(messages).split(MAX_BLOCK_BYTES)]


def test_long_runs_are_blocks_and_other_small_messages_are_bundles():
    messages = [
        (A, 0, 1),
        (B, 0, 1),
        *[(A, 0, 3)] * 20,
        *[(A, 0, 4)] * 5,
        (B, 0, 5000),
        (A, 0, 6000),
        (A, 0, 1),
    ]
    assert kinds_of(messages) == [("BUNDLE", 2), ("BLOCK", 20), ("BUNDLE", 5), ("MESSAGE", 2), ("MESSAGE", 1)]
    assert kinds_of([(A, WAITED, 8)] * 4) == [("BLOCK", 4)]
    assert kinds_of([(A, KEEP, 8)] * 20) == [("BUNDLE", 20)]


@pytest.mark.parametrize("seed", range(10))
def test_the_frames_of_all_parts_have_each_message_once_and_in_order(seed):
    random, messages = Random(seed), []
    for _ in range(12):
        size = random.choice([0, 1, 2000, 2048, 16_384, 231_000])
        repeats = random.choice([1, 3, 4, 17, 40, 700 if size < 3000 else 1])
        messages += [(random.choice([A, B]), random.choice([2, 2 | WAITED, KEEP]), size)] * repeats
    batch, found = batch_of(messages), []
    limit = random.choice([MAX_BLOCK_BYTES, 20_000])
    for kind, part in batch.split(limit):
        if kind is Kind.BLOCK:
            topic, frame = part.topics[0], b"".join(part.block())
            block = read_block(frame, len(topic.block_head))
            found += map(topic.frame, block.times(), [block.encoding] * block.count, block.contents())
            assert len(frame) <= limit + 20
        elif kind is Kind.BUNDLE:
            found += [frame for *_, frame in Batch.from_bundle(part.bundle(), part.distinct).messages()]
            assert len(part.bundle()) <= limit
        else:
            found += [frame for *_, frame in part.messages()]
    assert found == [frame for *_, frame in batch.messages()]


@pytest.mark.parametrize("length", [15, 16, 17])
@pytest.mark.parametrize("offset", range(1, 9))
def test_a_run_of_sixteen_is_found_wherever_it_begins(offset, length):
    others = [(A, 0, size) for size in range(offset)]
    blocks = [
        count for kind, count in kinds_of([*others, *[(A, 0, 50)] * length, *others]) if kind == "BLOCK"
    ]
    assert blocks == ([length] if length >= 16 else [])
