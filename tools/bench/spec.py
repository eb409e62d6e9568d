"""A worker's settings, throughput meter and result reporter."""

import json
import statistics
import sys
import time
from dataclasses import asdict, dataclass, field

from .window import Window

IMPLEMENTATIONS = ("covey", "covey-batch", "zmq.asyncio", "pyzmq")
"""`covey-batch` is covey with `send_many` and `recv_many`; `pyzmq` is its blocking API."""
PYZMQ = frozenset({"zmq.asyncio", "pyzmq", "pyzmq-curve", "covey.pyzmq"})
BLOCKING = frozenset({"pyzmq", "pyzmq-curve", "covey.pyzmq", "covey.blocking"})
"""The implementations whose calls block the thread."""
WARM_UP_SECONDS = 0.25
WARM_UP_DIVISOR = 10
"""With a fixed message count, the warm-up is one tenth of that count."""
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
    """Whether payload sizes vary around a mean of `size`."""
    peers: int = 1
    """Number of sockets, subscriptions or connections, for cases with many."""
    rendezvous: dict[str, str] = field(default_factory=dict)
    """The endpoints and public keys that `client` needs to reach `server`."""
    profile: str = ""
    """Where to write this worker's profile; empty to disable profiling."""

    def to_json(self) -> str:
        """Return the spec as one line."""
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> WorkerSpec:
        """Decode the output of `to_json`."""
        return cls(**json.loads(text))


class ProgressReporter:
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

    If other tasks or threads receive the messages, poll their counter with `update` instead.

    Attributes:
        measured: number of messages after the warm-up.
        rate: measured messages per second, once the measurement is over.
    """

    def __init__(self, spec: WorkerSpec, warm_up: float = WARM_UP_SECONDS) -> None:
        self.burst = max(1, min(BURST_MESSAGES, BURST_BYTES // max(1, spec.size)))
        self.measured = 0
        self.rate = 0.0
        self._is_counted = spec.count > 0
        self._phases = (
            [(0.0, spec.count // WARM_UP_DIVISOR + 1), (0.0, spec.count)]
            if self._is_counted
            else [(warm_up, 1), (spec.seconds, 1)]
        )
        """Minimum seconds and messages of the windows that have not started: the warm-up, then the measurement."""
        self._window = Window(time.perf_counter(), 0.0, min_messages=0)
        """The current window. This first one is empty, so the warm-up starts with the first update."""
        self._requested = 0

    def update(self, total: int) -> bool:
        """Take the number of messages received so far, and return whether the measurement continues."""
        now = time.perf_counter()
        if not self._window.is_over(now, total):
            return True
        if self._phases:
            seconds, messages = self._phases.pop(0)
            self._window = Window(now, seconds, total, messages)
            return True
        self.measured = total - self._window.baseline
        self.rate = self._window.rate(now, total)
        return False

    @property
    def time_left(self) -> float:
        """Seconds until the current window can end; negative if it is only waiting for messages."""
        return self._window.start + self._window.seconds - time.perf_counter()

    def next_burst(self) -> int:
        """Return how many messages to receive next; 0 when the measurement is over."""
        if not self.update(self._requested):
            return 0
        burst = self.burst
        if self._is_counted:
            burst = min(burst, self._window.baseline + self._window.min_messages - self._requested)
        self._requested += burst
        return burst


def percentile(samples: list[float], percent: int) -> float:
    """Return a percentile of the samples; 50 is the median."""
    if len(samples) == 1:
        return samples[0]
    return statistics.quantiles(samples, n=100, method="inclusive")[percent - 1]
