"""The caller's records: a call, and a provider that may get it."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Iterable
from math import inf
from typing import Final, TypeAlias

import msgspec

from covey.errors import CallFailed

from ..peer import Liveness, Peer
from .messages import Answer, Items

PATIENCE: Final = 1.0
"""Seconds that a call stays at a provider without reservations before it is recalled for another. This doubles each
time, because a call that keeps moving would never reach the head of a queue."""

ItemHandler: TypeAlias = "Callable[[OpenCall, Items], None]"
"""Receives the items of a stream."""


class NotStarted(Exception):
    """The provider did not run its handler; `error` is None if it has no such service."""

    def __init__(self, error: CallFailed | None) -> None:
        super().__init__()
        self.error = error


class Returned(NotStarted):
    """The call is back without having been refused, so the same provider may get it again."""


class OpenCall(msgspec.Struct, eq=False, kw_only=True):
    """A call until `Caller.end`. A `Struct` is much cheaper to create than an ordinary object.

    Attributes:
        properties: encoded.
        on_items: None unless it is a stream.
        peer: its provider, once it has been sent.
        number: 0 until it is sent.
        code: the code of the failure that its provider sent; 0 for none.
        candidate: the scheduler's record of its provider; None if the application chose that.
        is_movable: whether its provider returns it, instead of letting it wait.
        is_tracked: whether its provider reports the start of the handler in any case.
        is_waiting: whether its provider has reported that it waits for a slot, and not yet its start.
        has_started: whether its provider has reported the start.
        is_recalled: whether its provider was asked to return it.
    """

    service: str
    properties: bytes
    on_items: ItemHandler | None = None
    peer: Peer = None  # type: ignore[assignment]  # Only a call that has been sent is asked for it.
    number: int = 0
    code: int = 0
    candidate: Candidate | None = None
    sent_at: float = inf
    patience: float = PATIENCE
    is_movable: bool = False
    is_tracked: bool = False
    is_waiting: bool = False
    has_started: bool = False
    is_recalled: bool = False

    def handle_start(self) -> None:
        """Called when the provider reports the start of the handler."""

    @abstractmethod
    def resolve(self, outcome: Answer | Exception) -> bool:
        """Called with the answer or an error, perhaps before `send` returns; return False if it is too late."""


class Candidate:
    """What one scheduler knows of a provider's slots. All times are those of the event loop.

    Attributes:
        is_evasive: whether the failure detector has stopped hearing from it.
        is_avoided: whether it is evasive, and would get calls without first showing by a grant that it is back.
        has_reported: whether its offers have arrived.
        offered: the capacity in its offers; None before they arrive, and for the earliest releases.
        takes_reservations: False before its offers arrive, and for earlier releases.
        capacity: the latest capacity that it reported, in its offers or in an answer.
        running: the calls that it has got and not ended.
        prefetch_until: until when it may get calls without a reservation; minus infinity if it has not said so.
        asked: the slots that it is being asked for, even if this node is still connecting; 0 for none.
        reservation: the number of the open reservation; 0 for none.
        asked_at: when the open reservation was sent.
        stated_timeout: the timeout that the open reservation states, in seconds.
        fastest_reply: the seconds of its fastest answer to a reservation.
        expected_until: until when the scheduler counts on the slots that it has asked for.
        is_full: whether it has answered the open reservation with no slots.
        granted: the slots that it holds for this scheduler.
        paused_until: before when it gets no calls.
        assigned_at: when it last got a call.
    """

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.is_evasive = False
        self.is_avoided = False
        self.has_reported = False
        self.offered: int | None = None
        self.takes_reservations = False
        self.capacity = 1
        self.running: dict[OpenCall, None] = {}
        self.prefetch_until = -inf
        self.asked = 0
        self.reservation = 0
        self.asked_at = -inf
        self.stated_timeout = inf
        self.fastest_reply = inf
        self.expected_until = -inf
        self.is_full = False
        self.granted = 0
        self.paused_until = -inf
        self.assigned_at = -inf

    @property
    def spare_capacity(self) -> int:
        """The calls that it could take if it had no other callers."""
        return max(0, self.capacity - len(self.running))

    def update(
        self, peer: Peer, offered: int | None, *, has_reported: bool, takes_reservations: bool
    ) -> None:
        """Take over what the node knows of the provider."""
        self.peer = peer
        self.is_evasive = peer.liveness is not Liveness.ALIVE
        self.has_reported = has_reported
        self.takes_reservations = takes_reservations
        if offered != self.offered:
            self.offered = offered
            self.capacity = offered or 1


def describe_limits(limits: Iterable[tuple[str, int | None]]) -> str:
    """Return the limits of providers, given with their names, as the end of an error's text."""
    known = sorted(f"limit={limit} at {name}" for name, limit in limits if limit is not None)
    shown = known if len(known) <= 4 else [*known[:3], f"{len(known) - 3} more providers"]
    return f" ({', '.join(shown)})" if shown else ""
