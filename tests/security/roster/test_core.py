"""Who is a member, and who gets which secret."""

import os
from contextlib import suppress
from functools import reduce
from itertools import permutations
from random import Random

import pytest
from msgspec.structs import replace

from covey.errors import ProtocolError
from covey.security.member_record import MAX_ROSTER_SIZE
from covey.security.roster import core
from covey.security.roster.core import Roster, encode
from covey.security.secret import Secret
from tests.security.roster.helpers import found, invite, mesh_of, remove, tell, view


class World:
    """Machines that pair, remove, meet, and are restored and copied, with every secret that each key has seen."""

    def __init__(self, seed):
        self.choices = Random(seed)
        self.random = self.choices.randbytes
        self.machines = [found(random=self.random)]
        self.backups = []
        self.seen = {}
        self.inviters = {}
        self.removed = []
        """For each removal, its ID and the keys that the remover has chosen to remove."""

    def step(self):
        at = self.choices.randrange(len(self.machines))
        actions = [self.invite, self.remove, self.restore, self.copy, self.found, self.meet]
        self.backups.append((at, self.machines[at]))
        self.choices.choices(actions, [4, 2, 1, 1, 0.5, 8])[0](at)
        for machine in self.machines:
            self.seen.setdefault(machine.id, set()).add(machine.roster.secret)

    def invite(self, at):
        # A removed machine may run a modified program, so it invites too, and claims to know all that it has heard.
        inviter = self.machines[at]
        keys_at = len(self.machines)
        with suppress(ProtocolError):
            self.machines[at], new = invite(inviter, f"m{keys_at}", self.random)
            self.machines.append(new)

    def remove(self, at):
        remover = self.machines[at]
        others = sorted(remover.roster.members.keys() - {remover.id})
        if remover.is_member and others:
            target = self.choices.choice(others)
            self.machines[at] = remover.keeping(remover.roster.members.keys() - {target}, self.random)
            (removal,) = self.machines[at].roster.removal_ids - remover.roster.removal_ids
            self.removed.append((removal, target))

    def restore(self, _):
        at, backup = self.choices.choice(self.backups)
        self.machines[at] = backup

    def copy(self, at):
        self.machines.append(self.machines[at])

    def found(self, _):
        self.machines.append(found(random=self.random))

    def meet(self, at, other=None):
        other = self.choices.randrange(len(self.machines)) if other is None else other
        for source, target in ((at, other), (other, at), (at, other)):
            sender, receiver = self.machines[source], self.machines[target]
            if sender.is_member:
                self.seen.setdefault(receiver.id, set()).add(view(sender, receiver).secret)
                self.machines[target] = tell(sender, receiver, self.random)

    def check_secrets(self):
        for machine in filter(lambda one: one.is_member, self.machines):
            roster = machine.roster
            witnesses = [one for one in self.machines if roster.secret in self.seen.get(one.id, ())]
            for witness in witnesses:
                assert witness.id in roster.adding(witness.roster.chain(witness.id)).members
            for removal, target in self.removed:
                assert removal not in roster.removal_ids or roster.secret not in self.seen[target]


@pytest.mark.promise("removal")
@pytest.mark.parametrize("seed", range(20))
def test_no_excluded_key_gets_a_later_secret_and_merging_in_any_order_agrees(seed):
    world = World(seed)
    for _ in range(25):
        world.step()
        world.check_secrets()

    def merged(rosters):
        roster = reduce(lambda one, other: one.merged(other, world.random), rosters)
        return roster.entries, roster.removals, roster.members

    chosen = [one.roster for one in world.choices.choices(world.machines, k=3)]
    results = [merged(order) for order in permutations(chosen)]
    assert results == [results[0]] * len(results)

    before = None
    while before != world.machines:
        before = list(world.machines)
        for pair in permutations(range(len(world.machines)), 2):
            if world.machines[pair[0]].roster != world.machines[pair[1]].roster:
                world.meet(*pair)
    world.check_secrets()
    for one, other in permutations([machine for machine in world.machines if machine.is_member], 2):
        accept_each_other = view(one, other).secret and view(other, one).secret
        assert not accept_each_other or one.roster == other.roster


