"""Measures work in a way that does not depend on machine load."""

from collections.abc import Callable
from types import FrameType
from typing import Any

from tests.tracing import run_traced

__all__ = ["count_lines"]


def count_lines(work: Callable[[], object]) -> int:
    """Return how many lines of Python `work` executes."""
    count = 0

    def trace(frame: FrameType, event: str, argument: object) -> Any:
        nonlocal count
        count += event == "line"
        return trace

    run_traced(trace, work)
    return count
