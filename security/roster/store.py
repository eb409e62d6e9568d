"""Changes a membership's list on disk. All functions block.

The file `member` is written before `secret`, and overrides a retired secret there, so a crash in between loses nothing.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache

from msgspec.structs import replace

from covey.errors import KeyFileError, ProtocolError
from covey.system.accounts import own_uid
from covey.system.entries import make_folders
from covey.system.files import locked
from covey.system.own_folders import state_path
from covey.util.values import Value

from ..curve.keys import CurveKeys
from ..member_files import SECRET_FILE, is_folder_name, system_store
from ..member_record import MemberRecord, copy_path, discard_copy, member_path, read_records
from ..secret import Secret, read_secret_file
from ..sodium import public_key_of
from .core import Listing, Roster, encode, union

type Change = Callable[[Listing], Listing]
_SOURCE = "the list of members"


class Outcome(Value):
    """A membership after an update."""

    listing: Listing
    record: MemberRecord
    error: KeyFileError | None = None
    """Why the membership's own files lack a removal; None if they have all."""
    has_copy: bool = False
    """Whether this user's state folder has the result."""


def unchanged(listing: Listing) -> Listing:
    """Change nothing. An update then only brings the copies of a list into line."""
    return listing


@lru_cache(2)  # `covey remove` compares the same list with every member.
def listing_in(record: MemberRecord) -> Listing:
    """Decode the list in a record. Raises ProtocolError if it is malformed."""
    keys = CurveKeys(public_key_of(record.private_key), record.private_key)
    roster = Roster.decode(record.roster)
    if record.is_member:
        # A rotation updates the record's own fields, but not the encoded list.
        roster = replace(roster, secret=record.secret, retired=record.retired)
    return Listing(keys, record.id, roster)


def update(
    path: str, change: Change = unchanged, known: MemberRecord | None = None, *, must_store: bool = False
) -> Outcome | None:
    """Change the list that belongs to a secret's file, and store it as far as possible; None if there is no list.

    Args:
        change: called under the folder's lock, because another program may have stored a removal meanwhile.
        known: what this process has seen before, so that older or missing files undo no removal.
        must_store: whether to change nothing unless the membership's own record can be written.

    Raises:
        KeyFileError: the files cannot be read, and nothing is known; or `must_store` cannot be met.
        ProtocolError: `change` has refused a list.
    """
    with _locked_for_update(os.path.dirname(path)):
        try:
            secret = Secret.load(path)
            records = read_records(path) if secret.member is not None else []
        except KeyFileError as error:
            if known is None or must_store:
                raise
            listing = change(listing_in(known)).confirming(is_stored=False)
            record = record_of(listing, [known])
            return Outcome(listing_in(record), record, error)
        newest = secret.member
        if newest is None:
            if known is None or not known.removals or not known.knows(secret.fingerprint):
                return None
            newest = known
        else:
            newest = newest.with_secret(secret.text(), secret.fingerprints)
        copies = [*records, known] if known is not None and _continues(newest, known) else records
        listing = listing_in(newest)
        for encoded in {copy.roster for copy in copies} - {newest.roster}:
            listing = listing.restoring(Roster.decode(encoded), os.urandom)
        listing = change(listing)
        former = [newest, *copies]
        if must_store:
            records = [record_of(listing.confirming(is_stored=True), former), *records[1:]]
            records[0].write(member_path(path))
        return _store(path, listing, former, records)


def _continues(stored: MemberRecord, known: MemberRecord) -> bool:
    """Whether a file has the membership that is known, or an earlier one from a backup, rather than a new pairing."""
    return stored.id == known.id or stored.id in Roster.decode(known.roster).by_id


def update_with_machine(path: str, mesh: str, outcome: Outcome) -> Outcome:
    """As root, compare a list with that of the machine's membership, which its services cannot write."""
    if own_uid() != 0 or not is_folder_name(mesh):
        return outcome
    other_path = os.path.abspath(os.path.join(system_store().folder(mesh), SECRET_FILE))
    if other_path == path or not os.path.lexists(member_path(other_path)):
        return outcome
    with suppress(KeyFileError, ProtocolError):
        other = update(other_path, _hearing_from(outcome.listing))
        if other is not None:
            return update(path, _hearing_from(other.listing), outcome.record) or outcome
    return outcome