@pytest.mark.promise("removal")
def test_removals_on_both_sides_of_a_partition_lead_to_a_third_secret():
    office, workshop, laptop, tablet = mesh_of("office", "workshop", "laptop", "tablet")
    office, workshop = remove(office, tablet), remove(workshop, laptop)
    known = {office.roster.secret, workshop.roster.secret}
    office = tell(workshop, office)
    assert office.roster.members.keys() == {office.id, workshop.id}
    assert office.roster.secret not in known
    assert tell(office, workshop).roster == office.roster


@pytest.mark.promise("removal")
def test_only_the_entries_that_the_remover_knew_stay_and_those_that_were_paired_later():
    office, cellar, laptop = mesh_of("office", "cellar", "laptop")
    cellar, unknown = invite(cellar, "unknown")
    office = remove(office, laptop)
    cellar, later = invite(tell(office, cellar), "later")
    assert not tell(office, unknown).is_member
    assert tell(later, office).roster.members.keys() == {office.id, cellar.id, later.id}


@pytest.mark.promise("removed")
def test_a_removed_machine_learns_only_its_removal():
    office, laptop = mesh_of("office", "laptop")
    office, _ = invite(remove(office, laptop), "later")
    assert view(office, laptop) == Roster(office.roster.origin, removals=office.roster.removals)
    assert not tell(office, laptop).is_member


@pytest.mark.promise("removed")
def test_a_removed_machine_cannot_choose_the_secret_of_a_member_that_has_not_heard():
    office, cellar, laptop = mesh_of("office", "cellar", "laptop")
    office = remove(office, laptop)
    chosen = Secret.generate().text()
    forged = replace(view(office, laptop), secret=chosen, tie=b"\xff" * 16, stored=(cellar.id,))
    cellar = cellar.hearing(laptop.roster.chain(laptop.id), forged, os.urandom)
    assert laptop.id not in cellar.roster.members
    assert cellar.roster.stored == ()
    assert chosen not in (cellar.roster.secret, tell(cellar, office).roster.secret)


@pytest.mark.promise("removed")
def test_a_removed_machine_can_neither_invite_nor_remove():
    office, cellar, laptop = mesh_of("office", "cellar", "laptop")
    office = remove(office, laptop)
    informed = tell(office, laptop)
    keys = found().keys
    entry = informed.inviting(core.Applicant.of(keys, "friend", ""), 0).roster
    (friend,) = entry.by_id.keys() - informed.roster.by_id.keys()
    assert office.roster.view_for(entry.chain(friend)).secret == ""
    assert tell(remove(laptop, cellar), office) == office


@pytest.mark.promise("lists")
@pytest.mark.parametrize(
    ("change", "cause"),
    [({"signature": bytes(64)}, "wrong signature"), ({"inviter": b"x" * 16}, "unknown inviter")],
)
def test_a_forged_entry_is_refused(change, cause):
    office = found()
    _, laptop = invite(office, "laptop")
    with pytest.raises(ProtocolError, match=cause):
        office.roster.adding([replace(laptop.roster.by_id[laptop.id], **change)])


@pytest.mark.promise("lists")
def test_a_damaged_list_is_refused_with_the_cause():
    office, laptop = mesh_of("office", "laptop")
    data = encode(remove(office, laptop).roster)
    for size in range(0, len(data), 7):
        with pytest.raises(ProtocolError, match="a list of members is damaged"):
            Roster.decode(data[:size])
    with pytest.raises(ProtocolError, match="more than"):
        Roster.decode(bytes(MAX_ROSTER_SIZE + 1))
    with pytest.raises(ProtocolError, match="not a secret"):
        Roster.decode(encode(replace(office.roster, secret="x")))


def test_a_full_list_takes_no_entry_but_still_a_removal(monkeypatch):
    office, laptop = mesh_of("office", "laptop")
    monkeypatch.setattr(core, "_MAX_SIZE_FOR_INVITING", 100)
    with pytest.raises(ProtocolError, match="is full"):
        invite(office, "tablet")
    assert remove(office, laptop).roster.members.keys() == {office.id}
