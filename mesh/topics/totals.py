"""The TOTALS frame, which opens a catch-up: how many messages of each topic precede those that it replays.

Checkpoints count only from the end of a catch-up. If the connection breaks before that, the subscriber compares the
totals of the next catch-up with those of the last, plus what it has received since. The difference was lost.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from .wire import WITH_NUMBER, Kind

MAX_TOTALS_BYTES = 1 << 20
"""Maximum size of the frame. A publisher with more topics sends none."""
TOTAL_OVERHEAD = 14
"""The most bytes that an entry takes in addition to its topic."""

_decode = msgspec.msgpack.Decoder(dict[bytes, Annotated[int, msgspec.Meta(ge=0)]]).decode


def totals_frame(number: int, totals: dict[bytes, int]) -> bytes:
    """Encode the totals for a subscription."""
    return WITH_NUMBER.pack(Kind.TOTALS, number) + msgspec.msgpack.encode(totals)


def read_totals(frame: bytes) -> dict[bytes, int]:
    """Return the totals in a frame, by topic.

    Raises:
        ValueError: the frame is invalid or too large.
    """
    if len(frame) > 2 * MAX_TOTALS_BYTES:
        raise ValueError("its totals are too large")
    try:
        return _decode(frame[WITH_NUMBER.size :])
    except msgspec.DecodeError as error:
        raise ValueError(f"its totals are invalid: {error}") from error
