"""The rule for the current value of a topic, which subscriptions and keepers share.

A publisher's own values are in order, so its last one counts. Among publishers, the time of publication decides. Values
from the future arrived before a clock was set back, and rank below all others.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any

from .message import StoredMessage, TopicMessage

_MAX_CLOCK_ERROR = 10**9
"""A value that is dated more nanoseconds than this ahead is from the future."""
_BELOW_ALL = 1 << 62
"""Subtracting this gives a rank below all real times that still fits into SQLite's 64-bit integers."""


def rank(sent: int, arrival: int = 0) -> int:
    """Return a number that is highest for the current one of several publishers' values.

    Args:
        sent: the value's time by this machine's clock, in nanoseconds.
        arrival: a number that increases with each value, and orders those from the future.
    """
    if sent > time.time_ns() + _MAX_CLOCK_ERROR:
        return arrival - _BELOW_ALL
    return sent


def rank_in_sql(sent: str, arrival: str) -> str:
    """Return `rank` as an expression of two columns. Calling Python instead would wait for the GIL in every row."""
    return f"CASE WHEN {sent} > {time.time_ns() + _MAX_CLOCK_ERROR} THEN {arrival} - {_BELOW_ALL} ELSE {sent} END"


def current_rows(rows: Iterable[StoredMessage]) -> list[StoredMessage]:
    """Return the current value of each topic among messages that are in order of arrival."""
    last_of_each_publisher = {(row.topic, row.uuid): (arrival, row) for arrival, row in enumerate(rows)}

    def rank_of(entry: tuple[int, StoredMessage]) -> int:
        arrival, row = entry
        return rank(row.sent, arrival)

    by_rank = sorted(last_of_each_publisher.values(), key=rank_of)
    by_topic = {row.topic: row for _, row in by_rank}  # The highest rank comes last, and replaces the others.
    return [*by_topic.values()]


def is_outdated(message: TopicMessage[Any], current: TopicMessage[Any]) -> bool:
    """Return whether a kept or stored value that has just arrived leaves the current one of its topic in place."""
    if message.publisher.uuid == current.publisher.uuid:
        return message.published < current.published
    # A keeper dates last words by when it noticed the death, but their timestamp shows when they were set.
    may_be_last_words = not current.keep and current.published < message.published
    if may_be_last_words:
        return False
    return message.published + message.shift < rank(current.published + current.shift)
