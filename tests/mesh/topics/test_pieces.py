"""The subscriber's store for pieces."""

import pytest

from covey.mesh.topics import pieces
from covey.mesh.topics.pieces import PieceStore, recall
from covey.mesh.topics.wire import WITH_LONG_NUMBER, Kind


def add(store, serial, data):
    store.add(WITH_LONG_NUMBER.pack(Kind.PIECE, serial), data)


def test_interleaved_frames_are_joined_and_can_be_recalled_until_released():
    store = PieceStore()
    for serial, data in [(1, b"a"), (2, b"x"), (1, b"b"), (2, b"y")]:
        add(store, serial, data)
    assert store.recall(recall(2, b"", stays_held=False)) == b"xy"
    assert store.is_receiving
    assert [store.recall(recall(1, b"head", stays_held=True)) for _ in range(2)] == [[b"head", b"ab"]] * 2
    assert not store.is_receiving
    store.release(WITH_LONG_NUMBER.pack(Kind.RELEASE, 1))
    for serial in (1, 2):
        with pytest.raises(ValueError, match="has not sent"):
            store.recall(recall(serial, b"", stays_held=False))


def test_its_memory_is_limited(monkeypatch):
    monkeypatch.setattr(pieces, "_MAX_STORED_BYTES", 1500)
    store = PieceStore()
    for serial in range(5):
        add(store, serial, bytes(1000))
        store.recall(recall(serial, b"", stays_held=False))
    add(store, 5, bytes(1000))
    with pytest.raises(ValueError, match="too much memory"):
        add(store, 6, bytes(1000))
