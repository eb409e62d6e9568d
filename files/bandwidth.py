"""Limits what a sender puts on its link."""

import asyncio
import re
import time
from collections.abc import AsyncIterator
from math import inf
from typing import Final

from covey.errors import OptionError
from covey.util.rate_limits import TokenBucket

from .manifest import BLOCK_SIZE

_MIN_LIMIT: Final = 10_000
"""Bytes per second. Less would hardly leave room for the orders, and is usually a number that lacks its unit."""
_PAYLOAD_SHARE: Final = 0.92
"""The share of the limit that data may take. The rest is for the headers of all protocols, and for one burst."""
_BURST_TIME: Final = 0.02
_MIN_PART_SIZE: Final = 1000
_MAX_BATCH_TIME: Final = 0.05
"""Seconds of the limit that one whole batch may take. With a lower limit, batches travel in parts."""
_RATE: Final = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9})?) ?([kKMG])(i?)(B?|bit|bps)(?:/s)?")


def checked_limit(given: float | str | None) -> float:
    """Return the argument `bwlimit` in bytes per second, infinite for None. Raises OptionError if it is invalid."""
    if given is None:
        return inf
    limit = _parsed(given) if isinstance(given, str) else given
    if not (isinstance(limit, int | float) and limit >= _MIN_LIMIT):
        raise OptionError(
            "bwlimit", f"must be at least 10kB, which is {_MIN_LIMIT:,} bytes; got {given!r:.40}"
        )
    return limit


def _parsed(text: str) -> float:
    found = _RATE.fullmatch(text.strip())
    if found is None:
        raise OptionError("bwlimit", f"needs a number and a unit, such as 50MB or 400Mbit; got {text!r:.40}")
    number, prefix, binary, unit = found.groups()
    factor: int = (1024 if binary else 1000) ** ("KMG".index(prefix.upper()) + 1)
    return float(number) * factor / (8 if unit.startswith("b") else 1)


class Bandwidth:
    """Shares a limit, in bytes per second, among everything that a sender sends.

    Attributes:
        part_size: the most bytes that may leave at once; 0 if a whole batch may.
    """

    def __init__(self, limit: float) -> None:
        rate = limit * _PAYLOAD_SHARE
        takes_batches = limit * _MAX_BATCH_TIME >= BLOCK_SIZE
        self.part_size = 0 if takes_batches else max(_MIN_PART_SIZE, int(rate * _BURST_TIME))
        self._bucket = None if limit == inf else TokenBucket(rate, rate * _BURST_TIME)
        self._turn = asyncio.Lock()

    async def take(self, size: int) -> None:
        """Wait until some bytes may leave."""
        if self._bucket is None:
            return
        async with self._turn:
            while not self._bucket.take(now := time.monotonic()):  # noqa: ASYNC110
                await asyncio.sleep(self._bucket.ready_at() - now)
            self._bucket.spend(size)

    async def paced(self, data: bytes, part_size: int) -> AsyncIterator[bytes]:
        """Yield data as the limit allows: whole if `part_size` is 0, or else in parts of which the last is shorter."""
        step = part_size or len(data) + 1
        for start in range(0, len(data) + 1, step):
            part = data[start : start + step]
            await self.take(len(part))
            yield part
