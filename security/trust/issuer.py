"""The authority itself: it certifies members, revokes them and rotates its key.

Each change is first appended to the journal (`journal.py`), and then applied to the other files (`issuer_folder.py`).
The next command completes a change that was interrupted in between.
"""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator
from typing import Self

from msgspec.structs import replace

from covey.errors import KeyFileError, OptionError
from covey.system.files import locked
from covey.system.shell import shell_command

from ..passphrase import DEFAULT_COST, Cost, PassphraseSource
from ..secret import SECRET_SIZE
from ..tracebacks import scrub_traceback
from .announcement_secrets import EpochSecret, make_key_block
from .certificate import CERTIFICATE_TITLE as CERTIFICATE_TITLE
from .certificate import (
    MAX_LISTS,
    Certificate,
    RevocationList,
    Rotation,
    certificate_id,
    key_id,
    newest_by_key,
    superseded_ids,
)
from .certificate import REVOCATIONS_TITLE as REVOCATIONS_TITLE
from .fingerprint import Fingerprint
from .issuer_folder import SIGNING_KEY_FILE as SIGNING_KEY_FILE
from .issuer_folder import IssuerFolder, read_keys, read_rotation
from .journal import Journal, JournalEntry
from .membership import MEMBERSHIP_TITLE as MEMBERSHIP_TITLE
from .membership import REQUEST_TITLE as REQUEST_TITLE
from .membership import Membership, new_keys_command
from .merging import OtherCopy
from .signing import SEED_SIZE, Signer, text8

# The titles and `SIGNING_KEY_FILE` are re-exported for programs that import them from here.

_MIN_PASSPHRASE_LENGTH = 8
"""Minimum length in characters. Anyone who has the file can make unlimited guesses at 0.2 s each."""
_MIN_DISTINCT_CHARACTERS = 4
_MIN_DIGITS = 4
"""Minimum length of a fingerprint prefix that selects a member."""


