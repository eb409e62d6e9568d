"""Decides which provider gets a call, a stream or a job, and when.

A call is bound to a provider as late as possible, because one that has been sent cannot be taken back from a provider
that computes or stalls. So calls wait in a `Backlog` at the caller, and only reservations wait at the providers::

    backlog ── reserve ──► provider ── no slot: ask others too; the reservation waits
       │                      │
       ◄─────── grant ────────┘ a slot is free now, and is held for a few round trips
       └──────── call ───────►  it starts, or is returned; the other reservations end when the backlog is empty

This is Sparrow's late binding. Only the call itself can start a handler, and it is at one provider at a time, so no
lost or late reservation can make it run twice. Three cases need no reservation:

- A provider whose calls are very short *prefetches*: its answers allow further ones, as asking would take longer.
- The only provider gets its calls at once, and they wait there. They are recalled if a second one appears.
- Providers of earlier releases take no reservations. They get calls in rotation, as far as their capacity goes.
"""

from __future__ import annotations

import asyncio
import heapq
import os
from collections import OrderedDict
from collections.abc import Callable, Iterator
from math import inf
from typing import Any, Final, Generic, Protocol, TypeVar

from covey import timeouts
from covey.timers import EarliestTimer

from ..peer import Peer
from .directory import Providers
from .messages import MAX_TIMEOUT, Answer, Grant, Release, Reserve
from .open_call import PATIENCE, Candidate, NotStarted, OpenCall, Returned, describe_limits
from .sender import Sender

C = TypeVar("C", bound=Candidate)

REVIEW_INTERVAL: Final = 0.5
"""Seconds between checks of what no event reports, such as offers that do not arrive. It runs only while calls wait or
may be recalled, and is half of `PATIENCE`, so that a recall is not much late."""
_REFUSAL_PAUSE = 0.1
"""Seconds for which a provider that has refused a call gets no other, which it would refuse too."""
_WIDENING = 3
"""Providers that are asked for each one that had no slot. A free one among a hundred is found in five round trips."""


class SchedulerHost(Protocol):
    """The node's `Caller`, as a scheduler sees it."""

    sender: Sender
    providers: Providers
    schedulers: dict[Scheduler[Any], None]
    may_offer: Callable[[Peer, str], bool]

    def candidates(self, service: str) -> Iterator[Peer]:
        """Yield the peers that offer a service and are permitted to."""

    def can_send(self, peer: Peer, service: str) -> bool:
        """Connect to a provider if necessary; return whether it has sent its offers and its queue has room."""

    def open_reservation(self, scheduler: Scheduler[Any]) -> int:
        """Return the number of a new reservation, whose grant goes to a scheduler."""

    def close_reservation(self, number: int) -> None:
        """Forget a reservation."""

    def recall(self, call: OpenCall) -> None:
        """Ask for a call back if it has not started."""


class Backlog(Protocol[C]):
    """The calls that wait for a scheduler.

    Attributes:
        may_overfill: whether they may exceed a provider's capacity if there is no better place for them.
        longest_timeout: the most seconds that any of them may wait.
    """

    may_overfill: bool
    longest_timeout: float

    def __len__(self) -> int: ...

    def new_candidate(self, peer: Peer, now: float, /) -> C:
        """Return the record of a new provider."""

    def prepare(self, now: float) -> None:
        """Called before calls are assigned. It may add or drop some."""

    def waiting_since(self) -> float:
        """Return the loop time since which the next call has waited."""

    def has_call_for(self, candidate: C, now: float, /) -> bool:
        """Whether a provider may get the next call."""

    def send_next(self, candidate: C, now: float, /) -> None:
        """Pass the next call to `Scheduler.assign`, and send it."""


