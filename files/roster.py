"""The machines that a sender knows of, and their results. This does no I/O, and reads no clock."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final
from uuid import UUID

from covey.util.values import Value

from .wire import Change, Outcome, Verdict

_MIN_SILENCE: Final = 2.0
"""Seconds that a working machine may be silent, however short the wait. It reports several times in each."""


class SendResult(Value):
    """What a transfer has done on one machine.

    Attributes:
        machine: its name; empty for one that `count` expects, but that was not found.
        outcome: `updated`, `unchanged` or `failed`. A dry run has `outdated` in place of `updated`.
        error: why it has failed.
        received: the bytes that it has got over the network.
        seconds: how long it has taken, after hashing.
        kept: the files that stay there although the source lacks them.
        deleted: the files that `delete` has removed.
        changes: in a dry run, what would change.
        address: its IP address, which tells machines of the same name apart.
    """

    machine: str
    outcome: Outcome
    error: str = ""
    received: int = 0
    seconds: float = 0.0
    kept: int = 0
    deleted: int = 0
    changes: tuple[Change, ...] = ()
    address: str = ""


class Machine:
    """One process of a receiver.

    Attributes:
        aliases: the names by which a sender can choose it.
        inbox_id, own_addresses: empty until it has answered.
        stands_in: whether it is an agent that was found without the inbox, which another program there may open.
        is_gone: whether it has left the mesh, or no longer has the inbox.
        found_at, heard_at: when it was found, and when it has last reported, in `Roster.seconds`.
        idle: the seconds for which it has been silent, or its disk has made no progress.
        trouble: the error that it gets if that lasts too long.
        received_earlier: the bytes that it has got in calls that were interrupted.
    """

    def __init__(self, name: str, address: str, aliases: Collection[str] = ()) -> None:
        self.name = name
        self.address = address
        self.aliases = {name, *aliases}
        self.inbox_id = ""
        self.own_addresses: tuple[str, ...] = ()
        self.stands_in = False
        self.is_gone = False
        self.found_at = 0.0
        self.heard_at = 0.0
        self.idle = 0.0
        self.trouble = "it does not answer"
        self.received_earlier = 0
        self.result: SendResult | None = None

    def finish(self, verdict: Verdict, seconds: float) -> None:
        """Set the result, unless there is one."""
        self.result = self.result or SendResult(
            self.name,
            verdict.outcome,
            verdict.error,
            self.received_earlier + verdict.received,
            round(seconds, 1),
            verdict.kept,
            verdict.deleted,
            verdict.changes,
            self.address,
        )

    def is_restarted_as(self, later: Machine) -> bool:
        """Whether a process that was found later is the same receiver.

        No single sign proves that: names are not unique, machines may share or clone an inbox, and a restart may change
        the address or the name. Three of four do.
        """
        if not self.address:  # Only other members have seen this one.
            return self.name in later.aliases
        if self.stands_in and self.is_gone and not self.inbox_id:
            return self.address == later.address
        has_same_inbox = bool(self.inbox_id) and self.inbox_id == later.inbox_id
        has_ended_before = self.is_gone and self.heard_at <= later.found_at
        # All machines behind a NAT have its address.
        has_same_address = self.address == later.address and (
            has_ended_before or self.own_addresses == later.own_addresses
        )
        signs = has_same_inbox, self.name == later.name, has_same_address, has_ended_before
        return sum(signs) >= 3


class Roster:
    """Counts each machine once, and says when there is nothing left to wait for.

    Args:
        names, count: the machines that must be there.
        wait: seconds after which a machine that is missing or idle fails.

    Attributes:
        machines: those that count, in the order in which they were found.
        seconds: the time since the transfer began, without that in which the sender itself was stopped.
    """

    def __init__(self, names: Collection[str], count: int, wait: float) -> None:
        self.machines: dict[UUID, Machine] = {}
        self.seconds = 0.0
        self._names = names
        self._count = count
        self.wait = wait
        self._seen: set[UUID] = set()

    def is_new(self, uuid: UUID, aliases: Iterable[str]) -> bool:
        """Whether a process is one of those wanted, and has not been added yet."""
        return uuid not in self._seen and (not self._names or any(alias in self._names for alias in aliases))

    def add(self, uuid: UUID, machine: Machine) -> None:
        """Count a process."""
        self._seen.add(uuid)
        self.machines[uuid] = machine
        machine.found_at = self.seconds

    def add_unheard(self, uuid: UUID, machine: Machine) -> None:
        """Count a process that only other members have seen, until `add` replaces it."""
        if self.is_new(uuid, machine.aliases):
            self.machines[uuid] = machine

    def merge_restarts(self) -> None:
        """Of two processes that are the same receiver, keep the later one, unless the earlier one has succeeded."""
        found = list(self.machines.items())
        for position, (uuid, machine) in enumerate(found):
            for later_uuid, later in found[position + 1 :]:
                are_counted = uuid in self.machines and later_uuid in self.machines
                if are_counted and machine.is_restarted_as(later):
                    has_succeeded = machine.result is not None and machine.result.outcome != "failed"
                    del self.machines[later_uuid if has_succeeded else uuid]

    def advance(self, seconds: float) -> None:
        """Let time pass, and fail the machines that have been idle for too long."""
        self.seconds += seconds
        for machine in self.machines.values():
            machine.idle += seconds
            if machine.idle > max(self.wait, _MIN_SILENCE):
                machine.finish(Verdict("failed", machine.trouble), self.seconds)

    @property
    def has_waited(self) -> bool:
        """Whether the time for missing machines is over."""
        return self.seconds >= self.wait

    @property
    def is_finished(self) -> bool:
        """Whether every machine has a result, and no other is awaited any more."""
        has_results = all(machine.result is not None for machine in self.machines.values())
        return has_results and (self.has_waited or not self.missing())

    def missing(self) -> list[str]:
        """Return the name of each machine that is expected but was not found; empty ones for `count`."""
        present = {alias for machine in self.machines.values() for alias in machine.aliases}
        names = sorted(set(self._names) - present)
        return names + [""] * (self._count - len(self.machines) - len(names))

    def results(self) -> list[SendResult]:
        """Return the results by name, and then a failure for each missing machine."""
        results = [machine.result for machine in self.machines.values() if machine.result is not None]
        results.sort(key=lambda result: (result.machine, result.address))
        return results + [SendResult(name, "failed", "it was not found") for name in self.missing()]
