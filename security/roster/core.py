"""The list of members, and the rules for merging it. Lists merge in any order, and without clocks.

An entry *passes* a removal if the removal keeps it, or if the entry names the removal and its inviter passes it. The
root passes none. A member is an entry that passes all removals.

Spec: `docs/internals/wire/members.md`.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cached_property
from hashlib import sha256
from typing import Annotated, ClassVar, Final, Self

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from covey.errors import KeyFileError, ProtocolError
from covey.util.values import Value

from ..curve.keys import CurveKeys
from ..member_record import MAX_ROSTER_SIZE
from ..secret import SECRET_SIZE, Secret
from ..trust.signing import ID_SIZE, Signer, is_signed

type Random = Callable[[int], bytes]
"""Returns the given number of random bytes."""
Id = Annotated[bytes, Meta(min_length=ID_SIZE, max_length=ID_SIZE)]
_Key = Annotated[bytes, Meta(min_length=32, max_length=32)]
_MAX_NAME: Final = 64
_Name = Annotated[str, Meta(max_length=_MAX_NAME)]
_MAX_TIME: Final = 1 << 35
"""The Unix time of a pairing is limited, so that every platform can show its date."""
ROOT: Final = bytes(ID_SIZE)
"""The inviter of a machine that has founded a list."""
_PURPOSE: Final = "member 1"
_MAX_SIZE_FOR_INVITING: Final = MAX_ROSTER_SIZE // 2
"""Invitations stop at this size of the list, which leaves room for removals and for merging."""


class Applicant(Value, array_like=True):
    """What a new machine says about itself."""

    key: _Key
    """Its X25519 public key."""
    signing_key: _Key
    name: _Name
    account: _Name

    @classmethod
    def of(cls, keys: CurveKeys, name: str, account: str) -> Self:
        """Describe the owner of a key pair. Names are shortened to fit."""
        return cls(keys.public_bytes, Signer.of_member(keys).public_bytes, _fitted(name), _fitted(account))


class Entry(Value, array_like=True, dict=True):
    """An inviter's statement that it has paired a machine."""

    machine: Applicant
    paired: Annotated[int, Meta(ge=0, le=_MAX_TIME)]
    """The Unix time by the inviter's clock, which is only displayed."""
    inviter: Id
    knew: tuple[Id, ...]
    """The removals that the inviter had."""
    signature: Annotated[bytes, Meta(max_length=64)] = b""

    def body(self) -> bytes:
        """Return the signed bytes."""
        return encode((self.machine, self.paired, self.inviter, self.knew))

    @cached_property
    def id(self) -> bytes:
        """A hash of the content, so that nobody can present other keys under a member's ID."""
        return _hash(self.body())


class Removal(Value, array_like=True, dict=True):
    """Excludes every entry that exists so far, except those in `stays`."""

    nonce: Id
    stays: tuple[Id, ...]

    @cached_property
    def id(self) -> bytes:
        """A hash of the content, so that a removed machine cannot pass on a version that keeps it."""
        return _hash(encode(self))


