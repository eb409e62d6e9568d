"""The machines that a sender knows of, and their results. This does no I/O, and reads no clock."""

from collections.abc import Collection, Iterable
from typing import Final, Literal
from uuid import UUID

from covey.util.values import Value

from .wire import Change, Outcome, Verdict

MAX_COUNT: Final = 10_000
_MIN_SILENCE: Final = 2.0
"""Seconds that a working machine may be silent, however short the wait. It reports several times in each."""
_MIN_UNREACHED: Final = 5.0
"""The same for a machine that gets no data, which takes longer to tell."""
_UNREACHED: Final = "it answers, but gets no data; check the MTU of its network with `covey doctor`"


class SendResult(Value):
    """What a transfer has done on one machine.

    Attributes:
        machine: its name; empty for one that `count` expects, but that was not found.
        outcome: `updated`, `unchanged` or `failed`. A dry run has `outdated` in place of `updated`. A machine whose
            agent is in maintenance has `maintenance`, unless `to` or `count` needs it.
        error: why it has failed, or is in maintenance.
        received: the bytes that it has got over the network.
        seconds: how long it has taken, after hashing.
        kept: the files that stay there although the source lacks them.
        deleted: the files that `delete` has removed.
        changes: in a dry run, what would change.
        address: its IP address, which tells machines of the same name apart.
        narrower: the folders that keep denying access which the source grants; `force` grants it.
    """

    machine: str
    outcome: Outcome | Literal["maintenance"]
    error: str = ""
    received: int = 0
    seconds: float = 0.0
    kept: int = 0
    deleted: int = 0
    changes: tuple[Change, ...] = ()
    address: str = ""
    narrower: tuple[str, ...] = ()


