"""The caller's records: a call, and a provider that may get it."""

from abc import abstractmethod
from collections.abc import Callable, Iterable
from math import inf

import msgspec

from covey.errors import CallFailed

from ..peer import Peer
from .messages import Answer, Items
from .providers import Load

type ItemHandler = Callable[[OpenCall, Items], None]
"""Receives the items of a stream."""


class NotStarted(Exception):
    """Raised if a provider did not run its handler; `error` is None if the provider has no such service."""

    def __init__(self, error: CallFailed | None) -> None:
        super().__init__()
        self.error = error


class Returned(NotStarted):
    """The provider has handed a call back without refusing it, so the call may go to the same provider again."""


class OpenCall(msgspec.Struct, eq=False, kw_only=True):
    """The caller's record of a call, until `Caller.end`. A `Struct` is much cheaper to create than a plain object.

    Attributes:
        properties: the caller's properties, already encoded.
        on_items: None unless it is a stream.
        peer: its provider, once it has been sent.
        number: 0 until it is sent.
        code: the code of the failure that its provider sent; 0 for none.
        candidate: the scheduler's record of its provider; None if the application chose that.
        moves: how often it was recalled from a provider before.
        made_at: the loop time at which the application made it, which decides its place in a queue.
        target: the provider for whose grant it has been recalled.
        is_large: whether its request travels in pieces.
        is_granted: whether it follows a grant.
        has_choice: whether there were other providers when it was sent.
        is_tracked: whether its provider reports the start of the handler in any case.
        is_waiting: whether its provider has reported that it waits for a slot, and not yet its start.
        is_skipped: whether its provider has reported that it will not start it, so that only its timeout is left.
        is_recalled: whether its provider was asked to return it.
        is_established: whether it is a stream that has lasted long enough to count as a success.
    """

    service: str
    properties: bytes
    on_items: ItemHandler | None = None
    peer: Peer = None  # type: ignore[assignment]  # Only a call that has been sent is asked for it.
    number: int = 0
    code: int = 0
    candidate: Candidate | None = None
    sent_at: float = inf
    moves: int = 0
    made_at: float = inf
    target: Candidate | None = None
    is_large: bool = False
    is_granted: bool = False
    has_choice: bool = False
    is_tracked: bool = False
    is_waiting: bool = False
    is_skipped: bool = False
    is_recalled: bool = False
    is_established: bool = False

    def handle_start(self) -> None:
        """Called when the provider reports the start of the handler."""

    @abstractmethod
    def resolve(self, outcome: Answer | Exception) -> bool:
        """Called with the answer or an error, perhaps before `send` returns; return False if it is too late."""


class Candidate:
    """What one scheduler knows of a provider's slots. All times are those of the event loop.

    Attributes:
        is_evasive: whether the failure detector has stopped hearing from it.
        is_ready: whether its offers have arrived, or are no longer waited for.
        offered: the capacity in its offers; None before they arrive.
        capacity: the latest capacity that it reported, in its offers or in an answer.
        running: the calls that it has got and not ended.
        stuck: those of them that have timed out, and still occupy their slots.
        share: the calls that are kept for it while this node connects to it.
        connect_until: until when calls are kept for it; infinity before this node has begun to connect.
        reservation: the number of the open reservation; 0 for none.
        asked_at: when the latest reservation was sent.
        fastest_reply: the seconds of its fastest answer to a reservation.
        granted: the slots of a grant that has yet to be used.
        grant_delay: the `delay` of the latest grant.
        granted_at: when the latest grant arrived.
        paused_until: before when it gets no calls.
        assigned_at: when it last got a call.
        answered_at: when it last answered a call that had a choice of providers.
        has_large_answers: whether its latest answer came in pieces.
    """

    def __init__(self, peer: Peer, name: str) -> None:
        self.peer = peer
        self.name = name
        self.load = Load.OPEN
        self.is_evasive = False
        self.is_ready = False
        self.offered: int | None = None
        self.capacity = 1
        self.running: dict[OpenCall, None] = {}
        self.stuck: set[OpenCall] = set()
        self.share = 0
        self.connect_until = inf
        self.reservation = 0
        self.asked_at = -inf
        self.fastest_reply = inf
        self.granted = 0
        self.grant_delay = 0.0
        self.granted_at = -inf
        self.paused_until = -inf
        self.assigned_at = -inf
        self.answered_at = -inf
        self.has_large_answers = False

    @property
    def is_asked(self) -> bool:
        """Whether the provider has an open reservation, or has sent a grant that is still unused."""
        return bool(self.reservation or self.granted)

    @property
    def spare_capacity(self) -> int:
        """The number of further calls that the provider could take if it had no other callers."""
        return max(0, self.capacity - len(self.running))


def describe_limits(limits: Iterable[tuple[str, int | None]]) -> str:
    """Return the limits of providers, given with their names, as the end of an error's text."""
    known = sorted(f"limit={limit} at {name}" for name, limit in limits if limit is not None)
    shown = known if len(known) <= 4 else [*known[:3], f"{len(known) - 3} more providers"]
    return f" ({', '.join(shown)})" if shown else ""
