"""Large frames in memory that two programs share."""

from __future__ import annotations

import os
import random
import tempfile

import pytest

from covey.transports.link import Message
from covey.transports.shared_memory import MemoryReader, MemoryWriter


def restored(reader: MemoryReader, messages: list[Message]) -> list[Message]:
    return [
        bytes(message) if isinstance(message, memoryview) else message for message in reader.restore(messages)
    ]


@pytest.mark.integration
def test_frames_of_all_sizes_round_trip() -> None:
    writer = MemoryWriter()
    reader = MemoryReader(os.getpid(), writer.descriptor)
    writer.release()
    rng = random.Random(1)
    waiting: list[tuple[Message, Message]] = []
    for number in range(2000):
        size = rng.choice((0, 100, 16_384, 65_536, 1_000_000, 5_000_000))
        message: Message = [b"head", bytes([number % 256]) * size] if number % 3 else b"alone"
        placed = writer.place([message])
        while not placed:
            original, sent = waiting.pop(0)
            assert restored(reader, [sent]) == [original]
            placed = writer.place([message])
        waiting.append((message, placed[0]))
    assert all(restored(reader, [sent]) == [original] for original, sent in waiting)


def test_messages_that_do_not_fit_are_not_placed() -> None:
    writer = MemoryWriter()
    reader = MemoryReader(os.getpid(), writer.descriptor)
    messages: list[Message] = [[b"head", bytes([number]) * 1_000_000] for number in range(20)]
    first = writer.place(messages)
    assert 0 < len(first) < len(messages)
    assert writer.place(messages[len(first) :]) == []
    assert restored(reader, first) == messages[: len(first)]
    assert writer.place(messages[len(first) :])
    writer.release()


def test_single_frame_messages_are_placed_if_the_peer_accepts_them() -> None:
    writer = MemoryWriter()
    reader = MemoryReader(os.getpid(), writer.descriptor)
    messages: list[Message] = [bytes([number]) * 200_000 for number in range(50)]
    assert writer.place(messages) == messages
    writer.accepts_blocks = True
    placed = writer.place(messages)
    assert 0 < len(placed) < len(messages)
    assert all(isinstance(message, list) for message in placed)
    assert restored(reader, placed) == messages[: len(placed)]
    writer.release()


def test_pieces_become_one_frame_which_is_not_overwritten_while_it_is_read() -> None:
    writer = MemoryWriter()
    reader = MemoryReader(os.getpid(), writer.descriptor)
    writer.release()
    pieces = [b"", b"head", *(bytes([number]) * 100_000 for number in range(10))]
    frames = reader.restore(writer.place([pieces] * 20))
    first = next(frames)
    assert writer.place([[b"head", bytes(1_000_000)]]) == []
    assert first == b"".join(pieces)
    next(frames)
    assert writer.place([[b"head", bytes(1_000_000)]])


def test_only_sealed_memory_of_the_right_size_is_opened() -> None:
    with tempfile.TemporaryFile() as file, pytest.raises(OSError, match=r"argument|memory"):
        MemoryReader(os.getpid(), file.fileno())
    with pytest.raises(FileNotFoundError):
        MemoryReader(os.getpid(), 100_000)


def test_an_invalid_reference_is_refused() -> None:
    writer = MemoryWriter()
    reader = MemoryReader(os.getpid(), writer.descriptor)
    writer.release()
    with pytest.raises(ValueError, match="shared-memory reference"):
        restored(reader, [[b"head", b"\xff" * 16]])
