"""Marks for tests that cannot run on every system, each of which takes the reason, and for further seeds."""

import sys
from collections.abc import Iterable

import pytest


def linux_only(reason: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(sys.platform != "linux", reason=reason)


def not_on_windows(reason: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(sys.platform == "win32", reason=reason)


def not_under_wine(reason: str) -> pytest.MarkDecorator:
    """Skip a test that should pass on real Windows."""
    return pytest.mark.skipif(_is_wine(), reason=reason)


def _is_wine() -> bool:
    if sys.platform != "win32":
        return False
    import ctypes

    return hasattr(ctypes.windll.ntdll, "wine_get_version")


def further_seeds_repeat(seeds: Iterable[object], first: int = 2) -> list[object]:
    """Return seeds as parameters of a test. All but the `first` ones are repetitions, which `.ci/run full` runs.

    This is for seeds that only vary chance. Those that select a configuration or pin a past bug must always run.
    A tuple holds the values of several parameters.
    """
    rows = [seed if isinstance(seed, tuple) else (seed,) for seed in seeds]
    return [
        pytest.param(*row, marks=() if index < first else pytest.mark.repetition)
        for index, row in enumerate(rows)
    ]


forks_with_threads = pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
"""Python warns of every fork in a process that has threads."""