class Machine:
    """One process of a receiver.

    Attributes:
        aliases: the names by which a sender can choose it.
        inbox_id, own_addresses: empty until it has answered.
        stands_in: whether it is an agent that was found without the inbox, which another program there may open.
        is_gone: whether it has left the mesh, or no longer has the inbox.
        found_at, heard_at: when it was found, and when it has last reported, in `Destinations.seconds`.
        idle: the seconds for which it has been silent, or its disk has made no progress.
        trouble: the error that it gets if that lasts too long.
        unreached: the seconds for which it has kept reporting, but has got nothing.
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
        self.unreached = 0.0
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
            verdict.narrower,
        )

    @property
    def has_succeeded(self) -> bool:
        """Whether it has a result that is no failure."""
        return self.result is not None and self.result.outcome != "failed"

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


class Destinations:
    """Counts each machine once, and says when there is nothing left to wait for.

    Args:
        names, count: the machines that must be there.
        wait: seconds after which a machine that is missing or idle fails.
        skipped: the processes that do not count.
        is_follow_up: whether an earlier transfer has already reported the machines that are missing or lack the inbox.

    Attributes:
        machines: those that count, in the order in which they were found.
        seconds: the time since the transfer began, without that in which the sender itself was stopped.
    """

    def __init__(
        self,
        names: Collection[str],
        count: int,
        wait: float,
        *,
        skipped: Iterable[UUID] = (),
        is_follow_up: bool = False,
    ) -> None:
        self.machines: dict[UUID, Machine] = {}
        self.seconds = 0.0
        self._names = names
        self._count = count
        self.wait = wait
        self.is_follow_up = is_follow_up
        self._seen = set(skipped)
        self._taken: set[Machine] = set()
        self._in_maintenance: dict[tuple[str, str], tuple[Machine, str]] = {}
        """The agents in maintenance with their reasons, by name and address, because a restart changes the UUID."""

    def is_new(self, uuid: UUID, aliases: Iterable[str]) -> bool:
        """Whether a process is one of those wanted, and has not been added yet."""
        return uuid not in self._seen and self._is_chosen(aliases)

    def _is_chosen(self, aliases: Iterable[str]) -> bool:
        return not self._names or any(alias in self._names for alias in aliases)

    def add(self, uuid: UUID, machine: Machine) -> None:
        """Count a process."""
        self._seen.add(uuid)
        self.machines[uuid] = machine
        machine.found_at = self.seconds

    def add_unheard(self, uuid: UUID, machine: Machine) -> None:
        """Count a process that only other members have seen, until `add` replaces it."""
        if self.is_new(uuid, machine.aliases):
            self.machines[uuid] = machine

    def set_maintenance(self, uuid: UUID, agent: Machine, reason: str) -> None:
        """Note why an agent without the inbox is in maintenance; empty if it is not. It then no longer counts."""
        key = agent.name, agent.address
        if not reason or not self._is_chosen(agent.aliases):
            self._in_maintenance.pop(key, None)
            return
        self._in_maintenance[key] = agent, reason
        if uuid in self.machines and self.machines[uuid].result is None:
            del self.machines[uuid]
            self._seen.discard(uuid)

    def merge_restarts(self, changed: UUID) -> None:
        """If a process is the same receiver as another, keep the later one, unless the earlier one has succeeded."""
        if changed not in self.machines:
            return
        found = list(self.machines)
        position = found.index(changed)
        pairs = [(one, changed) for one in found[:position]] + [
            (changed, one) for one in found[position + 1 :]
        ]
        for earlier, later in pairs:
            are_counted = earlier in self.machines and later in self.machines
            if are_counted and self.machines[earlier].is_restarted_as(self.machines[later]):
                del self.machines[later if self.machines[earlier].has_succeeded else earlier]

    def advance(self, seconds: float) -> None:
        """Let time pass, and fail the machines that have been idle for too long."""
        self.seconds += seconds
        for machine in self.machines.values():
            machine.idle += seconds
            # A machine that is silent, or has not been called, fails for that reason.
            is_reporting = machine.heard_at > 0 and self.seconds - machine.heard_at < _MIN_SILENCE
            machine.unreached += seconds if is_reporting else 0.0
            if machine.idle > max(self.wait, _MIN_SILENCE):
                machine.finish(Verdict("failed", machine.trouble), self.seconds)
            elif machine.unreached > max(self.wait, _MIN_UNREACHED):
                machine.finish(Verdict("failed", _UNREACHED), self.seconds)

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
        if self.is_follow_up:
            return []
        present = {alias for machine in self.machines.values() for alias in machine.aliases}
        names = sorted(set(self._names) - present)
        return names + [""] * (self._count - len(self.machines) - len(names))

    def names(self) -> list[str]:
        """Return the name in each result that there would be if the transfer ended now."""
        found = [machine.name for machine in self.machines.values()]
        return found + [result.machine for result in self.absent()]

    def take_new_results(self) -> list[SendResult]:
        """Return the results that machines have got since the last call, by name."""
        finished = {one for one in self.machines.values() if one.result is not None} - self._taken
        self._taken |= finished
        return _results_of(finished)

    def absent(self) -> list[SendResult]:
        """Return a result for each machine that is in maintenance, and then a failure for each other missing one."""
        missing = self.missing()
        is_short = "" in missing
        present = {(alias, one.address) for one in self.machines.values() for alias in one.aliases}
        results = []
        for key in sorted(self._in_maintenance.keys() - present):
            agent, reason = self._in_maintenance[key]
            needs = [name for name in missing if name and name in agent.aliases] or [""]
            if is_short or any(needs):
                error = f"it is in maintenance: {reason}"
                results.append(SendResult(agent.name, "failed", error, address=agent.address))
            else:
                results.append(SendResult(agent.name, "maintenance", reason, address=agent.address))
            for name in set(needs).intersection(missing):
                missing.remove(name)
        return results + [SendResult(name, "failed", "it was not found") for name in missing]

    def results(self) -> list[SendResult]:
        """Return the results by name, and then those of `absent`."""
        return _results_of(self.machines.values()) + self.absent()


def _results_of(machines: Iterable[Machine]) -> list[SendResult]:
    results = [machine.result for machine in machines if machine.result is not None]
    return sorted(results, key=lambda result: (result.machine, result.address))
