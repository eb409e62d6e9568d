"""Works out what an authority's folder lacks compared with another copy of it, for `Issuer.merge`."""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from covey.errors import KeyFileError

from .authority import GUEST_SUFFIX
from .certificate import CERTIFICATE_TITLE, Certificate, RevocationList, key_id, newest_by_key, superseded_ids
from .issuer_folder import IssuerFolder
from .journal import Journal, JournalEntry
from .membership import MEMBERSHIP_FILE, MEMBERSHIP_TITLE, Membership
from .signing import read_document


class OtherCopy:
    """The certificates and revocation lists in a copy of an authority's folder, a member's folder, or a list file.

    Anything signed by a retired key is skipped, because that key may be compromised.

    Raises:
        KeyFileError: `path` is none of these, or the authority did not sign its documents.
    """

    def __init__(self, ours: IssuerFolder, path: str) -> None:
        self._ours = ours
        members, lists = _read_documents(ours, path)
        self._members = [member for member in members if ours.trusts(member)]
        self._retired_members = [
            member for member in newest_by_key(members).values() if not ours.trusts(member)
        ]
        self._lists = [found for found in lists if found.is_issued_by(ours.public_key)]
        self._retired_lists = [found for found in lists if found not in self._lists]

    def missing_entry(
        self, issued: Sequence[Certificate], current: RevocationList, now: int
    ) -> JournalEntry | None:
        """Return the journal entry that adds what our folder lacks, or None.

        `issued` are all certificates in our folder and its journal, and `current` is our revocation list.
        """
        theirs = max(self._lists, key=lambda revocations: revocations.number, default=current)
        known = {certificate.signature for certificate in issued}
        # Older certificates are recorded too, because a member may still use one.
        added = [
            member for member in self._members if member.signature not in known or self._ours.is_newer(member)
        ]
        revoked = (_revoked_in(self._lists) | superseded_ids([*issued, *added])) - current.revoked
        # A list supersedes only those with smaller numbers. Members that have such a rival would never take ours, so
        # a new list must outnumber both, even if it revokes nothing more.
        has_rival_list = theirs.number >= current.number and theirs != current
        if not (added or revoked or has_rival_list):
            return None
        newly_revoked = [member for member in self._members if key_id(member.curve_key) in revoked]
        names = sorted(member.name for member in newest_by_key((*added, *newly_revoked)).values())
        certificates = tuple(member.encode() for member in added)
        list_number = max(theirs.number, current.number) + 1
        return JournalEntry("merged", now, tuple(names), certificates, revoked, list_number)

    def notices(self, current: RevocationList) -> list[str]:
        """Describe what the skipped documents would have changed."""
        approved = [member.name for member in self._retired_members if self._ours.is_newer(member)]
        ids = _revoked_in(self._retired_lists) - current.revoked
        revoked = [member.name for member in self._ours.members() if key_id(member.curve_key) in ids]
        if len(revoked) < len(ids):
            revoked.append(f"{len(ids) - len(revoked)} unknown")
        skipped = (
            ("approval", approved, "covey join approve"),
            ("revocation", revoked, "covey authority revoke"),
        )
        notices = []
        for action, names, command in skipped:
            if not names:
                continue
            notices.append(
                f"left out the {action} of {', '.join(names)}: it was signed with a key that this authority has "
                f"replaced, which someone else may have; if it was you, repeat it: {command}"
            )
        return notices


def _revoked_in(lists: Iterable[RevocationList]) -> frozenset[bytes]:
    return frozenset[bytes]().union(*(revocations.revoked for revocations in lists))


def _read_documents(ours: IssuerFolder, path: str) -> tuple[list[Certificate], list[RevocationList]]:
    if not os.path.isdir(path):
        return [], [ours.read_list(path)]
    copy = IssuerFolder(path, ours.mesh, ours.public_key, ours.rotation)
    lists: list[RevocationList] = []
    members: list[Certificate] = []
    if os.path.lexists(copy.revocations_path):
        lists.append(copy.revocations())
    membership = os.path.join(path, MEMBERSHIP_FILE)
    if os.path.lexists(membership):
        found = read_document(membership, MEMBERSHIP_TITLE, Membership.decode)
        if found.authority in ours.public_keys:
            lists.append(found.revocations)
            members += [found.certificate, *_read_guests(path)]
    if not lists:
        raise KeyFileError(path, "neither a copy of this authority nor the folder of one of its members")
    if os.path.isdir(copy.members_path):
        members += [*copy.members(), *Journal(path, ours.public_keys).certificates()]
    unique = {member.signature: member for member in members if ours.is_ours(member)}
    return list(unique.values()), lists


def _read_guests(folder: str) -> list[Certificate]:
    """Return the guests' certificates in a member's folder. Like a node, skip those that cannot be read."""
    guests = []
    for path in sorted(Path(folder).glob(f"*{GUEST_SUFFIX}")):
        with suppress(KeyFileError):
            guests.append(read_document(str(path), CERTIFICATE_TITLE, Certificate.decode))
    return guests
