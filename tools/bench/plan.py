"""The measurement plan for one case."""

from dataclasses import dataclass

from .cases import Case
from .spec import WorkerSpec


@dataclass(frozen=True, slots=True)
class Plan:
    """The implementations, rounds and settings for one case."""

    name: str
    case: Case
    implementations: tuple[str, ...]
    rounds: int
    spec: WorkerSpec
    """The first worker's spec, without the implementation; its `profile` is a directory, or empty."""
