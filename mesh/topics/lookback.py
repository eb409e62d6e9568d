"""How far the subscription of a new node reaches back, so that programs that start together meet."""

import time
from math import inf
from typing import TYPE_CHECKING, Any

from covey.system.process_start import process_started_at
from covey.util.bounded import BoundedTable

if TYPE_CHECKING:
    from .inbox import Inbox

_MAX_PATTERNS = 1000
"""The maximum number of closed subscriptions that are remembered. Only those of the last few seconds matter."""
_closed_at: BoundedTable[tuple[float, int], float] = BoundedTable(_MAX_PATTERNS)
"""By `_key`, the monotonic time at which a subscription of any node was last closed."""


def _key(subscription: Inbox[Any]) -> tuple[float, int]:
    """Identify the process by its start, which a fork changes, and the pattern by its hash, as it may be long."""
    return process_started_at(), hash(subscription.pattern)


def note_closed(subscription: Inbox[Any]) -> None:
    """Keep a later subscription of this process from repeating the messages of this one."""
    _closed_at[_key(subscription)] = time.monotonic()


def handled_until(subscription: Inbox[Any]) -> float:
    """Return the monotonic time up to which an earlier run or subscription may have handled the messages."""
    if subscription.keeper_clock is not None:
        # A keeper recognizes what it has stored, so it gets the whole lookback. A quick restart then leaves no gap in
        # its history.
        return -inf
    return _closed_at.get(_key(subscription)) or process_started_at()
