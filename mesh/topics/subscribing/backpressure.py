"""Slows down a publisher whose `wait=True` messages fill a subscription."""

from __future__ import annotations

import logging
from functools import partial
from typing import Any

from ..subscription import Subscription
from .requests import Requests

_log = logging.getLogger(__name__)


class Backpressure:
    """Asks the publisher to pause one subscription's topics, so that the connection stays open for all others.

    The whole connection is only paused as a last resort: if the publisher does not support PAUSE, or if what was
    already on its way exceeds the subscription's hard limit.
    """

    def __init__(self, requests: Requests) -> None:
        self._requests = requests
        self._paused: set[Subscription[Any]] = set()
        self._blocking: set[Subscription[Any]] = set()
        """The subscriptions for whose sake the connection is not read."""
        self._is_draining = False

    def apply(self, subscription: Subscription[Any]) -> None:
        """Check a subscription that has just received messages which must not be dropped."""
        if not subscription.is_crowded:
            return
        if subscription not in self._paused:
            _log.debug(
                "subscription %r is above its high-water mark and pauses a publisher", subscription.pattern
            )
            self._paused.add(subscription)
            self._requests.pause(subscription, paused=True)
            subscription.drain_callbacks.append(partial(self._release, subscription))
        if subscription.is_full or not (self._requests.has_acks or self._is_draining):
            self._blocking.add(subscription)
            if (link := self._requests.link) is not None:
                link.pause_reading()

    def _release(self, subscription: Subscription[Any]) -> None:
        if subscription in self._paused:
            self._paused.remove(subscription)
            self._requests.pause(subscription, paused=False)
            self._blocking.discard(subscription)
            self._resume_reading()

    def _resume_reading(self) -> None:
        if not self._blocking and (link := self._requests.link) is not None:
            link.resume_reading()

    def drain(self) -> None:
        """Read as much as the subscriptions can hold, because the publisher has left and will not wait."""
        self._is_draining = True
        self._blocking = {one for one in self._blocking if one.is_full}
        self._resume_reading()

    @property
    def is_blocking(self) -> bool:
        """Whether the connection is not being read."""
        return bool(self._blocking)

    def reset(self) -> None:
        """Start afresh on a new connection."""
        self._paused.clear()
        self._blocking.clear()
