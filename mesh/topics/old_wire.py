"""The fields of the frames that only nodes of earlier releases use. `docs/wire/topic-adapters.md` specifies them.

`publishing/old_nodes.py` and `subscribing/old_nodes.py` translate them.
"""

from __future__ import annotations

from struct import Struct, unpack_from
from typing import Final

from covey.transports.zmtp.runs import split_bodies

CLOCK = Struct("!QQ")
HELLO = Struct("!16sQQQ")
SUBSCRIBE = Struct("!IBQI")
"""The fields after the kind in these frames."""
BLOCK = Struct("!BQI")
"""The encoding of a block's messages, the origin of their timestamps, and the size of each."""
HAS_ALL_KEPT: Final = 8
"""A flag of SUBSCRIBE: the subscriber has the values that were kept before the given time."""
IS_EARLY: Final = 16
"""A flag of SUBSCRIBE: it was sent right after connecting, or before the first CLOCK arrived."""
_TIME_SIZE: Final = 8
"""The bytes of each timestamp in a block."""


def read_block(frame: bytes, end: int) -> tuple[int, list[int], list[bytes]]:
    """Return the encoding, timestamps and contents of the messages in a BLOCK frame whose topic ends at `end`.

    Raises:
        ValueError: its length does not match the stated size of messages.
    """
    encoding, begin, size = BLOCK.unpack_from(frame, end)
    times_at = end + BLOCK.size
    count, surplus = divmod(len(frame) - times_at, size + _TIME_SIZE)
    if not count or surplus:
        raise ValueError(f"a block of {len(frame)} bytes does not match messages of {size}")
    times = [begin + offset for offset in unpack_from(f"!{count}Q", frame, times_at)]
    if not size:
        return encoding, times, [b""] * count
    return encoding, times, split_bodies(frame, times_at + _TIME_SIZE * count, 0, size, count)[:count]