class Roster(Value, array_like=True, dict=True):
    """What members share. Its secret was never given to an entry that its removals exclude. Tuples are sorted."""

    _hidden_fields: ClassVar = frozenset({"origin", "secret"})

    origin: _Key
    """Derived from the secret with which the list was founded, so all present and former members have it."""
    entries: tuple[Entry, ...] = ()
    removals: tuple[Removal, ...] = ()
    secret: Annotated[str, Meta(max_length=1024)] = ""
    """The text of the secret's file; empty in the list of a removed machine."""
    tie: Annotated[bytes, Meta(max_length=ID_SIZE)] = b""
    """Decides between two secrets for the same removals: the greater one wins. It is empty before any removal."""
    retired: tuple[Id, ...] = ()
    """The fingerprints of former secrets."""
    switched: tuple[Id, ...] = ()
    """The members of which a program has applied all removals."""
    stored: tuple[Id, ...] = ()
    """The members that have all removals in their own file."""

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Return a list without checking its signatures. Raises ProtocolError if it is malformed or too large."""
        roster = decode(data, cls, "a list of members")
        try:
            if roster.secret:
                Secret.read(roster.secret, "its secret")
        except KeyFileError as error:
            raise ProtocolError(f"a list of members is damaged: {error}") from None
        return roster

    @cached_property
    def by_id(self) -> dict[bytes, Entry]:
        """All entries, including the removed ones."""
        return {entry.id: entry for entry in self.entries}

    @cached_property
    def removal_ids(self) -> frozenset[bytes]:
        """The IDs of all removals."""
        return frozenset(removal.id for removal in self.removals)

    @cached_property
    def members(self) -> dict[bytes, Entry]:
        """The entries that pass all removals, by ID."""
        count = len(self.removal_ids)
        return {id_: entry for id_, entry in self.by_id.items() if len(self._passed[id_]) == count}

    @cached_property
    def _passed(self) -> dict[bytes, set[bytes]]:
        """The removals that each entry passes."""
        passed: dict[bytes, set[bytes]] = {id_: set() for id_ in (ROOT, *self.by_id)}
        for removal in self.removals:
            for id_ in self.by_id.keys() & removal.stays:
                passed[id_].add(removal.id)
        for entry in _descendants([ROOT], self.entries):
            passed[entry.id] |= passed[entry.inviter].intersection(entry.knew)
        return passed

    @property
    def digest(self) -> bytes:
        """Differs between lists that must be compared. Confirmations do not count, or each would wake all nodes."""
        return _hash(encode((sorted(self.by_id), sorted(self.removal_ids), self.tie)))

    def agrees_with(self, other: Roster) -> bool:
        """Whether two lists differ at most in their confirmations."""
        return self.digest == other.digest

    def is_ahead_of(self, other: Roster) -> bool:
        """Whether another list lacks a removal, and has no entry or removal that this one lacks."""
        return other.removal_ids < self.removal_ids and other.by_id.keys() <= self.by_id.keys()

    def has_stored(self, entry: Entry) -> bool:
        """Whether a member is known to have all removals in its own file, as it has if it was paired after them."""
        return entry.id in self.stored or self.removal_ids.issubset(entry.knew)

    def chain(self, id_: bytes) -> tuple[Entry, ...]:
        """Return an entry, its inviter's, and so on up to the root."""
        chain = []
        while (entry := self.by_id.get(id_)) is not None:
            chain.append(entry)
            id_ = entry.inviter
        return tuple(chain)

    def adding(self, entries: Iterable[Entry]) -> Self:
        """Return the list with further entries. Raises ProtocolError if one is forged, or its inviter is unknown."""
        new = {entry.id: entry for entry in entries if entry.id not in self.by_id}
        if not new:
            return self
        known = dict(self.by_id)
        root_key = root_signer(self.origin).public_bytes
        for entry in _descendants([ROOT, *known], new.values()):
            key = root_key if entry.inviter == ROOT else known[entry.inviter].machine.signing_key
            if not is_signed(key, entry.signature, _PURPOSE, entry.body()):
                raise ProtocolError("an entry in a list of members has a wrong signature")
            known[entry.id] = entry
        if not known.keys() >= new.keys():
            raise ProtocolError("an entry in a list of members has an unknown inviter")
        return replace(self, entries=tuple(known[id_] for id_ in sorted(known)))

    def view_for(self, chain: tuple[Entry, ...]) -> Roster:
        """Return what the owner of a chain may know: everything, or else only the removals that exclude it."""
        roster = self.adding(chain)
        id_ = chain[0].id
        if id_ in roster.members:
            return self
        passed = roster._passed[id_]
        return Roster(self.origin, removals=tuple(one for one in self.removals if one.id not in passed))

    def merged(self, other: Roster, random: Random) -> Roster:
        """Unite two lists. If neither secret was made with all the removals in mind, the result has a new one.

        Raises:
            ProtocolError: the other list has a forged entry or another origin, or the result is too large.
        """
        if other.origin != self.origin:
            raise ProtocolError("a list of members belongs to another mesh")
        removals = {removal.id: removal for removal in (*self.removals, *other.removals)}
        complete = [one for one in (self, other) if one.removal_ids == removals.keys()]
        best = max((one for one in complete if one.secret), key=lambda one: one.tie, default=None)
        united = Roster(
            self.origin,
            self.adding(other.entries).entries,
            tuple(removals[id_] for id_ in sorted(removals)),
            secret=Secret(random(SECRET_SIZE)).text() if best is None else best.secret,
            tie=random(ID_SIZE) if best is None else best.tie,
            retired=union(self.retired, other.retired),
            switched=union(*(one.switched for one in complete)),
            stored=union(*(one.stored for one in complete)),
        )
        if len(encode(united)) > MAX_ROSTER_SIZE:
            raise ProtocolError(f"the list of members would have more than {MAX_ROSTER_SIZE} bytes")
        return united


