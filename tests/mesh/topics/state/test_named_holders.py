import random
from contextlib import suppress
from uuid import UUID

import pytest
from msgspec import msgpack

from covey.errors import ProtocolError
from covey.mesh.topics.pattern import TopicPattern
from covey.mesh.topics.state.named_holders import holders_frame, read_holders
from covey.util.bounded import MAX_NODES

WRITER = UUID(bytes=b"w" * 16)
KEEPER = UUID(bytes=b"k" * 16)
HEAD = bytes.fromhex("1f 00000007")
VECTOR = HEAD + b"\x82\xc4\x10" + WRITER.bytes + b"\x90\xc4\x10" + KEEPER.bytes + b"\x91\x92\xa7garden/\xc2"


def test_the_frame_matches_its_vector():
    assert holders_frame(7, {WRITER: [], KEEPER: [TopicPattern("garden/")]}) == VECTOR
    named = read_holders(VECTOR)
    assert named[WRITER] == []
    assert [(pattern.text, pattern.is_exact) for pattern in named[KEEPER]] == [("garden/", False)]


def test_a_frame_that_names_nobody_has_no_content():
    assert holders_frame(7, {}) == HEAD
    assert read_holders(HEAD) == {}


def test_a_keeper_names_no_more_than_a_reader_accepts():
    named = {UUID(int=number): [] for number in range(MAX_NODES + 1)}
    named[UUID(int=0)] = [TopicPattern(f"t/{number}") for number in range(100)]
    assert len(read_holders(holders_frame(7, named))) == MAX_NODES


@pytest.mark.parametrize(
    "content",
    [
        [],
        {b"short": []},
        {KEEPER.bytes: [("a**", False)]},
        {KEEPER.bytes: [("a", False)] * 65},
        {UUID(int=number).bytes: [] for number in range(MAX_NODES + 1)},
    ],
    ids=["no map", "uuid", "pattern", "many patterns", "many nodes"],
)
def test_a_malformed_frame_is_a_protocol_error(content):
    with pytest.raises(ProtocolError):
        read_holders(HEAD + msgpack.encode(content))


def test_a_damaged_frame_raises_no_other_error():
    rng = random.Random(1)
    for _ in range(2000):
        frame = bytearray(VECTOR)
        frame[rng.randrange(len(HEAD), len(frame))] = rng.randrange(256)
        with suppress(ProtocolError):
            assert len(read_holders(bytes(frame))) <= 2