class Issuer:
    """An authority with its signing key. `create` makes one, `load` opens one.

    Several processes may use the same folder: changes are atomic and serialized. All methods raise KeyFileError if the
    folder cannot be read or written.
    """

    def __init__(
        self, folder: str, mesh: str, signer: Signer, secret: bytes, rotation: Rotation | None = None
    ) -> None:
        self.folder = folder
        self.mesh = mesh
        self._signer = signer
        self._secret = secret
        self._epoch: EpochSecret | None = None
        self.rotation = rotation
        """The chain of key rotations to send to members, or None."""
        self.has_withdrawn = False
        """Whether a certificate was revoked because a more restrictive one replaced it."""
        self.notices: list[str] = []
        """Messages for the authority's owner."""
        self.on_all_expired: Callable[[list[Certificate], int], None] | None = None
        """Called with the members and the time before a list is signed at a time when all members have expired.

        Members take a list's time as the present, so a clock that is far ahead would stop the mesh. To prevent the
        change, raise an exception.
        """
        self._journal: Journal | None = None
        """The journal, while the folder is locked."""

    def __repr__(self) -> str:
        return f"Issuer({self.folder!r}, mesh={self.mesh!r})"

    @property
    def public_key(self) -> bytes:
        """Its Ed25519 public key, 32 bytes."""
        return self._signer.public_bytes

    @property
    def fingerprint(self) -> Fingerprint:
        """The fingerprint of the public key, for members to compare."""
        return Fingerprint.of(self.public_key)

    # -- keys

    @classmethod
    @scrub_traceback
    def create(
        cls, folder: str | os.PathLike[str], mesh: str, passphrase: bytes | None, cost: Cost = DEFAULT_COST
    ) -> Self:
        """Create an authority in a new or empty folder.

        Raises OptionError if the mesh name is invalid, or the passphrase is easy to guess.
        """
        name = os.fspath(folder)
        check_name(mesh)
        if passphrase is not None and _is_easy_to_guess(passphrase):
            raise OptionError(
                "passphrase",
                f"is too easy to guess for an authority; use {_MIN_PASSPHRASE_LENGTH} characters or more, "
                f"of which at least {_MIN_DISTINCT_CHARACTERS} differ",
            )
        issuer = cls(name, mesh, Signer(os.urandom(SEED_SIZE)), os.urandom(SECRET_SIZE))
        issuer._files.create()
        with locked(name):
            issuer._write_keys(passphrase, cost, overwrite=False)
            issuer._files.write_list(RevocationList(mesh, 0, 0).signed(issuer._signer))
        return issuer

    @classmethod
    @scrub_traceback
    def load(cls, folder: str | os.PathLike[str], passphrase: PassphraseSource | None) -> Self:
        """Open the authority in a folder. Raises WrongPassphrase if the passphrase is wrong."""
        name = os.fspath(folder)
        mesh, signer, secret = read_keys(name, passphrase)
        return cls(name, mesh, signer, secret, read_rotation(name, signer.public_bytes))

    @property
    def _files(self) -> IssuerFolder:
        return IssuerFolder(self.folder, self.mesh, self.public_key, self.rotation)

    def _write_keys(self, passphrase: bytes | None, cost: Cost, *, overwrite: bool) -> None:
        self._files.write_keys(self._signer.seed + self._secret, passphrase, cost, overwrite=overwrite)

    @scrub_traceback
    def rotate(self, passphrase: bytes | None, now: int, cost: Cost = DEFAULT_COST) -> RevocationList:
        """Sign with a new key from now on; return the list that notifies members. Valid certificates stay valid.

        The passphrase is for the new key; `now` is in Unix seconds. Raises OptionError if there were too many keys.
        """
        with self.transaction():
            current = self.revocations()
            new = Signer(os.urandom(SEED_SIZE))
            self._check_time(now)
            # A member may still use an earlier certificate, because it has not accepted its renewal yet.
            issued = self._certificates()
            withdrawn = current.revoked | superseded_ids(issued)
            valid = [
                certificate
                for certificate in issued
                if self.state_of(certificate, current, now) == "valid"
                and certificate_id(certificate) not in withdrawn
            ]
            rotation = Rotation.make(self.mesh, self.rotation, self._signer, new, valid)
            # The change takes effect once the secret key is written. If we are interrupted after that, the next command
            # completes it.
            self._files.write_rotation(rotation)
            self._signer = new
            self.rotation = rotation
            self._write_keys(passphrase, cost, overwrite=True)
            self._commit(JournalEntry("rotated", now, number=current.number + 1))
            return self.revocations()

    @property
    def first_key(self) -> bytes:
        """The authority's first public key, which identifies it even after rotations."""
        return self._files.public_keys[0]

    @property
    def rotation_data(self) -> bytes:
        """The encoded key rotations to send to members; empty if there were none."""
        return b"" if self.rotation is None else self.rotation.data

    # -- changes

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        """Lock the folder against other commands until the block ends, and complete interrupted changes."""
        if self._journal is not None:  # The lock is already held.
            yield
            return
        with locked(self.folder):
            try:
                self._recover()
                yield
            finally:
                self._journal = None

    def has_journal_entry(self, signature: bytes) -> bool:
        """Whether the journal has a line with this signature; an older or unrelated copy of the folder lacks it."""
        with self.transaction():
            assert self._journal is not None
            return signature in self._journal.signatures

    def last_journal_signature(self) -> bytes:
        """Return the signature on the journal's last line."""
        with self.transaction():
            assert self._journal is not None
            return self._journal.signatures[-1]

    def _recover(self) -> None:
        """Complete an interrupted command by replaying the journal entry that the other files lack."""
        files = self._files
        files.remove_leftovers()
        files.check_key()
        journal = Journal(self.folder, files.public_keys)
        self._journal = journal
        self.notices += [f"{journal.path}: {fault}, not by this authority" for fault in journal.faults]
        if not os.path.lexists(self.revocations_path) and (journal.entries or not self.members()):
            files.write_list(RevocationList(self.mesh, 0, 0).signed(self._signer))
        current = self.revocations()
        if not journal.entries:
            members = self.members()
            names = tuple(member.name for member in members)
            certificates = tuple(member.encode() for member in members)
            known = JournalEntry(
                "began", current.issued, names, certificates, current.revoked, current.number
            )
            journal.add(known, self._signer)
            return
        if not current.is_issued_by(self.public_key):
            files.write_public_key()
            self._commit(JournalEntry("rotated", current.issued, number=current.number + 1))
            return
        last = journal.entries[-1]
        missing = [member for member in last.members() if files.is_newer(member)]
        revoked = current.revoked.union(*(earlier.revoked for earlier in journal.entries))
        number = max(earlier.number for earlier in journal.entries)
        if not missing and revoked == current.revoked and number <= current.number:
            return
        if revoked != current.revoked or number > current.number:
            # Members may already have another list with that number.
            number = max(number, current.number) + 1
        entry = replace(last, revoked=revoked, number=number)
        self._apply(entry, self._next_list(entry, revoked) if number > current.number else None)
        if last.certificates and last.revoked:
            self.has_withdrawn = True
        self.notices.append(f"completed an interrupted command: {', '.join(last.names)} {last.action}")

    def _commit(self, entry: JournalEntry) -> None:
        """Append an entry to the journal, apply it, and check the result."""
        assert self._journal is not None, "the folder must be locked"
        current = self.revocations()
        new_list = None
        if entry.number > current.number:  # This may fail, so do this before anything is written.
            new_list = self._next_list(entry, current.revoked | entry.revoked)
        if entry.time < current.issued:
            self.notices.append(
                "the last revocation list has a time in the future: check the clock of this machine"
            )
        self._journal.add(entry, self._signer)
        self._apply(entry, new_list)
        if not entry.revoked <= self.revocations().revoked:
            raise KeyFileError(
                self.revocations_path, "was changed by another program at the same time; try again"
            )

    def _check_time(self, now: int, merged: Iterable[Certificate] = ()) -> None:
        """Call `on_all_expired` if every member that is not revoked has expired at the time `now`."""
        if self.on_all_expired is None:
            return
        revocations = self.revocations()
        members = [
            member
            for member in newest_by_key((*self.members(), *merged)).values()
            if not self.is_guest(member) and not revocations.revokes_key(member.curve_key)
        ]
        if members and all(member.not_after < now for member in members):
            self.on_all_expired(members, now)

    def _apply(self, entry: JournalEntry, new_list: RevocationList | None) -> None:
        files = self._files
        for member in filter(files.is_newer, entry.members()):
            files.write_member(member)
        if new_list is not None:
            files.write_list(new_list)

    def _next_list(self, entry: JournalEntry, revoked: frozenset[bytes]) -> RevocationList:
        """Return the signed list for an entry, with a new secret for the remaining members."""
        files = self._files
        new_list = RevocationList(self.mesh, entry.number, entry.time, revoked)
        members = newest_by_key((*self.members(), *entry.members()))
        remaining = []
        for member in members.values():
            if self.is_guest(member):  # A guest sends no announcements.
                continue
            is_valid = member.not_after >= entry.time and not new_list.revokes_key(member.curve_key)
            if is_valid and files.trusts(member):
                remaining.append(member.curve_key)
        key_block = make_key_block(self._secret_of(entry.number), remaining)
        return replace(new_list, key_block=key_block).signed(self._signer)

    # -- members

    def issue(self, certificate: Certificate, now: int = 0) -> bytes:
        """Certify a member (see `certify`), and return its membership."""
        with self.transaction():
            signed = self.certify(certificate, now)
            revocations = self.revocations()
            secret = self._secret_of(revocations.number)
            return Membership.grant(self._signer, signed, revocations, secret)

    def certify(self, certificate: Certificate, now: int = 0) -> Certificate:
        """Sign and store a certificate; without a membership, its owner is a guest.

        The journal records the time `now` (Unix seconds), by default the start of the certificate's validity. Raises
        OptionError if the certificate is for another mesh, has invalid fields, or its key is revoked or has a
        certificate with another name or signing key.
        """
        if certificate.mesh != self.mesh:
            raise OptionError("mesh", f"this is the authority of {self.mesh!r}")
        with self.transaction():
            revocations = self.revocations()
            if revocations.revokes_key(certificate.curve_key):
                raise OptionError("key", f"is revoked; {self._new_keys_remedy(certificate)}")
            previous = self._files.current_certificate(certificate)
            if previous is not None:
                signers = {previous.signing_key, certificate.signing_key}
                if len(signers) > 1 and not signers <= set(self._files.public_keys):
                    # A request proves only its signing key, so it must not replace another member's certificate.
                    raise OptionError(
                        "key", f"belongs to {previous.name}; {self._new_keys_remedy(certificate)}"
                    )
                if previous.name != certificate.name:
                    # A cloned disk has its original's key, and a new name would withdraw the original's certificate.
                    raise OptionError(
                        "key",
                        f"belongs to {previous.name}; if this is that machine, give "
                        f"{shell_command('--name', previous.name)}. For a clone or a new name, "
                        f"{self._new_keys_remedy(certificate)}",
                    )
                if certificate.not_before <= previous.not_before:
                    # The newer certificate must start later, regardless of our clock.
                    begins = previous.not_before + 1
                    if certificate.not_after < begins:
                        # It would never be valid, and would still withdraw the one in use.
                        raise OptionError(
                            "valid",
                            f"the certificate would end before the previous one of {previous.name} began; correct "
                            "this machine's clock. If it is right, the member needs new keys",
                        )
                    certificate = replace(certificate, not_before=begins)
            signed = certificate.signed(self._signer)
            earlier = [] if previous is None else self._certificates()
            same_key = [other for other in earlier if other.curve_key == signed.curve_key]
            withdrawn = superseded_ids([*same_key, signed]) - revocations.revoked
            number = revocations.number
            if withdrawn:
                self.has_withdrawn = True
                number += 1
            time = now or certificate.not_before
            self._commit(
                JournalEntry("approved", time, (signed.name,), (signed.encode(),), withdrawn, number)
            )
            return signed

    def _new_keys_remedy(self, certificate: Certificate) -> str:
        command = "covey keys new FILE" if self.is_guest(certificate) else new_keys_command(self.mesh)
        return f"make new keys on the machine that is to be {certificate.name}: {command}"

    def members(self) -> list[Certificate]:
        """Return the newest certificate of each member ever approved, sorted by name."""
        return self._files.members()

    def _certificates(self) -> list[Certificate]:
        """Return every certificate that was issued, including those that have a newer one."""
        assert self._journal is not None, "the folder must be locked"
        found = (*self.members(), *self._journal.certificates())
        return list({certificate.signature: certificate for certificate in found}.values())

    def is_guest(self, certificate: Certificate) -> bool:
        """Whether a certificate is a guest's, which has a key of the authority as its signing key."""
        return certificate.signing_key in self._files.public_keys

    def state_of(self, certificate: Certificate, revocations: RevocationList, now: float) -> str:
        """Return `valid`, `expired`, `revoked`, or `replaced key` if members refuse it because an old key signed it."""
        if revocations.revokes_key(certificate.curve_key):
            return "revoked"
        if now > certificate.not_after:
            return "expired"
        return "valid" if self._files.trusts(certificate) else "replaced key"

    def members_with_same_name(self, certificate: Certificate) -> list[Certificate]:
        """Return other members with the same name: another machine, or the same machine with old keys."""
        revocations = self.revocations()
        others = []
        for member in self.find(certificate.name):
            is_namesake = member.name == certificate.name and member.curve_key != certificate.curve_key
            has_expired = member.not_after < certificate.not_before
            if is_namesake and not has_expired and not revocations.revokes_key(member.curve_key):
                others.append(member)
        return others

    def find(self, wanted: str) -> list[Certificate]:
        """Find members by full fingerprint, then by name, then by fingerprint prefix.

        The order matters because members propose their own names, and one could choose a prefix of another's
        fingerprint.
        """
        digits = wanted.replace(" ", "").lower()
        members = {
            Fingerprint.of(member.curve_key, member.signing_key).digest.hex(): member
            for member in self.members()
        }
        if digits in members:
            return [members[digits]]
        named = [member for member in members.values() if member.name == wanted]
        if named or len(digits) < _MIN_DIGITS:
            return named
        return [member for fingerprint, member in members.items() if fingerprint.startswith(digits)]

    # -- revocations

    def revocations(self) -> RevocationList:
        """Return the newest list."""
        return self._files.revocations()

    @property
    def revocations_path(self) -> str:
        """The path of the newest list."""
        return self._files.revocations_path

    def revoke(self, curve_keys: Iterable[bytes], issued: int) -> RevocationList:
        """Revoke public keys permanently; return the new list. Raises OptionError if the list is full."""
        with self.transaction():
            current = self.revocations()
            ids = frozenset(map(key_id, curve_keys)) - current.revoked
            if ids:
                self._check_time(issued)
                names = tuple(member.name for member in self.members() if key_id(member.curve_key) in ids)
                self._commit(JournalEntry("revoked", issued, names, (), ids, current.number + 1))
            return self.revocations()

    def merge(self, other: str | os.PathLike[str], now: int) -> RevocationList:
        """Add what is missing here from another copy of this authority's folder, a member's folder, or a list.

        The returned list replaces both. Anything signed by a retired key is skipped and reported in `notices`, since
        someone else may have that key. Raises OptionError if the merged list would be too long.
        """
        copy = OtherCopy(self._files, os.fspath(other))
        with self.transaction():
            current = self.revocations()
            self.notices += copy.notices(current)
            if (entry := copy.missing_entry(self._certificates(), current, now)) is not None:
                self._check_time(now, entry.members())
                self._commit(entry)
            return self.revocations()

    def history(self) -> tuple[list[JournalEntry], list[str]]:
        """Return the journal's entries, and descriptions of changes that were made without the authority's key."""
        journal = Journal(self.folder, self._files.public_keys)
        faults = [f"{journal.path}: {fault}" for fault in journal.faults]
        revoked = frozenset[bytes]().union(*(earlier.revoked for earlier in journal.entries))
        certificates = {certificate for entry in journal.entries for certificate in entry.certificates}
        unknown = [member.name for member in self.members() if member.encode() not in certificates]
        if unknown or not self.revocations().revoked <= revoked:
            names = f" ({', '.join(unknown)})" if unknown else ""
            faults.append(
                f"{journal.path}: lacks members or revocations that are in effect{names}: its last lines were removed, "
                "or an older covey was used meanwhile"
            )
        return journal.entries, faults

    def confirm(self, now: int) -> RevocationList:
        """Re-sign the revocation list to show that it is up to date. Raises OptionError after too many lists."""
        with self.transaction():
            self._check_time(now)
            self._commit(JournalEntry("confirmed", now, number=self.revocations().number + 1))
            return self.revocations()

    def _secret_of(self, number: int) -> bytes:
        """Return the announcement secret for list `number`. The last one is kept, because it takes 65,536 hashes."""
        if self._epoch is None or self._epoch.number != number:
            self._epoch = EpochSecret(MAX_LISTS, self._secret).at(number)
        return self._epoch.value


def _is_easy_to_guess(passphrase: bytes) -> bool:
    return len(passphrase) < _MIN_PASSPHRASE_LENGTH or len(set(passphrase)) < _MIN_DISTINCT_CHARACTERS


def check_name(mesh: str) -> None:
    """Check a name for an authority's mesh. Raises OptionError if it is invalid."""
    text8("mesh", mesh)
    if not mesh or '"' in mesh:
        raise OptionError("mesh", "must be a name without quotes")
