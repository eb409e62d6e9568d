"""The authority itself: its folder with the signing key, the members and the revocation list.

::

    FOLDER/authority             public key and mesh, which everyone may see
    FOLDER/authority_secret      signing seed and announcement secret; owner-only, best under a passphrase
    FOLDER/members/KEY-ID        the newest certificate of each member
    FOLDER/revocations           the newest list
    FOLDER/journal               what was approved and revoked
    FOLDER/rotation              its chain of keys, if it has ever rotated its key
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable, Iterator
from typing import Self

from msgspec.structs import replace

from covey.errors import KeyFileError, OptionError, ProtocolError
from covey.system.files import locked

from ..key_file import read_key_file, remove_leftovers, write_key_file
from ..passphrase import DEFAULT_COST, Cost, PassphraseSource, is_locked, lock, obtain_passphrase, unlock
from ..secret import SECRET_SIZE
from ..tracebacks import scrub_traceback
from ..zpl import parse_zpl
from .announcement_secrets import EpochSecret, make_key_block
from .certificate import (
    MAX_LISTS,
    ROTATION_TITLE,
    Certificate,
    RevocationList,
    Rotation,
    certificate_id,
    document_text,
    is_still_trusted,
    key_id,
)
from .fingerprint import Fingerprint
from .journal import Entry, Journal
from .membership import MEMBERSHIP_FILE, Membership
from .signing import MAX_ARMORED, SEED_SIZE, Signer, enarmor, find_armored, read_document, text8

CERTIFICATE_TITLE = "CERTIFICATE"
MEMBERSHIP_TITLE = "MEMBERSHIP"
REQUEST_TITLE = "JOIN REQUEST"
REVOCATIONS_TITLE = "REVOCATIONS"
SIGNING_KEY_FILE = "authority_secret"
"""A folder with this file is an authority's."""
_PUBLIC, _MEMBERS, _LIST, _ROTATION = "authority", "members", "revocations", "rotation"
_CONTEXT = b"covey authority"
_MIN_PASSPHRASE_LENGTH = 8
"""Minimum length in characters. Anyone who has the file can make unlimited guesses at 0.2 s each."""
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
        self.rotation = rotation
        """The chain of key rotations to send to members, or None."""
        self.has_withdrawn = False
        """Whether a certificate was revoked because its owner got one that permits less."""
        self.notices: list[str] = []
        """Messages for the authority's owner."""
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

    # -- the folder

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
        if passphrase is not None and (len(passphrase) < _MIN_PASSPHRASE_LENGTH or len(set(passphrase)) < 4):
            raise OptionError(
                "passphrase",
                f"is too easy to guess for an authority; use {_MIN_PASSPHRASE_LENGTH} characters or more",
            )
        issuer = cls(name, mesh, Signer(os.urandom(SEED_SIZE)), os.urandom(SECRET_SIZE))
        _make_folder(name)
        _make_folder(os.path.join(name, _MEMBERS))
        with locked(name):
            issuer._write_keys(passphrase, cost, overwrite=False)
            issuer._write_list(RevocationList(mesh, 0, 0).signed(issuer._signer))
        return issuer

    @classmethod
    @scrub_traceback
    def load(cls, folder: str | os.PathLike[str], passphrase: PassphraseSource | None) -> Self:
        """Open the authority in a folder. Raises WrongPassphrase if the passphrase is wrong."""
        name = os.fspath(folder)
        path = os.path.join(name, SIGNING_KEY_FILE)
        try:
            values = parse_zpl(
                read_key_file(
                    path, secret=True, create_command=("covey", "authority", "new", "MESH"), mark="kept"
                )
            )
            mesh, kept = values["metadata/mesh"], values["authority/kept"]
            public = bytes.fromhex(values["authority/public-key"])
        except (KeyError, ValueError) as error:
            raise KeyFileError(path, "not the key of an authority") from error
        content = _unlock_secret(path, kept, public, passphrase)
        signer = Signer(content[:SEED_SIZE])
        if signer.public_bytes != public:
            raise KeyFileError(path, "damaged: its public and secret key do not belong together")
        return cls(name, mesh, signer, content[SEED_SIZE:], _rotation_in(name, public))

    def _write_keys(self, passphrase: bytes | None, cost: Cost, *, overwrite: bool) -> None:
        content = self._signer.seed + self._secret
        kept = content.hex()
        if passphrase is not None:
            kept = lock(content, passphrase, _CONTEXT + self.public_key, cost)
        banner = "#   The **Secret** key of a covey mesh's authority. Keep it offline.\n\n"
        text = f'{banner}{self._public_text()}    kept = "{kept}"\n'
        write_key_file(os.path.join(self.folder, SIGNING_KEY_FILE), text, secret=True, overwrite=overwrite)
        self._write_public()

    def _public_text(self) -> str:
        return f'metadata\n    mesh = "{self.mesh}"\nauthority\n    public-key = "{self.public_key.hex()}"\n'

    def _write_public(self) -> None:
        text = "#   The public key of a covey mesh's authority\n\n" + self._public_text()
        write_key_file(os.path.join(self.folder, _PUBLIC), text, secret=False, overwrite=True)

    @scrub_traceback
    def rotate(self, passphrase: bytes | None, now: int, cost: Cost = DEFAULT_COST) -> RevocationList:
        """Sign with a new key from now on; return the list that notifies members. Valid certificates stay valid.

        The passphrase is for the new key; `now` is in Unix seconds. Raises OptionError if there were too many keys.
        """
        with self.transaction():
            current, new = self.revocations(), Signer(os.urandom(SEED_SIZE))
            valid = [
                member
                for member in self.members()
                if self.state_of(member, current, now) == "valid" and not current.revokes_certificate(member)
            ]
            rotation = Rotation.make(self.mesh, self.rotation, self._signer, new, valid)
            text = enarmor(ROTATION_TITLE, rotation.data)
            # The change takes effect once the secret key is written. If we are interrupted after that, the next command
            # completes it.
            write_key_file(os.path.join(self.folder, _ROTATION), text, secret=False, overwrite=True)
            self._signer, self.rotation = new, rotation
            self._write_keys(passphrase, cost, overwrite=True)
            self._commit(Entry("rotated", now, number=current.number + 1))
            return self.revocations()

    @property
    def first_key(self) -> bytes:
        """The authority's first public key, which identifies it even after rotations."""
        return self._public_keys[0]

    @property
    def rotation_data(self) -> bytes:
        """The encoded key rotations to send to members; empty if there were none."""
        return b"" if self.rotation is None else self.rotation.data

    def _is_ours(self, document: Certificate | RevocationList) -> bool:
        """Whether any of the authority's keys signed it, including a retired one. Compare `is_still_trusted`."""
        return any(document.is_issued_by(key) for key in reversed(self._public_keys))

    @property
    def _public_keys(self) -> tuple[bytes, ...]:
        return (self.public_key,) if self.rotation is None else self.rotation.keys

    # -- changes

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        """Lock the folder against other commands until the block ends, and complete interrupted changes."""
        if self._journal is not None:  # the lock is already held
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
        for folder in (self.folder, os.path.join(self.folder, _MEMBERS)):
            remove_leftovers(folder)
        if self.public_key.hex() not in read_key_file(
            os.path.join(self.folder, SIGNING_KEY_FILE), secret=True
        ):
            raise KeyFileError(self.folder, "the authority's key has just been changed; try again")
        journal = self._journal = Journal(self.folder, self._public_keys)
        self.notices += [f"{journal.path}: {fault}, not by this authority" for fault in journal.faults]
        if not os.path.lexists(self.revocations_path) and (journal.entries or not self.members()):
            self._write_list(RevocationList(self.mesh, 0, 0).signed(self._signer))
        current = self.revocations()
        if not journal.entries:
            members = self.members()
            names, certificates = (
                tuple(member.name for member in members),
                tuple(member.encode() for member in members),
            )
            known = Entry("began", current.issued, names, certificates, current.revoked, current.number)
            journal.add(known, self._signer)
            return
        if not current.is_issued_by(self.public_key):
            self._write_public()
            self._commit(Entry("rotated", current.issued, number=current.number + 1))
            return
        last = journal.entries[-1]
        missing = [member for member in last.members() if self._is_newer(member)]
        revoked = current.revoked.union(*(earlier.revoked for earlier in journal.entries))
        number = max(earlier.number for earlier in journal.entries)
        if not missing and revoked == current.revoked and number <= current.number:
            return
        if revoked != current.revoked or number > current.number:
            number = max(number, current.number) + 1  # members may already have another list with that number
        entry = replace(last, revoked=revoked, number=number)
        self._apply(entry, self._next_list(entry, revoked) if number > current.number else None)
        self.has_withdrawn |= bool(last.certificates and last.revoked)
        self.notices.append(f"completed an interrupted command: {', '.join(last.names)} {last.action}")

    def _commit(self, entry: Entry) -> None:
        """Append an entry to the journal, apply it, and check the result."""
        assert self._journal is not None, "the folder must be locked"
        current = self.revocations()
        fresh = None
        if entry.number > current.number:  # may fail, so do this before anything is written
            fresh = self._next_list(entry, current.revoked | entry.revoked)
        if entry.time < current.issued:
            self.notices.append(
                "the last revocation list has a time in the future: check the clock of this machine"
            )
        self._journal.add(entry, self._signer)
        self._apply(entry, fresh)
        if not entry.revoked <= self.revocations().revoked:
            raise KeyFileError(
                self.revocations_path, "was changed by another program at the same time; try again"
            )

    def _apply(self, entry: Entry, fresh: RevocationList | None) -> None:
        for member in filter(self._is_newer, entry.members()):
            text = enarmor(CERTIFICATE_TITLE, member.encode())
            write_key_file(self._path_of(member), text, secret=False, overwrite=True)
        if fresh is not None:
            self._write_list(fresh)

    def _next_list(self, entry: Entry, revoked: frozenset[bytes]) -> RevocationList:
        """Return the signed list for an entry, with a new secret for the remaining members."""
        fresh = RevocationList(self.mesh, entry.number, entry.time, revoked)
        members = {member.curve_key: member for member in (*self.members(), *entry.members())}
        remaining = [
            member.curve_key
            for member in members.values()
            if member.signing_key not in self._public_keys  # a guest sends no announcements
            and member.not_after >= entry.time
            and not fresh.revokes_key(member.curve_key)
            and is_still_trusted(member, self.public_key, self.rotation)
        ]
        key_block = make_key_block(self._secret_of(entry.number), remaining)
        return replace(fresh, key_block=key_block).signed(self._signer)

    def _path_of(self, certificate: Certificate) -> str:
        return os.path.join(self.folder, _MEMBERS, key_id(certificate.curve_key).hex())

    def _current_certificate(self, certificate: Certificate) -> Certificate | None:
        """Return the current certificate for the same key, or None."""
        path = self._path_of(certificate)
        return self._member(path) if os.path.lexists(path) else None

    def _is_newer(self, certificate: Certificate) -> bool:
        existing = self._current_certificate(certificate)
        return existing is None or certificate.replaces(existing)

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

        The journal records the time `now` (Unix seconds), by default that at which the certificate begins. Raises
        OptionError if the certificate is for another mesh, has invalid fields, or its key is revoked or another
        member's.
        """
        if certificate.mesh != self.mesh:
            raise OptionError("mesh", f"this is the authority of {self.mesh!r}")
        with self.transaction():
            revocations = self.revocations()
            if revocations.revokes_key(certificate.curve_key):
                raise OptionError(
                    "key", "is revoked; make new keys on the member's machine: covey join request --new-keys"
                )
            previous = self._current_certificate(certificate)
            if previous is not None:
                signers = {previous.signing_key, certificate.signing_key}
                if len(signers) > 1 and not signers <= set(self._public_keys):
                    # A request proves only its signing key, so it must not replace another member's certificate.
                    raise OptionError(
                        "key",
                        f"belongs to {previous.name}; to change this, make new keys on the member's machine",
                    )
                if certificate.not_before <= previous.not_before:
                    # The newer certificate must begin later, whatever our clock shows.
                    begins = previous.not_before + 1
                    end = max(begins, certificate.not_after)
                    certificate = replace(certificate, not_before=begins, not_after=end)
            signed = certificate.signed(self._signer)
            withdrawn = frozenset[bytes]()
            if previous is not None and _permits_more(previous, signed):
                withdrawn = frozenset((certificate_id(previous),))
                self.has_withdrawn = True
            number = revocations.number + bool(withdrawn)
            time = now or certificate.not_before
            self._commit(Entry("approved", time, (signed.name,), (signed.encode(),), withdrawn, number))
            return signed

    def members(self) -> list[Certificate]:
        """Return the newest certificate of each member ever approved, sorted by name."""
        folder = os.path.join(self.folder, _MEMBERS)
        try:
            paths = [os.path.join(folder, name) for name in os.listdir(folder) if not name.startswith(".")]
        except OSError as error:
            raise KeyFileError(folder, (error.strerror or str(error)).lower()) from error
        found = [self._member(path) for path in paths]
        return sorted(found, key=lambda member: (member.name, member.serial))

    def state_of(self, certificate: Certificate, revocations: RevocationList, now: float) -> str:
        """Return `valid`, `expired`, `revoked`, or `replaced key` if members refuse it because an old key signed it."""
        if revocations.revokes_key(certificate.curve_key):
            return "revoked"
        if now > certificate.not_after:
            return "expired"
        return "valid" if is_still_trusted(certificate, self.public_key, self.rotation) else "replaced key"

    def _member(self, path: str) -> Certificate:
        certificate = read_document(path, CERTIFICATE_TITLE, Certificate.decode)
        if not self._is_ours(certificate):
            raise KeyFileError(path, "a certificate that this authority did not sign")
        return certificate

    def members_with_same_name(self, certificate: Certificate) -> list[Certificate]:
        """Return other members with the same name: another machine, or the same machine with old keys."""
        revocations = self.revocations()
        return [
            member
            for member in self.find(certificate.name)
            if member.name == certificate.name
            and member.curve_key != certificate.curve_key
            and member.not_after >= certificate.not_before
            and not revocations.revokes_key(member.curve_key)
        ]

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
        return self._read_list(self.revocations_path)

    def _read_list(self, path: str) -> RevocationList:
        found = read_document(path, REVOCATIONS_TITLE, RevocationList.decode)
        if not self._is_ours(found):
            with contextlib.suppress(ProtocolError):
                data = find_armored(ROTATION_TITLE, read_key_file(path, secret=False, limit=MAX_ARMORED))
                if data is not None and Rotation.decode(data).follows(self.public_key):
                    raise KeyFileError(
                        path,
                        "signed with a later key of this authority than your folder has; use its newest copy",
                    )
            raise KeyFileError(path, "a list that this authority did not sign")
        return found

    @property
    def revocations_path(self) -> str:
        """The path of the newest list."""
        return os.path.join(self.folder, _LIST)

    def revoke(self, curve_keys: Iterable[bytes], issued: int) -> RevocationList:
        """Revoke public keys permanently; return the new list. Raises OptionError if the list is full."""
        with self.transaction():
            current = self.revocations()
            ids = frozenset(map(key_id, curve_keys)) - current.revoked
            if ids:
                names = tuple(member.name for member in self.members() if key_id(member.curve_key) in ids)
                self._commit(Entry("revoked", issued, names, (), ids, current.number + 1))
            return self.revocations()

    def merge(self, other: str | os.PathLike[str], now: int) -> RevocationList:
        """Add what is missing here from another copy of this authority's folder, or from a member's revocation list.

        The returned list replaces both. Anything signed by a retired key is skipped and reported in `notices`, since
        someone else may have that key. Raises OptionError if the merged list would be too long.
        """
        members, lists = self._read_copy(os.fspath(other))
        with self.transaction():
            current = self.revocations()
            members, lists = self._without_old_keys(members, lists, current)
            theirs = max(lists, key=lambda revocation_list: revocation_list.number, default=current)
            revoked = frozenset[bytes]().union(*(revocation_list.revoked for revocation_list in lists))
            updated = [member for member in members if self._is_newer(member)]
            more = (revoked | self._superseded(members)) - current.revoked
            if updated or more or (theirs.number >= current.number and theirs != current):
                number = max(theirs.number, current.number) + 1
                names = tuple(
                    member.name for member in members if key_id(member.curve_key) in more or member in updated
                )
                certificates = tuple(member.encode() for member in updated)
                self._commit(Entry("merged", now, names, certificates, more, number))
            return self.revocations()

    def _without_old_keys(
        self, members: list[Certificate], lists: list[RevocationList], current: RevocationList
    ) -> tuple[list[Certificate], list[RevocationList]]:
        """Return the documents that are still trusted, and report what the others would have changed."""
        valid = [member for member in members if is_still_trusted(member, self.public_key, self.rotation)]
        approved = [member.name for member in members if member not in valid and self._is_newer(member)]
        recent = [
            revocation_list for revocation_list in lists if revocation_list.is_issued_by(self.public_key)
        ]
        more = (
            frozenset[bytes]().union(
                *(revocation_list.revoked for revocation_list in lists if revocation_list not in recent)
            )
            - current.revoked
        )
        revoked = [member.name for member in self.members() if key_id(member.curve_key) in more]
        if len(revoked) < len(more):
            revoked.append(f"{len(more) - len(revoked)} unknown")
        for names, action, command in (
            (approved, "approval", "covey join approve"),
            (revoked, "revocation", "covey authority revoke"),
        ):
            if names:
                self.notices.append(
                    f"left out the {action} of {', '.join(names)}: it was signed with a key that this authority has "
                    f"replaced, which someone else may have; if it was you, repeat it: {command}"
                )
        return valid, recent

    def _read_copy(self, name: str) -> tuple[list[Certificate], list[RevocationList]]:
        """Return the certificates and lists in a copy of our folder, in a member's folder, or in a list's file."""
        if not os.path.isdir(name):
            return [], [self._read_list(name)]
        copy = Issuer(name, self.mesh, self._signer, self._secret, self.rotation)
        lists: list[RevocationList] = []
        if os.path.lexists(copy.revocations_path):
            lists.append(copy.revocations())
        membership = os.path.join(name, MEMBERSHIP_FILE)
        if os.path.lexists(membership):
            found = read_document(membership, MEMBERSHIP_TITLE, Membership.decode)
            lists += [found.revocations] if found.authority in self._public_keys else []
        if not lists:
            raise KeyFileError(name, "neither a copy of this authority nor the folder of one of its members")
        return copy.members() if os.path.isdir(os.path.join(name, _MEMBERS)) else [], lists

    def history(self) -> tuple[list[Entry], list[str]]:
        """Return the journal's entries, and descriptions of changes that were made without the authority's key."""
        journal = Journal(self.folder, self._public_keys)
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

    def _superseded(self, members: Iterable[Certificate]) -> set[bytes]:
        """Return the ids of certificates, here or in `members`, that permit more than a newer one for the same key."""
        pairs = [
            (member, other) for member in members if (other := self._current_certificate(member)) is not None
        ]
        pairs = [(one, other) if one.replaces(other) else (other, one) for one, other in pairs]
        return {
            certificate_id(older) for newer, older in pairs if newer != older and _permits_more(older, newer)
        }

    def confirm(self, now: int) -> RevocationList:
        """Re-sign the revocation list to show that it is up to date. Raises OptionError after too many lists."""
        with self.transaction():
            self._commit(Entry("confirmed", now, number=self.revocations().number + 1))
            return self.revocations()

    def _secret_of(self, number: int) -> bytes:
        """Return the announcement secret for list `number`."""
        return EpochSecret(MAX_LISTS, self._secret).at(number).value

    def _write_list(self, revocations: RevocationList) -> None:
        text = document_text(REVOCATIONS_TITLE, revocations.encode(), self.rotation_data)
        write_key_file(self.revocations_path, text, secret=False, overwrite=True)


def _rotation_in(folder: str, public_key: bytes) -> Rotation | None:
    """Return the rotations that led to the current key, or None. An interrupted rotation is ignored."""
    path = os.path.join(folder, _ROTATION)
    if not os.path.lexists(path):
        return None
    found = read_document(path, ROTATION_TITLE, Rotation.decode)
    return found if found.keys[-1] == public_key else None


def check_name(mesh: str) -> None:
    """Check a name for an authority's mesh. Raises OptionError if it is invalid."""
    text8("mesh", mesh)
    if not mesh or '"' in mesh:
        raise OptionError("mesh", "must be a name without quotes")


def _permits_more(previous: Certificate, certificate: Certificate) -> bool:
    """Whether an old certificate is still valid, and permits more than its replacement or has another name."""
    return previous.not_after >= certificate.not_before and (
        previous.not_after > certificate.not_after
        or previous.name != certificate.name
        or not set(previous.roles) <= set(certificate.roles)
        or not certificate.permissions.includes(previous.permissions)
    )


def _unlock_secret(path: str, kept: str, public: bytes, passphrase: PassphraseSource | None) -> bytes:
    if is_locked(kept):
        content = unlock(kept, obtain_passphrase(passphrase, path), _CONTEXT + public, path)
    else:
        try:
            content = bytes.fromhex(kept)
        except ValueError:
            raise KeyFileError(path, "damaged: it holds no key") from None
    if len(content) != SEED_SIZE + SECRET_SIZE:
        raise KeyFileError(path, "damaged: it holds no key")
    return content


def _make_folder(path: str) -> None:
    try:
        os.makedirs(path, mode=0o700, exist_ok=True)
    except OSError as error:
        raise KeyFileError(path, (error.strerror or str(error)).lower()) from error
