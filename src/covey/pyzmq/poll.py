"""Waiting for several sockets and file descriptors."""

from collections.abc import Sequence
from typing import Any

from covey.blocking.poll import Item, poll

from .errors import translated
from .integers import as_c_int
from .socket import Socket


def zmq_poll(sockets: Sequence[tuple[Any, int]], timeout: int = -1) -> list[tuple[Any, int]]:
    """Wait until some sockets are ready, and return them with their events.

    Args:
        sockets: sockets, descriptors, and objects with a descriptor, each with events.
        timeout: in milliseconds; negative for no limit.
    """
    timeout = as_c_int(timeout)
    if len(sockets) == 1 and isinstance(sockets[0][0], Socket):  # This is a fast path for the usual case.
        only, events = sockets[0]
        with translated:
            ready = only._open().wait(int(events), None if timeout < 0 else timeout / 1000)
        return [(only, ready)] if ready else []
    given: dict[Item, Any] = {}
    items: list[tuple[Item, int]] = []
    for target, events in sockets:
        if isinstance(target, Socket):
            item: Item = target._open()
            given[item] = target
        else:
            item = _descriptor(target)
            given[item] = item
        items.append((item, int(events)))  # Operations on enums take ten times as long.
    if not items:
        return []
    with translated:
        found = poll(items, None if timeout < 0 else timeout / 1000)
    return [(given[item], events) for item, events in found]


def _descriptor(given: Any) -> int:
    if isinstance(given, int):
        return given
    if not hasattr(given, "fileno"):
        raise TypeError(f"Socket must be a 0MQ socket, an integer fd or have a fileno() method: {given!r}")
    try:
        return int(given.fileno())
    except Exception:
        raise ValueError("fileno() must return a valid integer fd") from None
