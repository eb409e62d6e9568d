"""Sealed connections of which each octet is changed once."""

from __future__ import annotations

import pytest

from .sealed import SEALS, Change, conversation_size, talk


def _flip(direction: int, place: int) -> Change:
    """Return a change of one bit of the octet at a place of what goes in one direction."""

    def change(towards: int, before: int, octets: bytes) -> bytes:
        at = place - before
        if towards != direction or not 0 <= at < len(octets):
            return octets
        return octets[:at] + bytes((octets[at] ^ (1 << place % 8),)) + octets[at + 1 :]

    return change


@pytest.mark.integration
@pytest.mark.parametrize("seal", SEALS)
def test_each_changed_octet_is_noticed_or_has_no_effect(seal: str) -> None:
    for direction, size in enumerate(conversation_size(seal)):
        for place in range(size):
            try:
                talk(seal, _flip(direction, place))
            except Exception as error:
                pytest.fail(f"octet {place} towards {('server', 'client')[direction]}: {error!r}")
