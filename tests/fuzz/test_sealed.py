"""Flips a bit in every byte of an encrypted connection, one byte at a time."""

import pytest

from .sealed import SEALS, Change, conversation_size, talk


def _flip(direction: int, place: int) -> Change:
    """Return an edit that flips one bit at an offset in one direction."""

    def change(towards: int, before: int, data: bytes) -> bytes:
        at = place - before
        if towards != direction or not 0 <= at < len(data):
            return data
        return data[:at] + bytes((data[at] ^ (1 << place % 8),)) + data[at + 1 :]

    return change


@pytest.mark.integration
@pytest.mark.parametrize("seal", SEALS)
def test_every_changed_byte_is_detected_or_harmless(seal: str) -> None:
    for direction, size in enumerate(conversation_size(seal)):
        for place in range(size):
            try:
                talk(seal, _flip(direction, place))
            except Exception as error:
                pytest.fail(f"byte {place} towards {('server', 'client')[direction]}: {error!r}")
