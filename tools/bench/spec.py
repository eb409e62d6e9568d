"""A worker's settings, its throughput meter, and the reporting of its result."""

from __future__ import annotations

import json
import statistics
import sys
import time
from dataclasses import asdict, dataclass, field

IMPLEMENTATIONS = ("covey", "covey-batch", "zmq.asyncio", "pyzmq")
"""`covey-batch` is covey with `send_many` and `recv_many`; `pyzmq` is its blocking API."""
PYZMQ = frozenset({"zmq.asyncio", "pyzmq", "pyzmq-curve", "covey.pyzmq"})
BLOCKING = frozenset({"pyzmq", "pyzmq-curve", "covey.pyzmq", "covey.blocking"})
"""The implementations whose calls block the thread."""
WARM_UP_SECONDS = 0.25
WARM_UP_SHARE = 10
"""With a fixed count, the warm-up before it is one tenth as long."""
BURST_MESSAGES = 256
BURST_BYTES = 1 << 20
"""Maximum messages and bytes between two clock readings."""


@dataclass(frozen=True, slots=True)
class WorkerSpec:
    """The settings of one worker, which it reads from standard input."""

    case: str
    role: str
    """`server` binds and starts first; `client` gets its endpoint."""
    implementation: str
    size: int
    """Payload size in bytes."""
    seconds: float
    """How long to measure after the warm-up; unused when `count` is set."""
    count: int = 0
    """How many messages to measure; 0 to measure for `seconds`."""
    mixed: bool = False
    """Whether payloads are of different sizes, `size` on average."""
    peers: int = 1
    """Number of sockets, subscriptions or connections, for cases with many."""
    rendezvous: dict[str, str] = field(default_factory=dict)
    """Rendezvous data from `server` for `client`: endpoints and public keys."""
    profile: str = ""
    """Where to write this worker's profile; empty to disable profiling."""

    def to_json(self) -> str:
        """Return the spec as one line."""
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> WorkerSpec:
        """Decode the output of `to_json`."""
        return cls(**json.loads(text))


class Reporter:
    """Sends a worker's messages to the runner as JSON lines."""

    def ready(self, **rendezvous: str) -> None:
        """Report how to reach this worker, so that the runner can start the other one."""
        self._write({"rendezvous": rendezvous})

    def result(self, value: float, **details: float) -> None:
        """Report the result, in the case's unit; this ends the run."""
        self._write({"result": value, "details": details})

    def _write(self, message: dict[str, object]) -> None:
        sys.stdout.write(json.dumps(message) + "\n")
        sys.stdout.flush()


class ThroughputMeter:
    """Measures the receive rate after a warm-up, reading the clock once per burst rather than per message.

    ::

        while burst := meter.next_burst():
            for _ in range(burst):
                await receive()
        meter.rate    # per second, from the first measured message to the last
    """

    def __init__(self, spec: WorkerSpec) -> None:
        self.burst = max(1, min(BURST_MESSAGES, BURST_BYTES // max(1, spec.size)))
        self.measured = 0
        self._seconds = spec.seconds
        self._remaining = [spec.count // WARM_UP_SHARE + 1, spec.count] if spec.count else []
        self._begun = self._start = self._ended = 0.0

    def next_burst(self) -> int:
        """Return how many messages to receive next; 0 when the measurement is over."""
        now = time.perf_counter()
        self._begun = self._begun or now
        if self._remaining:
            if not self._start and self._remaining[0] == 0:
                del self._remaining[0]
                self._start = now
            burst = min(self.burst, self._remaining[0])
            self._remaining[0] -= burst
        else:
            if not self._start and now - self._begun >= WARM_UP_SECONDS:
                self._start = now
            burst = 0 if self._start and now - self._start >= self._seconds else self.burst
        self._ended = now
        self.measured += burst if self._start else 0
        return burst

    @property
    def rate(self) -> float:
        """Measured messages per second; valid once `next_burst` has returned 0."""
        return self.measured / (self._ended - self._start)


def percentile(samples: list[float], percent: int) -> float:
    """Return a percentile of the samples; 50 is the median."""
    if len(samples) == 1:
        return samples[0]
    return statistics.quantiles(samples, n=100, method="inclusive")[percent - 1]
