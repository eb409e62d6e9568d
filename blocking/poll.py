"""Waiting for several sockets and file descriptors at once."""

from collections.abc import Sequence
from functools import cache
from math import inf
from time import monotonic
from typing import Any, Final

from covey.util.native import POLLERR, POLLHUP, POLLIN, POLLOUT, POLLPRI

from .batch import note_wait, open_batches, send_own_batches
from .signals import signals
from .socket import CAN_RECEIVE, CAN_SEND, MAX_SENDER_DELAY, BlockingSocket, new_poller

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
    found = _ready_now(items, collects=timeout is not None and timeout < MAX_SENDER_DELAY)
    if found:
        return found
    if open_batches:
        send_own_batches(will_wait=timeout != 0)
    if timeout == 0:
        return []
    began = monotonic()
    until = inf if timeout is None else began + timeout
    while not found and monotonic() < until:
        signals.defer_during(_wait_for_news, items, until)  # Ctrl-C must not keep a loop from the helper.
        found = _ready_now(items)
    note_wait(began)
    return found


def _ready_now(items: Sequence[tuple[Item, int]], *, collects: bool = False) -> list[tuple[Item, int]]:
    """Return the items that are ready. Only sockets that may have news run their loops."""
    poller = new_poller()
    for item, wanted in items:
        if isinstance(item, int):
            poller.register(item, _mask(wanted))
        elif wanted != CAN_RECEIVE or not item.received:
            if collects and wanted & CAN_RECEIVE:
                item.collect()
            poller.register(item.loop.descriptor, POLLIN)
    events = dict(poller.poll(0))
    found: list[tuple[Item, int]] = []
    for item, wanted in items:
        if isinstance(item, int):
            ready = _bits(events[item]) if item in events else 0
        elif wanted == CAN_RECEIVE and item.received:
            ready = CAN_RECEIVE
        else:
            loop = item.loop
            item.drop_unwanted()
            # A thread that runs the loop may have read a message that it has not delivered yet.
            has_work = loop.descriptor in events or loop.has_waiter or loop.due <= monotonic()
            ready = (item.poll_events(has_work=True) if has_work else item.state) & wanted
            item.check()
        if ready:
            found.append((item, ready))
    return found


def _wait_for_news(items: Sequence[tuple[Item, int]], until: float) -> None:
    """Wait until a descriptor is ready, or a socket's loop has work."""
    poller = new_poller()
    sockets = []
    for item, wanted in items:
        if isinstance(item, int):
            poller.register(item, _mask(wanted))
        else:
            poller.register(item.loop.descriptor, POLLIN)
            sockets.append((item, wanted))
    for socket, _ in sockets:
        socket.loop.begin_poll()
    try:
        for socket, wanted in sockets:
            if socket.state & wanted or socket.interruption:
                return
            until = min(until, socket.loop.due)
        pause = until - monotonic()
        if pause > 0:
            signals.wait(poller.poll, None if pause == inf else pause * 1000)
    finally:
        for socket, _ in sockets:
            socket.loop.end_poll()


@cache
def _mask(wanted: int) -> int:
    return sum(mask for bit, mask in _MASKS if wanted & bit)


def _bits(mask: int) -> int:
    return sum(bit for bit, flags in _MASKS if mask & flags)
