"""The security mode with an authority: reads and updates the files in a member's folder.

::

    FOLDER/key, FOLDER/key_secret    its key pair
    FOLDER/request                   the join request for the authority's owner
    FOLDER/membership                the owner's answer: certificate, revocation list, announcement secret
    FOLDER/revocations               the newest list received since; users may copy a newer one here
    FOLDER/known_authority           public key of the authority whose membership was read first
    FOLDER/NAME.guest                certificate of a guest, a libzmq program that cannot send its own
"""

import contextlib
import os
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import field

from covey.errors import KeyFileError, OptionError, ProtocolError, as_key_file_error, reason_of
from covey.system.files import locked
from covey.system.own_folders import STATE_VARIABLE, state_path
from covey.system.permissions import why_writable_by_others
from covey.system.shell import shell_command
from covey.util.values import Value

from ..curve.keys import SECRET_SUFFIX, CurveKeys, load_public_key
from ..key_file import read_key_file, write_key_file
from ..passphrase import PassphraseSource
from .announcement_secrets import EpochSecret, secret_in
from .certificate import (
    CERTIFICATE_TITLE,
    MAX_REVOCATIONS,
    REVOCATIONS_TITLE,
    ROTATION_TITLE,
    RevocationList,
    Rotation,
    document_text,
    key_id,
)
from .fingerprint import Fingerprint
from .issuer_folder import SIGNING_KEY_FILE, write_list_file
from .membership import MEMBERSHIP_FILE as MEMBERSHIP_FILE
from .membership import MEMBERSHIP_TITLE, Membership
from .node_ids import machine_mark
from .signing import dearmor, find_armored, read_document

KEY_FILE: Final = "key"
REQUEST_FILE: Final = "request"
REVOCATIONS_FILE: Final = "revocations"
KNOWN_AUTHORITY_FILE: Final = "known_authority"
GUEST_SUFFIX: Final = ".guest"
MAX_GUESTS: Final = 1024
_MAX_FILE_SIZE = 2 * MAX_REVOCATIONS + 65_536
_REPLACED = "a list that was signed with a key that the authority has replaced"
_NOT_SIGNED = "a list that this authority did not sign"


class MemberDocuments(Value):
    """The signed documents in a member's folder."""

    membership: Membership
    revocations: RevocationList
    """The newest list in the folder."""
    secret: EpochSecret
    """The secret that seals announcements, from the newest list that had one for us."""
    guests: Mapping[str, bytes] = field(default_factory=dict)
    """The guests' certificates, still unchecked, by file name."""
    rotation: Rotation | None = None
    """The changes from the key that signed the membership to the authority's current key."""

    @property
    def authority(self) -> bytes:
        """The authority's current public key."""
        return self.membership.authority if self.rotation is None else self.rotation.keys[-1]

    @property
    def authority_keys(self) -> Sequence[bytes]:
        """All public keys that the authority is known to have had."""
        return _keys(self.membership, self.rotation)


