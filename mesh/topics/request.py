"""The OPEN frame, with which a node subscribes at a publisher."""

from __future__ import annotations

import enum
from typing import Annotated

import msgspec

from .host import Count
from .wire import Kind

UNLIMITED_AGE = (1 << 32) - 1
"""An age that covers the publisher's whole replay buffer."""


class Counting(enum.IntEnum):
    """Whether a subscription follows the numbers of messages."""

    NO = 0
    """It is a snapshot or a traffic watch."""
    START = 1
    """It needs to know the numbers at which it starts."""
    CONTINUE = 2
    """It knows them from an earlier connection."""


class SubscribeRequest(msgspec.Struct, omit_defaults=True):
    """A subscription, and the point from which it wants messages. Times are in nanoseconds.

    Attributes:
        number: identifies the subscription.
        exact: the pattern is one topic instead of a prefix.
        latest: it wants only the newest message of each topic.
        max_age: it does not want older messages; 0 for no limit.
        flags: see `wire.py`.
        since: the timestamp at which it starts or resumes.
        age: the milliseconds since then, in case the clocks differ too much for `since`.
        full_age: the same without the limit for a first connection; 0 if `age` is not limited.
        lookback: it also wants what was published this long before it began.
        is_synchronized: `since` is on the publisher's clock, and so holds however long the request took.
        position: it has the publisher's messages up to this timestamp.
        resumes: it was live on an earlier connection.
        forgotten_since: it wants to know what was forgotten since this timestamp.
        is_keeper: it stores messages, and may serve them while the publisher is away.
        is_barrier: its catch-up ends only after the earlier frames of all other subscriptions.
        wants_behind: it wants BEHIND frames, in order to merge its messages with those of other subscriptions.
        reads_deletions: it knows that a deletion is no value (`current.py`).
        overtaken: the timestamps of messages that it got from keepers while it was away.
    """

    number: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)] = 0
    pattern: str = ""
    exact: bool = False
    latest: bool = False
    max_age: Count = 0
    flags: Count = 0
    since: Count = 0
    age: Count = 0
    full_age: Count = 0
    lookback: Count = 0
    is_synchronized: bool = False
    position: Count = 0
    resumes: bool = False
    counting: Counting = Counting.NO
    forgotten_since: Count | None = None
    is_keeper: bool = False
    is_barrier: bool = False
    wants_behind: bool = False
    reads_deletions: bool = False
    overtaken: list[Count] = []

    def encode(self) -> bytes:
        """Return the OPEN frame."""
        return bytes((Kind.OPEN,)) + msgspec.msgpack.encode(self)


read_request = msgspec.msgpack.Decoder(SubscribeRequest).decode
"""Decodes the content of an OPEN frame. Unknown options are ignored."""
