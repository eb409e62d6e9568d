"""The state of `Node.map`: jobs, workers, and the attempts that link a job to a worker."""

import asyncio
from collections.abc import Callable

import msgspec

from ..peer import Peer
from .messages import Answer
from .open_call import Candidate, OpenCall


class Job(msgspec.Struct, eq=False):
    """A job that has no result yet.

    Attributes:
        read_at: the loop time at which it was read.
        attempts: the call that is running, and earlier ones whose lost workers may still answer.
        losses: how often its worker was lost.
        withdrawals: how often its worker stopped in order while it ran.
        moves: how often it was recalled from a worker.
    """

    request: object
    encoding: int
    content: bytes
    read_at: float
    attempts: list[Attempt] = msgspec.field(default_factory=list)
    losses: int = 0
    withdrawals: int = 0
    moves: int = 0


class Attempt(OpenCall):
    """One call for a job.

    Attributes:
        is_replaced: whether its job was requeued, so that only an answer or its timeout still counts.
        timer: ends it; None until its handler has started, and without a timeout.
    """

    on_start: Callable[[Attempt], None]
    on_outcome: Callable[[Attempt, Answer | Exception], None]
    job: Job
    worker: Worker
    is_replaced: bool = False
    timer: asyncio.TimerHandle | None = None

    @property
    def awaits_start(self) -> bool:
        """Whether the worker is due to report the start of the handler, and has not done so yet."""
        return self.is_tracked and self.timer is None

    def handle_start(self) -> None:
        """Pass the start of the handler to `on_start`."""
        self.on_start(self)

    def resolve(self, outcome: Answer | Exception) -> bool:
        """Pass the outcome to `on_outcome`."""
        self.on_outcome(self, outcome)
        return True


class Worker(Candidate):
    """A node that offers the service.

    Attributes:
        running: the attempts that occupy its slots.
        alive_at: the last loop time at which it was known to be alive.
    """

    running: dict[Attempt, None]  # type: ignore[assignment]  # Its scheduler sends only attempts.

    def __init__(self, peer: Peer, name: str, now: float) -> None:
        super().__init__(peer, name)
        self.alive_at = now
        self.was_evasive = False
        self.has_warned_of_silence = False

    def measure_silence(self, now: float) -> float:
        """Return the seconds since the first check that found the worker silent; 0 if it is not silent."""
        if not (self.is_evasive and self.was_evasive):
            self.alive_at = now
        self.was_evasive = self.is_evasive
        return now - self.alive_at
