"""Waiting for several sockets and file descriptors at once."""

from __future__ import annotations

from collections.abc import Sequence
from time import monotonic
from typing import Any, Final

from covey.native import POLLERR, POLLHUP, POLLIN, POLLOUT, POLLPRI, native

from .socket import CAN_RECEIVE, CAN_SEND, BlockingSocket

HAS_ERROR = 4
HAS_URGENT = 8
"""Additional event bits for descriptors: zmq.POLLERR and zmq.POLLPRI."""
_MASKS: Final = (
    (CAN_RECEIVE, POLLIN),
    (CAN_SEND, POLLOUT),
    (HAS_ERROR, POLLERR | POLLHUP),
    (HAS_URGENT, POLLPRI),
)

Item = BlockingSocket[Any] | int


def poll(items: Sequence[tuple[Item, int]], timeout: float | None) -> list[tuple[Item, int]]:
    """Wait until some items are ready, and return them with their event masks.

    Args:
        items: sockets and descriptors, each with the bits to wait for.
        timeout: in seconds; None for no limit.

    Raises:
        Exception: the error set by a socket's `interrupt`.
    """
    if len(items) == 1 and isinstance(only := items[0][0], BlockingSocket):
        ready = only.wait(items[0][1], timeout)
        return [(only, ready)] if ready else []
    sockets = [(item, wanted) for item, wanted in items if isinstance(item, BlockingSocket)]
    until = float("inf") if timeout is None else monotonic() + timeout
    poller = native("select", "poll")()
    for item, wanted in items:
        if isinstance(item, int):
            poller.register(item, sum(mask for bit, mask in _MASKS if wanted & bit))
    for socket, _ in sockets:
        poller.register(socket.loop.descriptor, POLLIN)
    while True:
        ready_sockets = _ready_sockets(sockets)
        left = until - monotonic()
        for socket, _ in sockets:
            socket.loop.begin_poll()
        try:
            has_news = any(socket.state & wanted or socket.interruption for socket, wanted in sockets)
            due = min((socket.loop.due for socket, _ in sockets), default=until) - monotonic()
            pause = 0.0 if has_news else max(0.0, min(left, due))
            milliseconds = pause * 1000 + 1 if pause > 0 else 0.0
            events = dict(poller.poll(None if pause == float("inf") else milliseconds))
        finally:
            for socket, _ in sockets:
                socket.loop.end_poll()
        ready_descriptors: list[tuple[Item, int]] = [
            (item, _bits(events[item])) for item, _ in items if isinstance(item, int) and item in events
        ]
        found = ready_sockets + ready_descriptors
        has_timed_out = left <= 0 and not has_news
        if found or has_timed_out:
            return found


def _ready_sockets(sockets: Sequence[tuple[BlockingSocket[Any], int]]) -> list[tuple[Item, int]]:
    found: list[tuple[Item, int]] = []
    for socket, wanted in sockets:
        ready = socket.poll_events() & wanted
        socket.check()
        if ready:
            found.append((socket, ready))
    return found


def _bits(mask: int) -> int:
    return sum(bit for bit, flags in _MASKS if mask & flags)