class Authority:
    """Trusts the members that the mesh's authority has certified.

    Args:
        directory: the member's folder, made by `covey join request`, by default `~/.config/covey/MESH`.
        passphrase: called if the key is locked with a passphrase.

    Raises:
        KeyFileError: a file is missing, damaged, or accessible to other users.
        WrongPassphrase: the passphrase does not open the key.
        OptionError: the membership is for other keys, or from a different authority than before.
    """

    def __init__(self, directory: str | os.PathLike[str], passphrase: PassphraseSource | None = None) -> None:
        self.directory: str = os.path.expanduser(os.fspath(directory))
        path = os.path.join(self.directory, KEY_FILE)
        if not (os.path.lexists(path) or os.path.lexists(path + SECRET_SUFFIX)):
            raise KeyFileError(self.directory, _explain_missing_membership(self.directory))
        self.keys = CurveKeys.load(path, passphrase)
        self.machine: str = machine_mark(self.keys.public_bytes)
        self.papers = self.read()

    @property
    def mesh(self) -> str:
        """The mesh's name in our certificate."""
        return self.papers.membership.certificate.mesh

    @property
    def name(self) -> str:
        """This member's name in its certificate."""
        return self.papers.membership.certificate.name

    def read(self) -> MemberDocuments:
        """Return the current contents of the folder.

        Raises:
            KeyFileError: a file is missing or damaged.
            OptionError: the membership is for other keys, or from a different authority than before.
        """
        path = os.path.join(self.directory, MEMBERSHIP_FILE)
        if not os.path.lexists(path):
            raise KeyFileError(
                path,
                "no membership yet; have the authority's owner approve the request here, then: covey join accept",
            )
        try:
            reason = why_writable_by_others(path)
            text = _read(path)
            membership = Membership.decode(dearmor(MEMBERSHIP_TITLE, text))
        except ProtocolError as error:
            raise KeyFileError(path, str(error)) from error
        except OSError as error:
            raise KeyFileError(path, reason_of(error)) from error
        if reason:
            raise KeyFileError(path, reason)
        if membership.certificate.curve_key != self.keys.public_bytes:
            if self._stored_key() == membership.certificate.curve_key:
                raise OptionError("membership", f"{path} is for new keys; restart this program to use them")
            request = os.path.join(self.directory, REQUEST_FILE)
            raise OptionError(
                "membership",
                f"{path} was made for other keys than those in {KEY_FILE} beside it; "
                f"have {request} approved, then: covey join accept",
            )
        files = read_existing(os.path.join(self.directory, REVOCATIONS_FILE), self._fallback_list_path)
        rotation = rotation_in({path: text, **files}, membership)
        self._check_authority(path, membership, rotation)
        revocations = membership.revocations
        for list_path, text in files.items():
            try:
                revocations = _later_list(revocations, list_path, text, _keys(membership, rotation))
            except KeyFileError:
                # The stored list may come from a different authority that certified our key earlier.
                if list_path != self._fallback_list_path:
                    raise
        secret = secret_in(revocations, self.keys) or membership.announcement_secret(self.keys)
        return MemberDocuments(membership, revocations, secret, self._guests(), rotation)

    def _stored_key(self) -> bytes | None:
        """Return the public key that the folder has now, which differs from ours after `--new-keys`."""
        with contextlib.suppress(KeyFileError):
            return load_public_key(os.path.join(self.directory, KEY_FILE))
        return None

    def _check_authority(self, path: str, membership: Membership, rotation: Rotation | None) -> None:
        """Check that the membership comes from the same authority as the first one read in this folder."""
        known_path = os.path.join(self.directory, KNOWN_AUTHORITY_FILE)
        try:
            known = bytes.fromhex(read_key_file(known_path, secret=False))
        except KeyFileError, ValueError:
            # If the folder is read-only, no program can change the authority either.
            with contextlib.suppress(KeyFileError):
                remember_authority(self.directory, membership.authority)
            return
        if known == membership.authority:
            return
        if rotation is None or known not in rotation.keys:
            words = Fingerprint.of(membership.authority).words
            previous = Fingerprint.of(known).words
            remedy = shell_command("covey", "join", "accept", path, "--dir", self.directory)
            raise OptionError(
                "membership",
                f"{path} is from a different authority ({words}) than before ({previous}); if its owner confirms these "
                f"words: {remedy}",
            )

    def _guests(self) -> dict[str, bytes]:
        with as_key_file_error(self.directory):
            names = sorted(name for name in os.listdir(self.directory) if name.endswith(GUEST_SUFFIX))
        guests: dict[str, bytes] = {}
        for name in names[:MAX_GUESTS]:
            try:
                guests[name] = dearmor(CERTIFICATE_TITLE, _read(os.path.join(self.directory, name)))
            except KeyFileError, ProtocolError:
                guests[name] = b"unreadable"  # This is not a valid certificate, so the caller reports it.
        return guests

    @property
    def _fallback_list_path(self) -> str:
        """The path of the newest list if the folder is read-only."""
        return fallback_list_path(self.keys.public_bytes)

    def save_revocations(self, data: bytes, rotation: bytes = b"") -> None:
        """Store a new revocation list and the authority's key rotation, for the next start.

        If the folder is read-only, as in containers, they are stored in this user's `state_path`.

        Raises:
            KeyFileError: neither location can be written.
        """
        text = document_text(REVOCATIONS_TITLE, data, rotation)
        path = os.path.join(self.directory, REVOCATIONS_FILE)
        try:
            with locked(self.directory):
                try:
                    current = newer_list(self.directory, path, text)
                    is_superseded = (
                        current is not None and current.number > RevocationList.decode(data).number
                    )
                except KeyFileError as error:
                    # A list from a replaced key is obsolete. So is one from the authority of a membership that
                    # has been replaced, and it would keep the new member from starting.
                    has_left = not os.path.lexists(os.path.join(self.directory, MEMBERSHIP_FILE))
                    is_superseded = has_left or error.reason in (_REPLACED, _NOT_SIGNED)
                if is_superseded:
                    return  # Another program has just stored a newer one, which we will read soon.
                write_list_file(path, text)
        except KeyFileError as error:
            write_fallback_list(self._fallback_list_path, text, error)

    def __repr__(self) -> str:
        return f"Authority({self.directory!r}, {self.keys!r})"


def fallback_list_path(public_key: bytes) -> str:
    """Return the path of the newest list of a member whose folder is read-only."""
    return state_path("members", key_id(public_key).hex(), REVOCATIONS_FILE)


def write_fallback_list(path: str, text: str, error: KeyFileError) -> None:
    """Store a list that `error` kept out of the member's folder. Raises KeyFileError if this fails too."""
    try:
        write_list_file(path, text)
    except KeyFileError:
        raise KeyFileError(
            error.path,
            f"{error.reason}; set {STATE_VARIABLE} to a writable folder that is kept after the program ends",
        ) from error


