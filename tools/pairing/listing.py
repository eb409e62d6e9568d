"""The part of a pairing that gives the new machine an entry in the list of members. All functions block."""

import getpass
import os
import socket
import sys
import time
from collections.abc import Collection
from typing import Final

from covey.errors import CoveyError, KeyFileError
from covey.mesh.pairing import belongs_to_machine, invite_command, removal_advice
from covey.security.curve.keys import CurveKeys
from covey.security.member_files import SECRET_FILE, Store, stores
from covey.security.member_record import MemberRecord
from covey.security.own_secret import make_membership, own_store
from covey.security.roster import store as roster_files
from covey.security.roster.core import Applicant, Entry, Listing, Roster, decode, origin_of
from covey.security.secret import Secret
from covey.system.accounts import invoking_account, own_uid, user_name
from covey.system.files import locked
from covey.system.shell import shell_command

SYSTEM_HINT: Final = "with sudo and --system for a machine's membership"
"""Completes the advice to pair another machine, whose store is unknown here."""


class OutdatedInviter(CoveyError):
    """Joining would undo a removal that this machine has stored."""

    def __init__(self, mesh: str, store: Store) -> None:
        leave = shell_command("covey", "leave", mesh)
        if store.scope == "machine":
            leave = f"sudo {leave} --system"
        super().__init__(
            f"the inviting machine has missed a change of {mesh!r}, such as a removal, or was removed itself; nothing "
            f"was changed. Unless it was removed, run `{invite_command(mesh)}` here, and the command that it prints "
            f"there, {SYSTEM_HINT}. To give up the removals that {store.holder} knows, and admit those machines again, "
            f"first run: {leave}"
        )


# -- the inviting machine


def refuse_if_removed(secret: Secret, mesh: str) -> None:
    """Raise CoveyError if a secret belongs to a removed machine."""
    if secret.member is not None and not secret.member.is_member:
        raise CoveyError(removal_advice(mesh, secret.path))


def offered_list(secret: Secret, *, is_membership: bool) -> tuple[bytes, tuple[bytes, ...]]:
    """Return the origin and the removals of the list that a new machine would enter; empty if there can be none.

    Args:
        is_membership: whether covey has chosen the secret's file. A file that the user has named never begins a list.
    """
    if secret.member is not None:
        return secret.member.origin, tuple(sorted(roster_files.listing_in(secret.member).roster.removal_ids))
    can_found = is_membership and bool(secret.path) and os.access(os.path.dirname(secret.path), os.W_OK)
    return (origin_of(secret) if can_found else b""), ()


def enlist(secret: Secret, mesh: str, request: bytes) -> tuple[Roster, Entry]:
    """Add the machine that has sent a request, and return the list and its entry. The first invitation founds the list.

    Raises:
        CoveyError: the request is malformed, the list is full or cannot be founded, or this machine was removed.
    """
    machine = decode(request, Applicant, "the new machine's request")
    now = int(time.time())
    path = secret.path
    if secret.source.is_private:
        make_membership(mesh, secret)
        path = os.path.join(own_store().folder(mesh), SECRET_FILE)
    with locked(os.path.dirname(path)):
        stored = Secret.load(path)
        if stored.member is None and stored == secret:
            founder = Listing.founded(
                stored, CurveKeys.generate(), socket.gethostname(), account_of(path), now
            )
            roster_files.save_new(path, founder)

    def invite(listing: Listing) -> Listing:
        if not listing.is_member:
            raise CoveyError(removal_advice(mesh, path))
        return listing.inviting(machine, now)

    outcome = roster_files.update(path, invite)
    if outcome is None:
        raise CoveyError("the secret was replaced during the invitation; invite the machine again")
    roster = outcome.listing.roster
    return roster, next(entry for entry in roster.entries if entry.machine == machine)


def account_of(path: str) -> str:
    """Return whose membership a secret's file is, as the list shows it."""
    path = os.path.abspath(path)
    if belongs_to_machine(path):
        return "system"
    folder = os.path.dirname(os.path.dirname(path))
    behind_sudo = any(store.scope == "sudo" and store.path == folder for store in stores())
    if behind_sudo and (user := invoking_account()) is not None:
        return user.name
    return getpass.getuser() if sys.platform == "win32" else user_name(own_uid())


# -- the new machine


def stored_record(mesh: str, store: Store) -> MemberRecord | None:
    """Return the record of a store's membership; None if it has none, or it cannot be read."""
    try:
        return Secret.load(os.path.join(store.folder(mesh), SECRET_FILE)).member
    except KeyFileError:
        return None


def refuse_outdated_inviter(mesh: str, secret: Secret, origin: bytes, removals: Collection[bytes]) -> None:
    """Raise OutdatedInviter if a membership of this machine is ahead of an offer."""
    # An account's membership hides the machine's, so every store counts.
    for store in stores():
        record = stored_record(mesh, store)
        if record is None or not record.is_member:
            continue
        is_retired = record.retires(secret.fingerprint) and not set(secret.fingerprints) & set(record.current)
        # An inviter that has only a copy of the current secret founds a list of its own, which has no removals.
        replaces_list = bool(origin) and (origin == record.origin or record.knows(secret.fingerprint))
        known = roster_files.listing_in(record).roster.removal_ids
        if is_retired or (replaces_list and not known.issubset(removals)):
            raise OutdatedInviter(mesh, store)