def save_new(path: str, listing: Listing, former: MemberRecord | None = None) -> None:
    """Store a membership that was just founded or paired. The caller holds the folder's lock. Raises KeyFileError.

    Args:
        former: the membership that it replaces. If that is a member of the same list, what it knows is kept.
    """
    kept = []
    if former is not None and former.is_member and former.origin == listing.roster.origin:
        listing = listing.restoring(listing_in(former).roster, os.urandom)
        kept.append(former)
    record = record_of(listing.confirming(is_stored=True), kept)
    _write_own(path, record, None)
    if record.removals:
        with suppress(KeyFileError):
            record.write(copy_path(record.id))
    if former is not None:
        discard_copy(former.id)


def record_of(listing: Listing, former: list[MemberRecord]) -> MemberRecord:
    """Return the record for a list. The secrets of `former` records are retired, unless they are still current."""
    roster = listing.roster
    # All programs of a removed machine share one secret, so that they can still meet each other. It is derived from the
    # membership's key, because services with a read-only folder have no file in common.
    stand_in = next((one.secret for one in former if one.id == listing.id and not one.is_member), "")
    secret = Secret.read(roster.secret or stand_in or _secret_after_removal(listing), _SOURCE)
    known = union(roster.retired, *(one.retired + one.current for one in former))
    retired = tuple(fingerprint for fingerprint in known if fingerprint not in secret.fingerprints)
    return MemberRecord(
        private_key=listing.keys.secret_bytes,
        id=listing.id,
        is_member=listing.is_member,
        origin=roster.origin,
        digest=roster.digest,
        removals=len(roster.removals),
        tie=roster.tie,
        secret=secret.text(),
        current=secret.fingerprints,
        retired=retired,
        roster=encode(replace(roster, retired=retired)),
    )


def _secret_after_removal(listing: Listing) -> str:
    return Secret(Secret(listing.keys.secret_bytes).derive("removed machine", "")).text()


def _store(path: str, listing: Listing, former: list[MemberRecord], on_disk: list[MemberRecord]) -> Outcome:
    """Write a list to the membership's files and, if they refuse it or it has a removal, to the state folder."""
    own = on_disk[0] if on_disk else None
    record = record_of(listing.confirming(is_stored=True), former)
    error = None
    try:
        _write_own(path, record, own)
    except KeyFileError as failure:
        error = failure
        record = record_of(listing.confirming(is_stored=False), [record, *former])
    # A copy that only guards against a restore need not follow each confirmation.
    has_copy = any(copy == record or (error is None and copy.digest == record.digest) for copy in on_disk[1:])
    if not has_copy and (error is not None or record.removals):
        with suppress(KeyFileError):
            record.write(copy_path(record.id))
            has_copy = True
    # A read-only membership lacks no removal once root has updated it.
    if not record.removals or (own is not None and _has_removals(path, own, record)):
        error = None
    return Outcome(listing_in(record), record, error, has_copy)


def _write_own(path: str, record: MemberRecord, stored: MemberRecord | None) -> None:
    if record != stored:
        record.write(member_path(path))
    with suppress(KeyFileError):
        if read_secret_file(path).text() == record.secret:
            return
    Secret.read(record.secret, _SOURCE).save(path, overwrite=True)


def _has_removals(path: str, stored: MemberRecord, record: MemberRecord) -> bool:
    """Whether the membership's own files have all the removals of a record."""
    try:
        return stored.removals == record.removals and read_secret_file(path).fingerprint in stored.current
    except KeyFileError:
        return False


def _hearing_from(other: Listing) -> Change:
    """Return the change that a comparison with another membership would make."""

    def hear(listing: Listing) -> Listing:
        if not other.is_member:
            return listing
        view = other.roster.view_for(listing.roster.chain(listing.id))
        return listing.hearing(other.roster.chain(other.id), view, os.urandom)

    return hear


@contextmanager
def _locked_for_update(folder: str) -> Iterator[None]:
    """Lock the folder that will be written: the membership's or, if that is read-only, the one with the copies."""
    with ExitStack() as stack:
        # If no lock can be created, as on a full disk, then the writes that follow fail too, and report the cause.
        with suppress(KeyFileError, OSError):
            if not os.access(folder, os.W_OK):
                folder = state_path("members")
                make_folders(folder)
            stack.enter_context(locked(folder))
        yield
