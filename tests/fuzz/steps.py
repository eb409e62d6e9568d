"""Measures the work of a function independently of the machine's speed."""

from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Any

from tests.tracing import run_traced

__all__ = ["steps"]

_BYTES_PER_STEP = 32
"""Bytes that can be copied or searched in about the time of one line of Python."""


def steps(function: Callable[[Any], object], given: Any) -> int:
    """Return the number of lines of covey that a call executes, plus the equivalent cost of the data that it copies."""
    count = 0
    known: dict[int, object] = {id(given): given}

    def trace(frame: FrameType, event: str, _: object) -> Any:
        nonlocal count
        if event == "call":
            return trace if "/covey/" in frame.f_code.co_filename else None
        count += 1
        for value in frame.f_locals.values():
            if type(value) in (bytes, str) and len(value) >= _BYTES_PER_STEP and id(value) not in known:
                known[id(value)] = value  # kept, so that no other object gets its id
                count += len(value) // _BYTES_PER_STEP
        return trace

    with suppress(Exception):  # A quick rejection is fine too.
        run_traced(trace, function, given)
    return max(count, 50)
