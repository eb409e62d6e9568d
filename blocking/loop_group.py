"""Lets one thread run several event loops for a long time, as a proxy of the pyzmq backend does."""

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from math import inf
from selectors import EVENT_READ
from time import monotonic
from typing import Final

from covey.util.internals import call_reader
from covey.util.native import POLLIN, native

from .helper import TICK
from .loop import Loop

_MAX_WAIT: Final = 3600.0
"""Longest single wait in seconds, because `poll` refuses a timeout of several weeks."""


class LoopGroup:
    """Several loops, each of which must have a descriptor."""

    def __init__(self, loops: Iterable[Loop]) -> None:
        self._loops = {loop.descriptor: loop for loop in loops}
        self._poller = native("select", "poll")()
        for descriptor in self._loops:
            self._poller.register(descriptor, POLLIN)

    @contextmanager
    def taken_from_helper(self) -> Iterator[None]:
        """Leave the loops to this thread, which must keep calling `run_once`, until the block ends."""
        with ExitStack() as stack:
            for loop in self._loops.values():
                with loop.lock:  # This defers Ctrl-C until the helper is sure to get the loop back.
                    loop.begin_poll()
                    stack.callback(loop.end_poll)
            yield

    def run_once(self, *, may_wait: bool) -> None:
        """Run each loop that has work; with `may_wait`, first wait until one has."""
        loops = self._loops
        due = inf
        timeout = _MAX_WAIT if may_wait else 0.0
        for loop in loops.values():
            if loop.due < due:
                due = loop.due
            if (
                loop.pollers > 1 or loop._leader
            ):  # Another thread may handle an event before this one sees it.
                timeout = min(timeout, TICK)
        if due < inf:
            timeout = min(timeout, max(0.0, due - monotonic()))
        for descriptor, _ in self._poller.poll(timeout * 1000):
            if not _read(loops[descriptor]):
                _run(loops[descriptor])
        if due < inf:
            for loop in loops.values():
                if loop.due <= monotonic():
                    _run(loop)


def _read(loop: Loop) -> bool:
    """Read the loop's readable sockets, at a fraction of the cost of running it; return False if it has other work."""
    with loop:
        if loop.batches:  # They must be written before any event is handled.
            return False
        for key, events in loop._selecting.select_now():
            if events != EVENT_READ or key.fd in loop._own_descriptors:
                return False
            call_reader(key)
    return True


def _run(loop: Loop) -> None:
    """Run a loop until it is idle. `run_pending` would also wake the pollers, and with them this thread."""
    with loop.lock:
        if not loop._leader:
            loop._lead(None, inf)
