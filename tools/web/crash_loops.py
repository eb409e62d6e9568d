"""Counts the failures of each program, because one that is restarted at once looks healthy most of the time."""

import re
import time
from collections import deque
from dataclasses import dataclass, field

from covey.mesh.headers import program_in
from covey.mesh.peer import Peer
from covey.util.bounded import MAX_NODES, BoundedTable

from .lost_nodes import TTL, Loss, identity_of

_THRESHOLD = 3
"""The number of failures within `TTL` that make a crash loop."""
_CRASHES = frozenset({"failed", "link lost", "replaced", "withdrawn"})
"""The reasons for a loss that mean that the program has ended, whereas the others may mean a broken network."""


@dataclass
class Failures:
    """The failures of one program. A crash loop lasts until the program has not failed for `TTL`."""

    peer: Peer
    """The run that has failed last."""
    times: deque[float] = field(default_factory=lambda: deque(maxlen=_THRESHOLD))
    count: int = 0
    """The number of failures in the crash loop; 0 while there is none."""

    @property
    def name(self) -> str:
        """The name of the program's node, without the process ID that makes a default name differ in each run."""
        program = program_in(self.peer.headers)
        has_default_name = program is not None and not program.is_named
        return re.sub(r"-\d+$", "", self.peer.name) if has_default_name else self.peer.name


class CrashLoops:
    """Follows the losses of a node's peers."""

    def __init__(self) -> None:
        self._programs: BoundedTable[str, Failures] = BoundedTable(MAX_NODES)

    def note_loss(self, loss: Loss, entered_at: float) -> None:
        """Count a loss if it is a crash. `entered_at` is the Unix time at which that node had entered."""
        if loss.reason not in _CRASHES or loss.is_unreachable:
            return
        failures = self._recent(loss.peer)
        if failures is None:
            failures = Failures(loss.peer)
        elif loss.peer.uuid == failures.peer.uuid or entered_at < failures.peer.last_seen:
            return  # The node is no restart: it has only lost its link again, or ran beside the failed one.
        failures.peer = loss.peer
        failures.times.append(loss.at)
        if failures.count:
            failures.count += 1
        elif len(failures.times) == _THRESHOLD and loss.at - failures.times[0] <= TTL:
            failures.count = _THRESHOLD
        self._programs[identity_of(loss.peer)] = failures

    def count_of(self, peer: Peer) -> int:
        """Return how often a peer's program has failed in its crash loop; 0 if it is in none."""
        failures = self._recent(peer)
        return 0 if failures is None else failures.count

    def current(self) -> list[Failures]:
        """Return the programs that are in a crash loop."""
        return [failures for failures in self._programs.values() if self.count_of(failures.peer)]

    def _recent(self, peer: Peer) -> Failures | None:
        failures = self._programs.get(identity_of(peer))
        return failures if failures is not None and time.time() < failures.times[-1] + TTL else None
