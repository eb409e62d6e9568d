"""Replaces the `on_message` callbacks of a notebook cell that runs again.

A program may attach any number of callbacks to one pattern, so their names alone do not tell a replacement from an
addition. A callback replaces only one that an earlier *run* attached: another execution of top-level code.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass
from types import FrameType
from typing import Any


def current_run() -> FrameType | None:
    """Return the frame of the top-level code that this thread is executing, if any."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    return frame


def _is_later_run(run: FrameType | None, previous: FrameType | None) -> bool:
    if run is None or previous is None or run is previous:
        return False
    if run.f_globals.get("__name__") != previous.f_globals.get("__name__"):
        return False
    # IPython executes the statements of a cell one by one.
    is_same_file = run.f_code.co_filename == previous.f_code.co_filename
    return not (is_same_file and _first_line(run) > _first_line(previous))


def _first_line(frame: FrameType) -> int:
    return min((line for _, _, line in frame.f_code.co_lines() if line), default=0)


@dataclass
class _Callback:
    """A subscription with a callback.

    Attributes:
        node: its blocking node. This reference keeps another node of the same run from replacing that one.
        is_referenced: whether the program still has the subscription. Otherwise it could not close it.
    """

    subscription: Any
    label: tuple[object, ...]
    run: FrameType | None
    node: object
    is_referenced: bool = True
    has_successor: bool = False


class Callbacks:
    """The running callbacks of a program. Its methods must be called from within the loop.

    Args:
        close: closes an asynchronous subscription in the background.
    """

    def __init__(self, close: Callable[[Any], None]) -> None:
        self._close = close
        self._running: dict[int, _Callback] = {}

    def __contains__(self, subscription: object) -> bool:
        return id(subscription) in self._running

    def add(self, subscription: Any, label: tuple[object, ...], run: FrameType | None, node: object) -> None:
        """Record a callback that has started, and close the ones that it replaces."""
        for earlier in list(self._running.values()):
            if earlier.label == label and _is_later_run(run, earlier.run):
                earlier.has_successor = True
                self._close_if_replaced(earlier)
        key = id(subscription)
        self._running[key] = _Callback(subscription, label, run, node)
        subscription._callback_task.add_done_callback(lambda _: self._running.pop(key))

    def mark_unreferenced(self, subscription: object) -> None:
        """Record that the program has dropped its last reference to a subscription."""
        if callback := self._running.get(id(subscription)):
            callback.is_referenced = False
            self._close_if_replaced(callback)

    def release_nodes(self, run: FrameType | None) -> None:
        """Let the objects that `run` opens replace the nodes of earlier runs, although they have callbacks."""
        for callback in list(self._running.values()):
            if _is_later_run(run, callback.run):
                callback.node = None

    def _close_if_replaced(self, callback: _Callback) -> None:
        if callback.has_successor and not callback.is_referenced:
            self._close(callback.subscription)
