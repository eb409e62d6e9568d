"""Decides what `covey remove` would do, refuses what cannot work, and describes the rest."""

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import click

from covey.mesh.headers import HEADER_MQTT
from covey.mesh.members.interface import AbsentMember
from covey.mesh.roster.host import short
from covey.security.member_files import SECRET_FILE, is_folder_name, stores
from covey.security.member_record import MEMBER_FILE
from covey.security.roster.core import Entry
from covey.tools.advice import printable
from covey.tools.nodes import incomplete_text
from covey.tools.options import MeshOptions, mesh_argument
from covey.tools.output import write_table
from covey.tools.pairing.listing import SYSTEM_HINT

from .seeds import ONLY_SEED, Seeds
from .survey import HERE, NOT_RUNNING, Survey, describe_programs, in_order, is_program_of, replacement_steps
from .table import NAMES_ARE_OLD, rows_of


class Plan:
    """The removal of the machines with these names or IDs. Raises UsageError if one is unknown or ambiguous.

    Attributes:
        removed: the members to remove.
        former: the named entries that are no members any more.
    """

    def __init__(self, survey: Survey, names: Sequence[str], options: MeshOptions) -> None:
        self._survey = survey
        self._options = options
        self._roster = survey.listing.roster
        self._name_counts = Counter(entry.machine.name for entry in self._roster.entries)
        named = in_order({entry.id: entry for name in names for entry in self._find(name)}.values())
        self.removed = [entry for entry in named if entry.id in self._roster.members]
        self.former = [entry for entry in named if entry.id not in self._roster.members]
        gone = {entry.id for entry in self.removed}
        self.staying = [entry for entry in survey.members if entry.id not in gone]

    def names(self, entries: Iterable[Entry]) -> str:
        """Return the names of entries, each with its account and ID if it has a namesake."""
        return ", ".join(
            _full_name(entry) if self._name_counts[entry.machine.name] != 1 else printable(entry.machine.name)
            for entry in entries
        )

    def _find(self, name: str) -> list[Entry]:
        entries = self._roster.entries
        matches = [
            entry for entry in entries if name == entry.machine.name or name.lower() == short(entry.id)
        ]
        members = in_order(entry for entry in matches if entry.id in self._roster.members)
        survey = self._survey
        if not matches:
            write_table(rows_of(survey, survey.members), err=True)
            raise click.UsageError(
                f"no member has the name or ID {name!r}; {NAMES_ARE_OLD}. If its folder was copied from a member, "
                "remove that member and pair it again. For a machine that is not listed, see `covey invite --help`"
            )
        if len(members) > 1:
            write_table(rows_of(survey, members), err=True)
            stopped = " ".join(short(entry.id) for entry in members if survey.activity(entry) == NOT_RUNNING)
            example = f". To remove those that are not running: {self._command(stopped)}" if stopped else ""
            raise click.UsageError(
                f"several members have the name {name!r}; {NAMES_ARE_OLD}. Choose by ID, and name all entries of a "
                f"lost machine{example}"
            )
        return members or matches

    def _command(self, arguments: str) -> str:
        return f"covey remove {arguments}{mesh_argument(self._options.mesh)}"

    def busy(self, survey: Survey) -> list[str]:
        """Return the names of the programs that are too busy to hear of the removal, except the removed ones."""
        return [program.name for program in survey.absent if program.is_busy and self._may_stay(program)]

    def _may_stay(self, program: AbsentMember) -> bool:
        return not (program.is_lost or is_program_of(program, self.removed))

    def unasked(self) -> list[Entry]:
        """Return the members that have not answered, and may have paired a former member again.

        An entry passes only the removals that its inviter knew, so a member that has not heard of them is harmless.
        """
        roster = self._roster
        informed = (
            entry for entry in self.staying if roster.has_stored(entry) or entry.id in roster.switched
        )
        return [entry for entry in informed if not self._survey.hosts(entry)]

    # -- refusals

    def check(self, *, cuts_off_unlisted: bool) -> None:
        """Raise UsageError if the removal would not exclude the machines, or would cut off more than the user knows."""
        survey = self._survey
        if any(entry.id == survey.listing.id for entry in self.removed):
            raise _refusal(
                "that is this machine's own entry; remove it from another machine. If the lost machine is a copy of "
                "this one, first pair this one again"
            )
        if copied := self._copied():
            raise _refusal(
                f"the key of {self.names(copied)} is also in use on the machine to be removed, which would so get the "
                "new secret. Remove that entry too, from another machine if necessary, and pair its own machine "
                f"again; or do without the list. {replacement_steps(self._options)}"
            )
        if self._removes_only_seed():
            raise _refusal(f"{ONLY_SEED}, or do without the list. {replacement_steps(self._options)}")
        if survey.unlisted and not cuts_off_unlisted:
            raise _refusal(
                f"these programs are not listed, and would be cut off: {describe_programs(survey.unlisted)}. "
                f"Pair the machines that are to stay, {SYSTEM_HINT}, or add --unlisted. That is right for the programs "
                "of a lost machine, and for a container that mounts only a member's secret, which follows that file"
            )

    def _hosts_of_removed(self) -> set[str]:
        return {host for entry in self.removed for host in self._survey.hosts(entry)}

    def _copied(self) -> list[Entry]:
        """Return the members that stay, but run both on a machine that is being removed and on another one."""
        lost = self._hosts_of_removed() - {HERE}
        places = ((entry, set(self._survey.hosts(entry))) for entry in self.staying)
        return [entry for entry, hosts in places if hosts & lost and hosts - lost]

    def _removes_only_seed(self) -> bool:
        survey = self._survey
        return Seeds.of(survey.node).are_all_removed(
            names=(entry.machine.name for entry in self.removed),
            removed=(peer for entry in self.removed for peer in survey.programs[entry.id]),
            staying=(peer for entry in self.staying for peer in survey.programs[entry.id]),
        )

    # -- consequences

    def preview(self, folders: Iterable[str]) -> Iterator[str]:
        """Yield what the user must know before the removal, given this machine's `unlisted_folders`."""
        survey = self._survey
        yield f"to be removed: {', '.join(map(_full_name, self.removed))}"
        yield f"staying: {self.names(self.staying)}"
        yield "a machine that is in neither line is cut off, and may admit the removed one until it is paired again"
        gone = {entry.id for entry in self.removed}
        if invited := [entry for entry in self.staying if entry.inviter in gone]:
            yield f"invited by a machine that is being removed, and staying: {self.names(invited)}"
        if neighbours := self._neighbours():
            yield (
                f"staying, although at the address or under the name of a removed entry: {self.names(neighbours)}; "
                "to exclude a whole machine, remove all its entries"
            )
        for entry in self.staying:
            if len(hosts := survey.hosts(entry)) > 1:
                yield f"{self.names([entry])} runs at {' and '.join(hosts)}; every copy of its folder stays a member"
        if survey.unlisted:
            yield f"not listed, and cut off: {describe_programs(survey.unlisted)}"
        for folder in folders:
            yield f"the membership in {folder} is not listed, and keeps its secret until you pair it again"
        if brokers := [peer for peer in survey.node.peers() if HEADER_MQTT in peer.headers]:
            yield f"brokers whose MQTT and HTTP clients are disconnected: {describe_programs(brokers)}"
        if incomplete := incomplete_text(survey.node, self._may_stay):
            yield incomplete
        password = f"covey mqtt password NAME{mesh_argument(self._options.mesh)}"
        yield f"calls that are running fail, and MQTT and HTTP clients need new passwords: {password}"
        yield "renew by hand: copies of the secret, and tokens of status pages that a removed machine knew"

    def _neighbours(self) -> list[Entry]:
        """Return the members that stay, but are probably other accounts of a machine that is being removed."""
        lost = self._hosts_of_removed()
        names = {entry.machine.name for entry in self.removed}
        return [
            entry
            for entry in self.staying
            if entry.machine.name in names or lost.intersection(self._survey.hosts(entry))
        ]


def unlisted_folders(mesh: str) -> Iterator[str]:
    """Yield the folders of this machine's memberships that have a secret, but no list."""
    if not is_folder_name(mesh):
        return
    for store in stores():
        folder = store.folder(mesh)
        has_secret = os.path.lexists(os.path.join(folder, SECRET_FILE))
        if has_secret and not os.path.lexists(os.path.join(folder, MEMBER_FILE)):
            yield folder


def _full_name(entry: Entry) -> str:
    return printable(f"{entry.machine.name} ({entry.machine.account}, {short(entry.id)})")


def _refusal(reason: str) -> click.UsageError:
    return click.UsageError(f"nothing was changed, because {reason}")
