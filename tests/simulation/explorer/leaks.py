"""Finds the tasks, timers and sockets that a process should no longer have."""

import asyncio
import gc
from collections import Counter
from functools import partial
from uuid import UUID

from ..world.loop import PROCESS
from ..world.streams import StreamSocket

_STALE_AFTER = 60.0
_RETRY_INTERVAL = 6.0
"""The manual's seconds between attempts to find a lost peer. They never end on a node without a seed."""
_TIMER_GRACE = 3.0
"""Seconds in which the last timers of a node may expire. covey does not cancel all short one-shot timers."""


def _tasks(process):
    return [task for task, owner in process.host.loop.tasks.items() if owner is process and not task.done()]


def _timers(process):
    return [timer for timer in process.host.loop.timers() if timer.context.get(PROCESS) is process]


def _describe_task(task):
    return f"the task {task.get_name()!r}"


def _describe_timer(timer):
    return f"a timer of {getattr(timer.callback, '__qualname__', '?')}"


async def leftovers(process):
    """Describe the tasks, timers and sockets of a process whose node has left."""
    loop = process.host.loop
    deadline = loop.now + _TIMER_GRACE
    while (_timers(process) or loop.has_due_callbacks(process)) and loop.now < deadline:
        if _tasks(process) or process.sockets:
            break  # These get no grace period.
        await asyncio.sleep(0.01)
    return [
        *map(_describe_task, _tasks(process)),
        *map(_describe_timer, _timers(process)),
        *map(repr, process.sockets),
    ]


def _tasks_for(process, departed):
    """Return the tasks that work for departed nodes, each with its description."""
    owners = {task: _owner(_frames_of(task), departed) for task in _tasks(process)}
    return {task: f"{_describe_task(task)} for {name}" for task, name in owners.items() if name}


def references_to(process, departed):
    """Describe what a process keeps running for nodes that are gone, given as their names by UUID."""
    found = list(_tasks_for(process, departed).values())
    found += [
        f"{_describe_timer(timer)} for {name}"
        for timer in _timers(process)
        if (name := _owner([*_bound_to(timer.callback), *timer.arguments], departed))
    ]
    found += [repr(sock) for sock in process.sockets if _is_stale(sock)]
    return found


async def retried_attempts(process, departed, found):
    """Return those of the descriptions that are port checks or lookups, and end once in each retry interval.

    Without an answer, each takes nearly the whole interval, so that occasional samples see one endless task. On a slow
    path, it even overlaps the next one.
    """
    checks = running = {one for one in found if "the check of a port" in one or "a lookup at hubs" in one}
    pauses = Counter()
    first_tasks = _tasks_for(process, departed)
    all_tasks = dict(first_tasks)
    deadline = process.host.loop.now + 2 * _RETRY_INTERVAL
    while checks and process.host.loop.now < deadline:
        await asyncio.sleep(0.01)
        before = running
        running = checks.intersection(references_to(process, departed))
        pauses.update(before - running)
        all_tasks |= _tasks_for(process, departed)
    ends = Counter(check for task, check in all_tasks.items() if task.done())
    endless = {check for task, check in first_tasks.items() if not task.done()}
    return {check for check in checks - endless if (pauses[check] or ends[check]) in (2, 3)}


def _bound_to(callback):
    """Return the values that a method, a partial function or a closure carries."""
    if isinstance(callback, partial):
        return [*_bound_to(callback.func), *callback.args, *callback.keywords.values()]
    return [
        getattr(callback, "__self__", None),
        *gc.get_referents(*getattr(callback, "__closure__", None) or ()),
    ]


def _frames_of(task):
    """Return `self` and the other arguments of covey's coroutines in a task."""
    values = []
    coroutine = task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        if frame.f_globals["__name__"].startswith("covey"):
            values += [
                frame.f_locals.get(name) for name in frame.f_code.co_varnames[: frame.f_code.co_argcount]
            ]
        coroutine = coroutine.cr_await
    return values


def _owner(values, departed):
    """Return the name of a departed node that one of the values, or one of their attributes, stands for."""
    for value in values:
        is_ours = type(value).__module__.startswith("covey")
        if not is_ours:
            attributes = ()
        elif hasattr(value, "__dict__"):
            attributes = vars(value).values()
        else:
            attributes = gc.get_referents(value)
        for candidate in (value, *attributes):
            if type(candidate).__name__ in ("Peer", "PeerRecord"):
                candidate = candidate.uuid
            if isinstance(candidate, UUID) and candidate in departed:
                return departed[candidate]
    return None


def _is_stale(sock):
    """Return whether a socket's connection ended long ago, or has fallen silent, as that to a vanished host does."""
    if not isinstance(sock, StreamSocket) or sock.connection is None:
        return False
    return sock.loop.now > sock.connection.heard_at + _STALE_AFTER
