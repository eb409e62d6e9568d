"""The thread that answers roll calls. No simulated thread can wait in a socket, so kernel events run its steps."""

from contextvars import Context
from functools import partial
from math import inf

_WAKE_TIME = 1e-3
"""Seconds until the thread has the interpreter, which a program that computes releases only now and then."""


class StandInThread:
    """Replaces the thread of `covey.discovery.beacon.stand_in`, and runs the unmodified `StandIn`."""

    def __init__(self, loop):
        self._loop = loop

    def add(self, stand_in):
        stand_in.socket.on_datagram = partial(self._wake_at, stand_in, 0.0)

    def remove(self, stand_in):
        stand_in.socket.on_datagram = None

    def _wake_at(self, stand_in, when):
        if when < inf:
            self._loop.schedule(max(when, self._loop.now) + _WAKE_TIME, self._wake, stand_in)

    def _wake(self, stand_in):
        """Take one step. What a suspended process has missed is read with the next roll call."""
        if stand_in.socket is not None and (process := stand_in.socket.process).runs_threads:
            Context().run(process.call, self._step, stand_in)

    def _step(self, stand_in):
        now = self._loop.now
        if now >= stand_in.reads_at:
            stand_in.read(now)
            if now < stand_in.reads_at:
                self._wake_at(stand_in, stand_in.reads_at)
        self._wake_at(stand_in, stand_in.answer(now))