def share_revocations(directory: str, data: bytes, rotation: bytes) -> None:
    """Store a list in another member's folder, if it is from that member's authority and newer than its own.

    Raises:
        KeyFileError: it cannot be written.
    """
    text = document_text(REVOCATIONS_TITLE, data, rotation)
    path = os.path.join(directory, REVOCATIONS_FILE)
    with locked(directory):
        try:
            is_stored = read_existing(path).get(path) == text
            if is_stored or newer_list(directory, f"{path} (shared)", text) is not None:
                return
        except KeyFileError:  # Meshes of different authorities may have the same name.
            return
        write_list_file(path, text)


def remember_authority(directory: str, public_key: bytes) -> None:
    """Store the authority that a member's folder accepts from now on. Raises KeyFileError if it cannot be written."""
    path = os.path.join(directory, KNOWN_AUTHORITY_FILE)
    write_key_file(path, public_key.hex() + "\n", secret=False, overwrite=True)


def _explain_missing_membership(directory: str) -> str:
    """Explain why `directory` has no membership and what to do about it."""
    if os.path.isfile(directory):
        return f"a file; pass its folder instead: {os.path.dirname(directory) or '.'}"
    begin = "begin with: covey join request --mesh MESH"
    if os.path.lexists(os.path.join(directory, SIGNING_KEY_FILE)):
        return f"this is the authority's folder, not a member's; to make this machine a member too, {begin}"
    return f"no membership here; {begin}"


def newer_list(directory: str, path: str, text: str, list_path: str = "") -> RevocationList | None:
    """Return the list in a member's folder unless the one in `text` replaces it; `path` is for error messages.

    `list_path` is read instead of the folder's file. Raises KeyFileError if the folder has no membership, or its
    authority did not sign `text` with its current key.
    """
    list_path = list_path or os.path.join(directory, REVOCATIONS_FILE)
    membership_path = os.path.join(directory, MEMBERSHIP_FILE)
    files = read_existing(membership_path, list_path)
    membership = read_document(membership_path, MEMBERSHIP_TITLE, Membership.decode)
    keys = _keys(membership, rotation_in({**files, f"{path} (new)": text}, membership))
    candidate = _signed_list(path, text, membership.revocations.mesh, keys)
    if not candidate.is_issued_by(keys[-1]):
        raise KeyFileError(path, _REPLACED)
    current = membership.revocations
    with contextlib.suppress(KeyFileError):  # The file may be missing or damaged.
        current = _later_list(current, list_path, files.get(list_path, ""), keys)
    if current == candidate:
        return None
    return current if _later_list(current, path, text, keys) is current else None


def rotation_in(files: Mapping[str, str], membership: Membership) -> Rotation | None:
    """Return the newest key rotation of the authority that issued a membership, or None.

    `files` maps paths to their contents. Raises KeyFileError if one is damaged.
    """
    found: list[Rotation] = []
    for path, text in files.items():
        try:
            data = find_armored(ROTATION_TITLE, text)
            if data is not None:
                found.append(Rotation.decode(data))
        except ProtocolError as error:
            raise KeyFileError(path, str(error)) from error
    ours = [
        rotation
        for rotation in found
        if rotation.mesh == membership.revocations.mesh and membership.authority in rotation.keys
    ]
    return max(ours, key=lambda rotation: len(rotation.keys), default=None)


def _keys(membership: Membership, rotation: Rotation | None) -> Sequence[bytes]:
    """Return the keys that the membership's authority has had, the current one last."""
    return (membership.authority,) if rotation is None else rotation.keys


def _later_list(current: RevocationList, path: str, text: str, keys: Sequence[bytes]) -> RevocationList:
    """Return the list in a file if it supersedes `current`, and otherwise `current`.

    A list signed with the current key (the last in `keys`) replaces one signed with an old key, regardless of their
    numbers. The reverse never happens, because an old key may be compromised.
    """
    found = _signed_list(path, text, current.mesh, keys)
    if not found.is_issued_by(keys[-1]):
        return current
    return found if found.number > current.number or not current.is_issued_by(keys[-1]) else current


def _signed_list(path: str, text: str, mesh: str, keys: Sequence[bytes]) -> RevocationList:
    """Return the list in a file, signed with one of these keys."""
    try:
        found = RevocationList.decode(dearmor(REVOCATIONS_TITLE, text))
    except ProtocolError as error:
        raise KeyFileError(path, f"{error}; copy the authority's list here again") from error
    if found.mesh != mesh or not any(found.is_issued_by(key) for key in reversed(keys)):
        raise KeyFileError(path, _NOT_SIGNED)
    return found


def read_existing(*paths: str) -> dict[str, str]:
    """Return the contents of the files that exist, by path. Raises KeyFileError if one cannot be read."""
    return {path: _read(path) for path in paths if os.path.lexists(path)}


def _read(path: str) -> str:
    return read_key_file(path, secret=False, limit=_MAX_FILE_SIZE)