class Scheduler(Generic[C]):
    """Assigns the calls of one backlog to the providers of a service.

    Attributes:
        candidates: the providers by `UUID.int`; the one that was chosen longest ago comes first.
        direct: the only provider, while nothing has changed since it got a call at once. Further ones need no decision.
    """

    def __init__(self, caller: SchedulerHost, service: str, backlog: Backlog[C]) -> None:
        self.service = service
        self.candidates: OrderedDict[int, C] = OrderedDict()
        self.direct: C | None = None
        self._caller = caller
        self._sender = caller.sender
        self._backlog = backlog
        self._loop = asyncio.get_running_loop()
        self._soon: asyncio.Handle | None = None
        self._timer = EarliestTimer(self.invalidate)
        self._recall_at = -inf
        self._only: C | None = None
        self._has_choice = False
        self._can_reserve = False
        """Whether there is a choice of providers, and one of them takes reservations."""
        self._is_current = False
        self._is_closed = False
        caller.schedulers[self] = None

    def close(self) -> None:
        """End all reservations, and assign no more calls."""
        self._is_closed = True
        self._caller.schedulers.pop(self, None)
        self._timer.cancel()
        if self._soon is not None:
            self._soon.cancel()
        for candidate in self.candidates.values():
            self._release(candidate)

    def wake(self) -> None:
        """Assign calls soon, because the backlog or the providers have changed."""
        if self._soon is None and not self._is_closed:
            self._soon = self._loop.call_soon(self._dispatch)

    def invalidate(self) -> None:
        """Look up the providers again before the next call."""
        self._is_current = False
        self.direct = None
        self.wake()

    def describe_limits(self) -> str:
        """Return the limits of the providers, as the end of an error's text."""
        return describe_limits((one.peer.name, one.offered) for one in self.candidates.values())

    def is_waiting_for(self, peer_key: int) -> bool:
        """Whether calls wait for a slot of a provider, given as `UUID.int`."""
        candidate = self.candidates.get(peer_key)
        return candidate is not None and candidate.reservation != 0 and len(self._backlog) > 0

    # -- sending

    def assign_at_once(self, call: OpenCall, now: float) -> bool:
        """Bind a call to the next provider in rotation if that has room, which saves an iteration of the loop."""
        if not self._is_current:
            self._update(now)
        candidate = next(iter(self.candidates.values()), None)
        if candidate is None or candidate.is_evasive or now < candidate.paused_until:
            return False
        if not (self._has_room(candidate, now) and self._caller.may_offer(candidate.peer, self.service)):
            return False
        self.assign(call, candidate, now)
        if candidate.has_reported:
            self.direct = self._only
        return True

    def assign(self, call: OpenCall, candidate: C, now: float) -> None:
        """Bind a call to a provider. It must then be passed to `Caller.send`."""
        call.peer = candidate.peer
        call.candidate = candidate
        call.sent_at = now
        candidate.running[call] = None
        candidate.assigned_at = now
        if not self._has_choice:
            return
        self.candidates.move_to_end(candidate.peer.uuid.int)
        if candidate.takes_reservations:
            call.is_movable = True
        else:
            self._timer.set(now + REVIEW_INTERVAL)  # It may have to be recalled.

    def _has_room(self, candidate: C, now: float) -> bool:
        """Whether a provider may get a call without a reservation. Connect to it if necessary."""
        if not self._caller.can_send(candidate.peer, self.service):
            return False
        # No provider could promise an earlier slot, so the call may as well wait at this one.
        if not self._can_reserve and self._backlog.may_overfill:
            return True
        needs_permission = self._can_reserve and candidate.takes_reservations
        if needs_permission and now >= candidate.prefetch_until:
            return False
        return len(candidate.running) < candidate.capacity

    def _dispatch(self) -> None:
        self._soon = None
        now = self._loop.time()
        if not self._is_current:
            self._update(now)
        self._backlog.prepare(now)
        if self._is_closed:
            return
        self._sender.will_flush = True
        try:
            if self._has_choice:
                self._choose(now)
            elif self._only is not None:
                self._fill(self._only, now)
        finally:
            self._sender.flush()

    def _fill(self, only: C, now: float) -> None:
        """Send the only provider all calls for which it has room."""
        backlog = self._backlog
        while backlog.has_call_for(only, now):
            if now < only.paused_until or not self._has_room(only, now):
                self._timer.set(only.paused_until if now < only.paused_until else now + REVIEW_INTERVAL)
                return
            backlog.send_next(only, now)

    def _choose(self, now: float) -> None:
        """Assign calls to several providers, and keep the reservations in step with the backlog."""
        candidates = list(self.candidates.values())
        for candidate in candidates:
            self._use_grant(candidate, now)
            if candidate.reservation and candidate.stated_timeout < self._backlog.longest_timeout:
                self._release(candidate)  # The reservation that replaces it gets the same place.
        self._distribute(now)
        for candidate in candidates:
            # An unanswered reservation stays, or a provider that computes would be sent one for every call.
            if candidate.is_full and not self._backlog.has_call_for(candidate, now):
                self._release(candidate)
        if now >= self._recall_at:
            self._recall_at = now + REVIEW_INTERVAL
            self._recall_waiting(now)
        self._timer.set(self._next_check(now))

    def _update(self, now: float) -> None:
        """Add, refresh and remove candidates."""
        self._is_current = True
        providers = self._caller.providers
        present = {peer.uuid.int: peer for peer in self._caller.candidates(self.service)}
        for key in self.candidates.keys() - present.keys():
            self._release(self.candidates.pop(key))  # Its calls end by themselves.
        new_keys = [key for key in present if key not in self.candidates]
        if new_keys:
            self._add([present[key] for key in new_keys], now)
        self._has_choice = len(present) > 1
        for key, candidate in self.candidates.items():
            capacities = providers.capacities.get(key)
            candidate.update(
                present[key],
                None if capacities is None else capacities.get(self.service),
                has_reported=capacities is not None,
                takes_reservations=key in providers.reserving,
            )
            # A provider that has computed for long is free well before the failure detector hears it again.
            is_asked_first = self._has_choice and candidate.takes_reservations
            candidate.is_avoided = candidate.is_evasive and not is_asked_first
        self._only = None if self._has_choice else next(iter(self.candidates.values()), None)
        if self._only is not None:
            self._release(self._only)
        self._can_reserve = self._has_choice and not providers.reserving.isdisjoint(present)

    def _add(self, peers: list[Peer], now: float) -> None:
        """Add candidates. Many callers make only one call, and must not all choose the provider they meet first."""
        providers = self._caller.providers
        if providers.known_at == -inf and self._sender.is_discovering:
            # The answers of farther providers to this node's announcement are still on their way.
            providers.known_at = now + timeouts.SLOT.at(self._sender.round_trip(peers[0].uuid))
            if len(peers) == 1:
                self._sender.connect(peers[0].uuid)  # If it stays the only one, the pause then costs no time.
        for peer in peers:
            candidate = self._backlog.new_candidate(peer, now)
            candidate.paused_until = providers.known_at
            self.candidates[peer.uuid.int] = candidate
        for key in sorted(self.candidates, key=lambda _: os.urandom(4)):  # This shuffles them.
            self.candidates.move_to_end(key)
        self._recall_at = now

    def _use_grant(self, candidate: C, now: float) -> None:
        """Fill the slots that a provider holds, and return the rest."""
        if not candidate.granted:
            return
        while candidate.granted and self._backlog.has_call_for(candidate, now):
            if not self._caller.can_send(candidate.peer, self.service):
                break
            candidate.granted -= 1
            self._backlog.send_next(candidate, now)
        self._release(candidate)

    def _distribute(self, now: float) -> None:
        """For each call that no slot is expected for, send it to the least loaded provider, or ask that for a slot."""
        backlog = self._backlog
        if not len(backlog):
            return
        usable = [
            candidate
            for candidate in self.candidates.values()
            if now >= candidate.paused_until and backlog.has_call_for(candidate, now)
        ]
        usable.sort(key=lambda candidate: len(candidate.running))
        expected = sum(candidate.asked for candidate in usable if now < candidate.expected_until)
        uncovered = len(backlog) - expected
        shares: dict[C, int] = {}
        # A sorted list is a heap already. The index keeps the rotation among equally loaded providers.
        by_load = [(len(candidate.running), index) for index, candidate in enumerate(usable)]
        while by_load and uncovered > 0:
            load, index = by_load[0]
            candidate = usable[index]
            if backlog.has_call_for(candidate, now) and self._has_room(candidate, now):
                backlog.send_next(candidate, now)
            elif self._may_ask(candidate, now, shares.get(candidate, 0)):
                shares[candidate] = shares.get(candidate, 0) + 1
            else:
                heapq.heappop(by_load)
                continue
            uncovered -= 1
            heapq.heapreplace(by_load, (load + 1, index))
        if shares and len(backlog):
            self._ask_for(shares, usable, now)

    def _ask_for(self, shares: dict[C, int], usable: list[C], now: float) -> None:
        """Ask providers for their shares, and further ones for a slot if some have had none or have not answered."""
        # These have no slot, or are late with their answer.
        unserved = sum(1 for one in usable if one.asked and now >= one.expected_until)
        for candidate in usable:
            is_wanted = len(shares) < _WIDENING * unserved and candidate not in shares
            if is_wanted and self._may_ask(candidate, now, 0):
                shares[candidate] = 1
        for candidate, slots in shares.items():
            self._ask(candidate, slots, now)

    def _next_check(self, now: float) -> float:
        candidates = self.candidates.values()
        if not len(self._backlog):
            may_recall = any(one.running and not one.takes_reservations for one in candidates)
            return now + REVIEW_INTERVAL if may_recall else inf
        times = [time for one in candidates for time in (one.expected_until, one.paused_until) if time > now]
        return min([now + REVIEW_INTERVAL, *times])

    # -- reservations

    def _may_ask(self, candidate: C, now: float, share: int) -> bool:
        """Whether a provider may be asked for one more slot than `share`."""
        if candidate.asked or not self._backlog.has_call_for(candidate, now):
            return False
        if not candidate.has_reported:
            return True
        if not (self._can_reserve and candidate.takes_reservations) or share >= candidate.capacity:
            return False
        if candidate.prefetch_until > -inf and not candidate.spare_capacity:
            return False  # The answer to one of its calls will say whether it wants more.
        return self._caller.can_send(candidate.peer, self.service)

    def _ask(self, candidate: C, slots: int, now: float) -> None:
        """Reserve slots, or connect to a provider and keep its share until its offers arrive."""
        uuid = candidate.peer.uuid
        candidate.asked = slots
        if not candidate.has_reported:
            candidate.expected_until = now + timeouts.FIRST_SLOT.at(self._round_trip(candidate))
            self._sender.connect(uuid)
            return
        candidate.expected_until = now + timeouts.SLOT.at(self._round_trip(candidate))
        candidate.asked_at = now
        candidate.reservation = self._caller.open_reservation(self)
        self.candidates.move_to_end(uuid.int)
        waited = min(max(0.0, now - self._backlog.waiting_since()), MAX_TIMEOUT)
        candidate.stated_timeout = self._backlog.longest_timeout
        timeout = min(candidate.stated_timeout, MAX_TIMEOUT)
        self._sender.send(uuid, Reserve(candidate.reservation, self.service, slots, waited, timeout))

    def _release(self, candidate: C) -> None:
        """End the reservation at a provider, and return the slots that it holds."""
        release = Release(candidate.reservation, self.service, candidate.granted)
        self._stop_asking(candidate)
        candidate.granted = 0
        if release.number or release.slots:
            self._sender.send(candidate.peer.uuid, release)

    def _stop_asking(self, candidate: C) -> None:
        self._caller.close_reservation(candidate.reservation)
        candidate.reservation = 0
        candidate.asked = 0
        candidate.expected_until = -inf
        candidate.is_full = False

    # -- what providers say

    def handle_grant(self, peer: Peer, grant: Grant) -> bool:
        """Handle the answer to a reservation; return False if it is not from the provider that was asked."""
        candidate = self.candidates.get(peer.uuid.int)
        if candidate is None or candidate.reservation != grant.number:
            return False
        candidate.fastest_reply = min(candidate.fastest_reply, self._loop.time() - candidate.asked_at)
        if grant.slots:
            self._stop_asking(candidate)
            candidate.granted = grant.slots
        else:
            candidate.expected_until = -inf
            candidate.is_full = True
        self.wake()
        return True

    def handle_offers(self, peer: Peer) -> None:
        """Ask a provider again, because it may have lost this node or restarted its service."""
        candidate = self.candidates.get(peer.uuid.int)
        if candidate is not None:
            self._release(candidate)
            candidate.prefetch_until = -inf

    def handle_waiting(self) -> None:
        """Recall a call that waits at its provider, if there is another one by now."""
        if self._has_choice:
            self._recall_at = -inf
            self.wake()

    def note_outcome(self, call: OpenCall, outcome: Answer | Exception | None) -> None:
        """Learn from the end of a call whether its provider wants more."""
        candidate = call.candidate
        assert candidate is not None
        if type(outcome) is Answer:
            candidate.capacity = outcome.capacity or candidate.offered or 1
            if call.is_movable:
                candidate.prefetch_until = self._prefetch_until(candidate) if outcome.capacity else -inf
        elif isinstance(outcome, NotStarted):
            candidate.prefetch_until = -inf
            if call.is_recalled and not candidate.takes_reservations:
                # A new call would only wait there too.
                candidate.paused_until = self._loop.time() + PATIENCE
                call.patience *= 2
            elif not isinstance(outcome, Returned) and (self._has_choice or not self._backlog.may_overfill):
                candidate.paused_until = self._loop.time() + _REFUSAL_PAUSE

    def _prefetch_until(self, candidate: Candidate) -> float:
        return self._loop.time() + timeouts.SLOT.at(self._round_trip(candidate))

    def _round_trip(self, candidate: Candidate) -> float:
        return min(candidate.fastest_reply, self._sender.fastest_round_trip(candidate.peer.uuid))

    # -- calls that wait at a provider

    def _recall_waiting(self, now: float) -> None:
        """Ask for the calls back that their providers would let wait. One that has started stays where it is."""
        for candidate in list(self.candidates.values()):
            calls = [
                call
                for call in candidate.running
                if not (call.is_movable or call.has_started or call.is_recalled)
            ]
            if calls and not candidate.takes_reservations:
                calls = self._worth_moving(calls, candidate, now)
            for call in reversed(calls):  # A provider starts the oldest first, so the newest are the surest.
                self._caller.recall(call)

    def _worth_moving(self, calls: list[OpenCall], provider: C, now: float) -> list[OpenCall]:
        """Return the calls that have long been at a provider without reservations, while another had room."""
        room_at = self.room_elsewhere_at(provider, now)
        # The earliest releases take a recall for a cancellation, and report the start only of a tracked call.
        knows_recalls = self._sender.accepts_bundles(provider.peer.uuid)
        return [
            call
            for call in calls
            if (knows_recalls or call.is_tracked) and call.sent_at + call.patience <= room_at
        ]

    def room_elsewhere_at(self, candidate: C, now: float) -> float:
        """Return when another provider last had room. One that is full now had some when it got its last call."""
        others = [
            other
            for other in self.candidates.values()
            if other is not candidate and not other.is_evasive and now >= other.paused_until
        ]
        if any(other.spare_capacity and not other.is_full for other in others):
            return now
        return max((other.assigned_at for other in others), default=-inf)
