"""Splitting and joining large messages."""

import random

import pytest

from covey.errors import ProtocolError
from covey.mesh.services import pieces
from covey.mesh.services.messages import Piece
from covey.mesh.services.pieces import Joiner, Splitter


@pytest.mark.parametrize("seed", range(10))
def test_each_lane_arrives_whole_and_in_order_within_the_receivers_limit(seed, monkeypatch):
    monkeypatch.setattr(pieces, "_MAX_UNFINISHED", 400_000)
    chance, splitter, joiner = random.Random(seed), Splitter(), Joiner()
    expected = {(number, True): [] for number in range(5)}

    def deliver(piece):
        data = joiner.add(piece)
        if data is not None:
            assert (piece.head, data) == expected[piece.number, True].pop(0)
        splitter.window.acknowledge(piece.serial, 0)

    for step in range(100):
        lane = chance.choice(list(expected))
        if chance.random() < 0.4:
            message = b"%d" % step, chance.randbytes(chance.choice([0, 10, 100_000, 200_000, 300_000]))
            expected[lane].append(message)
            splitter.add(lane, *message)
        elif chance.random() < 0.2 and lane in splitter.lanes:
            expected[lane].clear()
            if piece := splitter.discard(lane):
                deliver(piece)
        elif piece := splitter.next_piece(0):
            deliver(piece)
    while piece := splitter.next_piece(0):
        deliver(piece)
    assert not any(expected.values())
    assert (splitter.queued, splitter.is_busy, joiner._size) == (0, False, 0)


def test_a_message_that_lacks_a_piece_or_exceeds_the_limit_is_refused(monkeypatch):
    monkeypatch.setattr(pieces, "MAX_FRAME_SIZE", 5)
    for offset, data in ((4, b"e"), (3, b"def")):
        joiner = Joiner()
        assert joiner.add(Piece(1, False, 1, 0, b"abc", b"")) is None
        with pytest.raises(ProtocolError):
            joiner.add(Piece(1, False, 2, offset, data, b"head"))


@pytest.mark.parametrize(("rtt", "size", "is_whole"), [(0.001, 3, True), (0.001, 5, False), (0.1, 3, False)])
def test_a_lone_message_that_fits_into_the_window_of_a_fast_path_is_one_piece(rtt, size, is_whole):
    splitter, joiner, data = Splitter(), Joiner(), bytes(size << 20)
    splitter.window.size, splitter.window.rtt = 4 << 20, rtt
    splitter.add((1, False), b"head", data)
    results = []
    while (piece := splitter.next_piece(0.0)) is not None:
        results.append(joiner.add(piece))
        splitter.window.clear()
    assert (len(results) == 1, results[-1]) == (is_whole, data)
