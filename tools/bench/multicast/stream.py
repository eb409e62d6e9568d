"""The settings of a multicast benchmark process, and the numbered messages that it sends or checks.

Other Python interpreters import this, so it must not need third-party packages.

A message begins with its sequence number (modulo `CYCLE`) and its send time, eight bytes each, big-endian.
The virtual hosts share one monotonic clock.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from struct import Struct

from covey.tools.bench.window import Window

GROUP = "239.192.7.9"
PORT = 7709
CYCLE = 8192
WARM_UP = 0.3
"""Seconds of warm-up, which are not measured."""
MAX_BATCH = 1024
MAX_BATCH_BYTES = 1 << 20
STALL_TIMEOUT = 3.0
"""Seconds without a message after which a stream counts as stalled."""
HEADER = Struct("!QQ")
NUMBER = Struct("!Q")


@dataclass(frozen=True, slots=True)
class PeerSpec:
    """The settings of one sender or receiver process."""

    implementation: str
    address: str
    """Address of the host on which it runs."""
    size: int
    """Message size in bytes, at least 16."""
    seconds: float
    """How long to measure after the warm-up."""
    rate: float = 0.0
    """Bytes per second to send; 0.0 for as fast as possible."""
    is_lossy: bool = False
    """Whether the network loses packets: libzmq then needs a longer history for repairs."""
    tick: float = 0.001
    """Seconds between two bursts of a paced sender."""
    parity: int = 0
    """Packets per parity group; 0 for none (covey only)."""

    def to_json(self) -> str:
        """Return the spec as one line."""
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> PeerSpec:
        """Decode the output of `to_json`."""
        return cls(**json.loads(text))


def print_json(**fields: object) -> None:
    """Print one line of JSON for the process that started this one."""
    sys.stdout.write(json.dumps(fields) + "\n")
    sys.stdout.flush()


def stamped(number: int, size: int) -> bytes:
    """Return message `number`, stamped with the current time."""
    return HEADER.pack(number % CYCLE, time.monotonic_ns()).ljust(size, b".")


def batches(size: int) -> Iterator[list[bytes]]:
    """Yield bursts of messages forever, without timestamps; the messages are reused where possible, for speed."""
    burst = max(1, min(MAX_BATCH, MAX_BATCH_BYTES // size))
    cycle = [HEADER.pack(number, 0).ljust(size, b".") for number in range(min(CYCLE, 64 * burst))]
    if len(cycle) < CYCLE:
        body = bytes(size - HEADER.size)
        while True:
            for first in range(0, CYCLE, burst):
                yield [HEADER.pack(number, 0) + body for number in range(first, first + burst)]
    while True:
        for first in range(0, CYCLE, burst):
            yield cycle[first : first + burst]


class Pacer:
    """Calculates how many messages a rate-limited sender should send."""

    def __init__(self, spec: PeerSpec) -> None:
        self._interval = spec.size / spec.rate
        self._start = time.monotonic()
        self.sent = 0

    def due(self) -> int:
        """Return how many messages to send now."""
        return int((time.monotonic() - self._start) / self._interval) - self.sent


class Observer:
    """Counts messages, checks their order, and measures after a warm-up.

    If the stream stalls before the warm-up ends, as libzmq's can under packet loss, the result covers the warm-up and
    the stall.
    """

    def __init__(self, spec: PeerSpec) -> None:
        self._spec = spec
        self._checks_all = spec.size >= 1024
        self._measures_delay = spec.rate > 0
        self._expected: int | None = None
        self._window: Window | None = None
        """None until the first message; then the warm-up; then the measurement."""
        self._is_warm = False
        self._last_received = 0.0
        self.missing = 0
        self.misplaced = 0
        self.total = 0
        self.delays: list[float] = []
        self.is_done = False

    def record(self, messages: Sequence[bytes]) -> None:
        """Handle the messages received since the last call."""
        now = time.monotonic()
        if self._window is None:
            self._window = Window(now, WARM_UP)
        elif not self._is_warm and now >= (start := self._window.start + WARM_UP):
            self._window = Window(start, self._spec.seconds, self.total)
            self._is_warm = True
            self.delays.clear()
        self._last_received = now
        self.total += len(messages)
        self._check(messages)
        if self._measures_delay:
            clock = time.monotonic_ns()
            self.delays += [(clock - HEADER.unpack_from(message)[1]) / 1e6 for message in messages]
        self.is_done = self._is_warm and self._window.is_over(now, self.total)

    def _check(self, messages: Sequence[bytes]) -> None:
        """Check the sequence numbers. For small messages, checking the last of each burst is enough to detect loss."""
        unpack = NUMBER.unpack_from
        if self._expected is None:
            self._expected = unpack(messages[0])[0]
        if not self._checks_all:
            self._expected += len(messages) - 1
            messages = messages[-1:]
        for message in messages:
            ahead = (unpack(message)[0] - self._expected) % CYCLE
            if ahead:
                if ahead < CYCLE // 2:
                    self.missing += ahead
                else:
                    self.misplaced += 1
                    continue
            self._expected += ahead + 1

    def check_stalled(self) -> bool:
        """Handle a receive timeout; return whether the stream has stalled."""
        if self._window is not None and time.monotonic() - self._last_received > STALL_TIMEOUT:
            self.is_done = True
        return self.is_done

    def result(self) -> dict[str, float]:
        """Return the rate, loss percentage, message counts, latency percentiles (ms) and CPU time (s)."""
        assert self._window is not None
        end = max(time.monotonic(), self._window.start + self._window.seconds)
        sent = self.total + self.missing
        fields = {
            "rate": self._window.rate(end, self.total),
            "lost": 100 * self.missing / sent,
            "misplaced": float(self.misplaced),
            "total": float(self.total),
            "cpu_time": time.process_time(),
        }
        if self.delays:
            ordered = sorted(self.delays)
            fields["median"] = ordered[len(ordered) // 2]
            fields["p99"] = ordered[len(ordered) * 99 // 100]
        return fields
