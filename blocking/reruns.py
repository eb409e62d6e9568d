"""Lets a notebook cell that runs again replace its `on_message` callbacks, and the nodes that those use.

A program may attach any number of callbacks to one pattern, so their names alone do not tell a replacement from an
addition. A callback replaces only one that an earlier *run* attached: another execution of top-level code.
"""

import gc
import inspect
import re
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from types import FrameType, FunctionType, ModuleType
from typing import Any
from weakref import WeakSet, ref

from covey.util.internals import assigned_variable, innermost_frames
from covey.util.logs import get_logger

_log = get_logger(__name__)
_MAX_LEFT_OPEN = 2
"""Nodes of earlier runs that may be open without a warning. The newest is about to close, and others may be garbage."""
_MAX_DEPTH = 6
_MAX_WIDTH = 2000
"""Limits of the search for an object in a variable: levels, and objects that are opened on each. A notebook's variables
may reach millions of objects, and the user waits for the search."""
_IPYTHON_HISTORY = re.compile(r"Out|_oh|_\d*|__.*")
_OPAQUE_PACKAGES = ("covey.", "IPython.", "ipykernel.")
"""A subscription is no reason to keep its replaced node, and IPython's shell refers to everything."""


@dataclass
class Run:
    """A statement in an execution of top-level code.

    Attributes:
        frame: that of the top-level code.
        variable: the name that the statement is about to assign, if any.
        session: identifies the user in Streamlit, which runs one script for many.
    """

    frame: FrameType
    variable: str | None
    session: object


def current_run() -> Run | None:
    """Return the top-level statement that this thread is executing, if any."""
    for frame in _stack(inspect.currentframe()):
        if frame.f_code.co_name == "<module>":
            return Run(frame, assigned_variable(frame), _streamlit_session())
    return None


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _streamlit_session() -> object:
    runner = sys.modules.get("streamlit.runtime.scriptrunner")
    context = None if runner is None else runner.get_script_run_ctx(suppress_warning=True)
    return getattr(context, "session_id", None)


def _is_later_run(run: Run, earlier: Run) -> bool:
    frame = run.frame
    previous = earlier.frame
    if frame is previous or frame.f_globals.get("__name__") != previous.f_globals.get("__name__"):
        return False
    # IPython executes the statements of a cell one by one, and with the same globals.
    is_same_file = frame.f_code.co_filename == previous.f_code.co_filename
    is_same_cell = is_same_file and frame.f_globals is previous.f_globals
    return not (is_same_cell and _first_line(frame) > _first_line(previous))


def _first_line(frame: FrameType) -> int:
    return min((line for _, _, line in frame.f_code.co_lines() if line), default=0)


def _is_abandoned(wrapper: object, run: Run, earlier: Run) -> bool:
    """Return whether the program will have no variable for an earlier run's object once this statement has ended.

    Reference counts cannot tell, because the object's own handlers and callbacks often refer to it, and IPython keeps
    a cell's last value in `Out` and `_`.
    """
    is_running = any(earlier.frame in _stack(frame) for frame in innermost_frames().values())
    if is_running or run.session != earlier.session:
        return False
    variables = list(run.frame.f_globals.items())
    return not any(
        _contains(value, wrapper)
        for name, value in variables
        if name != run.variable and not _IPYTHON_HISTORY.fullmatch(name)
    )


def _contains(value: object, wrapper: object) -> bool:
    """Return whether a value is a blocking object, or has it among its items or attributes."""
    level = [value]
    for _ in range(_MAX_DEPTH):
        if any(item is wrapper for item in level):
            return True
        level = gc.get_referents(*filter(_is_container, level[:_MAX_WIDTH]))
    return False


def _is_container(value: object) -> bool:
    """Return whether the program may keep its data in a value."""
    kind = type(value)
    is_opaque = str(kind.__module__).startswith(_OPAQUE_PACKAGES)
    return not is_opaque and not issubclass(kind, (type, ModuleType, FunctionType, FrameType))


@dataclass
class _Callback:
    """A subscription with a callback.

    Attributes:
        wrapper: its blocking counterpart. While the program has that, it decides when to close the subscription.
    """

    subscription: Any
    wrapper: ref[Any]
    label: tuple[object, ...]
    run: Run | None
    has_successor: bool = False


class Reruns:
    """What earlier runs have left open. Its methods must be called from within the loop.

    Args:
        close: closes an asynchronous subscription in the background.
        close_node: does the same for a node.
    """

    def __init__(self, close: Callable[[Any], None], close_node: Callable[[Any], None]) -> None:
        self._close = close
        self._close_node = close_node
        self._callbacks: dict[int, _Callback] = {}
        self._nodes: dict[int, tuple[Run | None, Any]] = {}
        """The run and the blocking node of each open service, callback and so on, by its `id`."""
        self._released: WeakSet[Any] = WeakSet()
        """The blocking nodes of earlier runs that something still references."""
        self._has_warned = False

    # -- nodes

    def hold_node(self, user: object, node: object, run: Run | None) -> None:
        """Keep a node from being replaced while `user` is open, but only during this run."""
        self._nodes[id(user)] = run, node

    def release_node(self, user: object) -> None:
        """Undo `hold_node`."""
        self._nodes.pop(id(user), None)

    def release_earlier_nodes(self, label: tuple[object, ...], run: Run | None) -> None:
        """Let a node that `run` opens replace those of earlier runs with its name or variable."""
        if run is None:
            return
        is_named = label[-1] is not None
        for key, (earlier, node) in list(self._nodes.items()):
            if earlier is None or node._label != label or not _is_later_run(run, earlier):
                continue
            variables = earlier.frame.f_globals
            is_replaced = is_named or _contains(variables.get(run.variable or ""), node)
            if is_replaced or any(value is node for value in list(variables.values())):
                self._released.add(node)
                if run.session == earlier.session:
                    self._nodes.pop(key, None)
            if is_replaced and node._is_entered and _is_abandoned(node, run, earlier):
                node._is_entered = False
                self._close_node(node._inner)
        self._warn_of_leak()

    def _warn_of_leak(self) -> None:
        # In Streamlit, each user has a session of their own, and nothing tells when it has ended.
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

    def add_callback(self, wrapper: Any, label: tuple[object, ...], run: Run | None) -> None:
        """Record a callback that has started, and close the ones that it replaces."""
        for earlier in list(self._callbacks.values()):
            if run is None or earlier.run is None:
                continue
            if earlier.label != label or not _is_later_run(run, earlier.run):
                continue
            earlier.has_successor = True
            previous = earlier.wrapper()
            if previous is None or _is_abandoned(previous, run, earlier.run):
                self._close(earlier.subscription)

        subscription = wrapper._inner
        self._callbacks[id(subscription)] = _Callback(subscription, ref(wrapper), label, run)

        def forget(_: object) -> None:
            del self._callbacks[id(subscription)]
            self.release_node(subscription)

        subscription._inbox._callback_task.add_done_callback(forget)

    def close_if_replaced(self, subscription: object) -> None:
        """Close a subscription that the program no longer references, if its callback has a successor."""
        callback = self._callbacks.get(id(subscription))
        if callback is not None and callback.has_successor:
            self._close(subscription)