class Listing(Value):
    """One membership: its keys, the ID of its entry, and its copy of the list."""

    keys: CurveKeys
    id: bytes
    roster: Roster

    @classmethod
    def founded(cls, secret: Secret, keys: CurveKeys, name: str, account: str, now: int) -> Self:
        """Begin a list. Lists that are founded with the same secret have the same origin, and merge."""
        origin = origin_of(secret)
        entry = _signed_entry(root_signer(origin), Applicant.of(keys, name, account), now, ROOT, ())
        return cls(keys, entry.id, Roster(origin, (entry,), secret=secret.text()))

    @classmethod
    def joined(cls, keys: CurveKeys, roster: Roster) -> Self:
        """Adopt an inviter's list. Raises ProtocolError unless the owner of `keys` is one of its members."""
        checked = replace(roster, entries=()).adding(roster.entries)
        for entry in checked.members.values():
            if entry.machine.key == keys.public_bytes and checked.secret:
                return cls(keys, entry.id, checked)
        raise ProtocolError("the inviting machine has sent a list of members that lacks this one")

    @property
    def is_member(self) -> bool:
        """Whether no known removal excludes this membership."""
        return self.id in self.roster.members

    def inviting(self, machine: Applicant, now: int) -> Self:
        """Add a machine. Raises ProtocolError if the list is full."""
        if len(encode(self.roster)) > _MAX_SIZE_FOR_INVITING:
            raise ProtocolError(
                "the list of members is full; begin a new one with: covey invite --new --replace"
            )
        entry = _signed_entry(Signer.of_member(self.keys), machine, now, self.id, self.roster.removal_ids)
        return replace(self, roster=self.roster.adding([entry]))

    def keeping(self, stays: Collection[bytes], random: Random) -> Self:
        """Remove all entries but those in `stays`, and create a secret."""
        removal = Removal(random(ID_SIZE), union(stays))
        return self.restoring(Roster(self.roster.origin, removals=(removal,)), random)

    def hearing(self, chain: tuple[Entry, ...], theirs: Roster, random: Random) -> Self:
        """Merge the list of the proven owner of a chain, if both are members. Raises like `Roster.merged`."""
        sender = chain[0].id
        roster = self.roster.adding(chain)
        if not self.is_member or sender not in roster.members:
            return self
        merged = roster.merged(theirs, random)
        if sender not in merged.members:
            # The sender has passed on its own removal, so the secret that came with it is no secret from it.
            merged = roster.merged(replace(theirs, secret="", switched=(), stored=()), random)
        return self._with(merged)

    def restoring(self, copy: Roster, random: Random) -> Self:
        """Merge another copy of this membership's own list. Raises like `Roster.merged`."""
        return self._with(self.roster.merged(copy, random))

    def confirming(self, *, is_stored: bool) -> Self:
        """Record that this membership has applied all removals, and perhaps that its own file has them."""
        roster = self.roster
        if not roster.removals or not self.is_member:
            return self
        stored = union(roster.stored, [self.id]) if is_stored else roster.stored
        roster = replace(roster, switched=union(roster.switched, [self.id]), stored=stored)
        return replace(self, roster=roster)

    def _with(self, roster: Roster) -> Self:
        if self.id not in roster.members:
            roster = replace(roster, secret="", tie=b"")
        return replace(self, roster=roster)


def origin_of(secret: Secret) -> bytes:
    """Return the origin of a list that is founded with a secret."""
    return secret.derive("roster origin", "")


def root_signer(origin: bytes) -> Signer:
    """Return the key that signs the entries of founders."""
    return Signer(Secret(origin).derive("roster root", ""))


def union(*groups: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the IDs of all groups, sorted and without duplicates."""
    return tuple(sorted({id_ for group in groups for id_ in group}))


def encode(value: object) -> bytes:
    """Return a list, or a part of one, as it is sent and stored."""
    return msgspec.msgpack.encode(value)


def decode[T](data: bytes, kind: type[T], what: str) -> T:
    """Reverse `encode`. Raises ProtocolError, which names the data as `what`, if it is malformed or too large."""
    if len(data) > MAX_ROSTER_SIZE:
        raise ProtocolError(f"{what} has more than {MAX_ROSTER_SIZE} bytes")
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise ProtocolError(f"{what} is damaged: {error}") from None


def _signed_entry(
    signer: Signer, machine: Applicant, now: int, inviter: bytes, knew: Iterable[bytes]
) -> Entry:
    entry = Entry(machine, min(max(now, 0), _MAX_TIME), inviter, union(knew))
    return replace(entry, signature=signer.sign(_PURPOSE, entry.body()))


def _descendants(inviters: Iterable[bytes], entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield the entries that descend from these inviters, each after its own inviter."""
    invited: dict[bytes, list[Entry]] = {}
    for entry in entries:
        invited.setdefault(entry.inviter, []).append(entry)
    pending = list(inviters)
    while pending:
        for entry in invited.pop(pending.pop(), ()):
            yield entry
            pending.append(entry.id)


def _fitted(name: str) -> str:
    return name.encode(errors="replace").decode()[:_MAX_NAME]


def _hash(data: bytes) -> bytes:
    return sha256(data).digest()[:ID_SIZE]
