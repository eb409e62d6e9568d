"""Lets a notebook cell that runs again replace its `on_message` callbacks, and the nodes that those use.

A program may attach any number of callbacks to one pattern, so their names alone do not tell a replacement from an
addition. A callback replaces only one that an earlier *run* attached: another execution of top-level code.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from dataclasses import dataclass
from types import FrameType
from typing import Any
from weakref import WeakSet, ref

_log = logging.getLogger(__name__)
_MAX_LEFT_OPEN = 2
"""Nodes of earlier runs that may be open without a warning. The newest is about to close, and others may be garbage."""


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


def _has_variable(wrapper: object, run: FrameType) -> bool:
    return any(value is wrapper for name, value in list(run.f_globals.items()) if not name.startswith("_"))


def _is_only_output(wrapper: object, run: FrameType) -> bool:
    """Return whether an object has no variable, but was a cell's last value, which IPython keeps in `Out`."""
    outputs = run.f_globals.get("Out")
    if not isinstance(outputs, dict) or not any(value is wrapper for value in list(outputs.values())):
        return False
    return not _has_variable(wrapper, run)


@dataclass
class _Callback:
    """A subscription with a callback.

    Attributes:
        wrapper: its blocking counterpart. While the program has that, it decides when to close the subscription.
    """

    subscription: Any
    wrapper: ref[Any]
    label: tuple[object, ...]
    run: FrameType | None
    has_successor: bool = False


class Reruns:
    """What earlier runs have left open. Its methods must be called from within the loop.

    Args:
        close: closes an asynchronous subscription in the background.
    """

    def __init__(self, close: Callable[[Any], None]) -> None:
        self._close = close
        self._callbacks: dict[int, _Callback] = {}
        self._nodes: dict[int, tuple[FrameType | None, Any]] = {}
        """The run and the blocking node of each open service, callback and so on, by its `id`."""
        self._released: WeakSet[Any] = WeakSet()
        """The blocking nodes of earlier runs that something still references."""
        self._has_warned = False

    # -- nodes

    def hold_node(self, user: object, node: object, run: FrameType | None) -> None:
        """Keep a node from being replaced while `user` is open, but only during this run."""
        self._nodes[id(user)] = run, node

    def release_node(self, user: object) -> None:
        """Undo `hold_node`."""
        self._nodes.pop(id(user), None)

    def release_earlier_nodes(self, label: tuple[object, ...], run: FrameType | None) -> None:
        """Let a node that `run` opens replace those of earlier runs with its name or variable."""
        is_named = label[-1] is not None
        for key, (earlier, node) in list(self._nodes.items()):
            if earlier is None or node._label != label or not _is_later_run(run, earlier):
                continue
            if is_named or _has_variable(node, earlier):
                del self._nodes[key]
                self._released.add(node)
        self._warn_of_leak()

    def _warn_of_leak(self) -> None:
        # Streamlit gives each run new globals, and a callback keeps those of its run alive. Closing such a node is no
        # option, because another user's session may depend on it.
        count = sum(node._is_entered for node in self._released)
        if count > _MAX_LEFT_OPEN and not self._has_warned:
            self._has_warned = True
            _log.warning(
                "%d nodes from earlier runs of this code are still open, and so are their callbacks and services; "
                "close them, or open the node only once (in Streamlit, in a function with `st.cache_resource`)",
                count,
            )

    # -- callbacks

    def has_callback(self, subscription: object) -> bool:
        """Return whether a subscription has a running callback."""
        return id(subscription) in self._callbacks

    def add_callback(self, wrapper: Any, label: tuple[object, ...], run: FrameType | None) -> None:
        """Record a callback that has started, and close the ones that it replaces."""
        for earlier in list(self._callbacks.values()):
            if earlier.label != label or earlier.run is None or not _is_later_run(run, earlier.run):
                continue
            earlier.has_successor = True
            previous = earlier.wrapper()
            if previous is None or _is_only_output(previous, earlier.run):
                self._close(earlier.subscription)

        subscription = wrapper._inner
        self._callbacks[id(subscription)] = _Callback(subscription, ref(wrapper), label, run)

        def forget(_: object) -> None:
            del self._callbacks[id(subscription)]
            self.release_node(subscription)

        subscription._callback_task.add_done_callback(forget)

    def close_if_replaced(self, subscription: object) -> None:
        """Close a subscription that the program no longer references, if its callback has a successor."""
        callback = self._callbacks.get(id(subscription))
        if callback is not None and callback.has_successor:
            self._close(subscription)
