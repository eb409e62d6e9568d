"""Slows down a publisher whose `wait=True` messages fill a subscription."""

import asyncio
from functools import partial
from math import inf
from time import monotonic
from typing import Any, Protocol

from covey.transports.stream import StreamLink
from covey.util.logs import get_logger

from ..inbox import Inbox

_log = get_logger(__name__)
_IDLE_TIMEOUT = 0.5
"""Seconds without a read after which a subscription above its high-water mark counts as idle. Its program may be
waiting for the publisher, so both would otherwise wait for ever."""


class Requests(Protocol):
    """The connection to a publisher."""

    @property
    def link(self) -> StreamLink | None:
        """The current connection, if there is one."""
        ...

    def pause(self, subscription: Inbox[Any], *, paused: bool) -> None:
        """Ask the publisher to pause or resume the `wait=True` messages for a subscription."""
        ...


class Backpressure:
    """Asks the publisher to pause one subscription's topics, so that the connection stays open for all others.

    A slow application pauses the publisher at the high-water mark. An idle one may be waiting for the publisher to
    finish, so it lets the publisher continue for as long as the subscription has spare room.

    The whole connection is only paused as a last resort, if the data in flight exceeds the subscription's hard limit.
    """

    def __init__(self, requests: Requests) -> None:
        self.resumed_at = -inf
        """The monotonic time at which a full subscription last stopped blocking the connection."""
        self._requests = requests
        self._crowded: dict[Inbox[Any], asyncio.TimerHandle] = {}
        """The subscriptions above their high-water mark, each with the timer of its next idle check."""
        self._paused: set[Inbox[Any]] = set()
        self._blocking: set[Inbox[Any]] = set()
        """The subscriptions that have paused reading from the connection."""

    def apply(self, subscription: Inbox[Any]) -> None:
        """Pause the publisher if a subscription that has just received `wait=True` messages is too far behind."""
        if not subscription.is_backlogged:
            return
        if subscription not in self._crowded:
            self._schedule_idle_check(subscription)
            self._set_paused(subscription, paused=True)
            subscription.drain_callbacks.append(partial(self._release, subscription))
        elif not subscription.has_spare_room:
            # Pause again, because `_check_idle` may have let the publisher continue.
            self._set_paused(subscription, paused=True)

        if subscription.is_full:
            self._blocking.add(subscription)
            if (link := self._requests.link) is not None:
                link.pause_reading()

    def _set_paused(self, subscription: Inbox[Any], *, paused: bool) -> None:
        if paused == (subscription in self._paused):
            return
        verb = "pauses" if paused else "resumes"
        _log.debug("subscription %r %s a publisher", subscription.pattern, verb)
        if paused:
            self._paused.add(subscription)
        else:
            self._paused.remove(subscription)
        self._requests.pause(subscription, paused=paused)

    def _schedule_idle_check(self, subscription: Inbox[Any]) -> None:
        self._crowded[subscription] = asyncio.get_running_loop().call_later(
            _IDLE_TIMEOUT, self._check_idle, subscription, subscription.read_marker
        )

    def _check_idle(self, subscription: Inbox[Any], earlier_marker: tuple[int, int]) -> None:
        is_idle = subscription.read_marker == earlier_marker
        # An idle program may be waiting for the publisher to finish, so a pause could deadlock both.
        if is_idle and subscription.has_spare_room:
            self._set_paused(subscription, paused=False)
        self._schedule_idle_check(subscription)

    def _release(self, subscription: Inbox[Any]) -> None:
        timer = self._crowded.pop(subscription, None)
        if timer is None:
            return  # The connection was reset after this callback was registered.
        timer.cancel()
        self._set_paused(subscription, paused=False)
        if subscription in self._blocking:
            self._blocking.remove(subscription)
            self.resumed_at = monotonic()
        self._resume_reading()

    def _resume_reading(self) -> None:
        if not self._blocking and (link := self._requests.link) is not None:
            link.resume_reading()

    def drain(self) -> None:
        """Resume reading unless a subscription is full, because the publisher has left and will not wait."""
        self._blocking = {subscription for subscription in self._blocking if subscription.is_full}
        self._resume_reading()

    @property
    def is_blocking(self) -> bool:
        """Whether the connection is not being read."""
        return bool(self._blocking)

    def reset(self) -> None:
        """Forget the state of a connection that is gone."""
        for timer in self._crowded.values():
            timer.cancel()
        self._crowded.clear()
        self._paused.clear()
        self._blocking.clear()
