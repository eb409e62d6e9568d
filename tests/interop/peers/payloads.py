"""Test messages and their digests, shared by the tests and the peer programs."""

from __future__ import annotations

import hashlib
from typing import Any


def pattern(size: int, seed: int = 0) -> bytes:
    """Return `size` pseudorandom bytes derived from the seed."""
    block = hashlib.sha256(seed.to_bytes(8, "big")).digest()
    return block * (size // len(block)) + block[: size % len(block)]


def digest(frames: list[bytes]) -> dict[str, Any]:
    """Return the sizes of a message's frames and the SHA-256 of all of them, one after the other."""
    total = hashlib.sha256()
    for frame in frames:
        total.update(frame)
    return {"sizes": [len(frame) for frame in frames], "sha256": total.hexdigest()}
