"""The files in an authority's folder.

::

    FOLDER/authority             public key and mesh, which everyone may see
    FOLDER/authority_secret      signing seed and announcement secret; owner-only, ideally encrypted
    FOLDER/members/KEY-ID        the newest certificate of each member
    FOLDER/revocations           the newest revocation list
    FOLDER/journal               what was approved and revoked (`journal.py`)
    FOLDER/rotation              its chain of keys, if it has ever rotated its key
"""

import contextlib
import os

from covey.errors import KeyFileError, ProtocolError, as_key_file_error
from covey.system.entries import make_folders

from ..key_file import read_key_file, remove_leftovers, write_key_file
from ..passphrase import Cost, PassphraseSource, is_locked, lock, obtain_passphrase, unlock
from ..secret import SECRET_SIZE
from ..zpl import parse_zpl
from .certificate import (
    CERTIFICATE_TITLE,
    REVOCATIONS_TITLE,
    ROTATION_TITLE,
    Certificate,
    RevocationList,
    Rotation,
    document_text,
    is_still_trusted,
    key_id,
)
from .signing import MAX_ARMORED, SEED_SIZE, Signer, enarmor, find_armored, read_document

SIGNING_KEY_FILE = "authority_secret"
"""A folder with this file is an authority's."""
_PUBLIC = "authority"
_MEMBERS = "members"
_LIST = "revocations"
_ROTATION = "rotation"
_CONTEXT = b"covey authority"


class IssuerFolder:
    """Reads and writes an authority's files, and checks their signatures. Writers must hold the folder's lock.

    All methods raise KeyFileError if a file cannot be read or written.

    Args:
        public_key: the authority's current key.
        rotation: the rotations that led to that key, or None.
    """

    def __init__(self, path: str, mesh: str, public_key: bytes, rotation: Rotation | None) -> None:
        self.path = path
        self.mesh = mesh
        self.public_key = public_key
        self.rotation = rotation
        self.revocations_path = os.path.join(path, _LIST)
        self.members_path = os.path.join(path, _MEMBERS)

    def create(self) -> None:
        """Create the folders that are missing."""
        for path in (self.path, self.members_path):
            with as_key_file_error(path):
                make_folders(path)

    def remove_leftovers(self) -> None:
        """Remove the temporary files of interrupted writes."""
        remove_leftovers(self.path)
        remove_leftovers(self.members_path)

    # -- keys

    @property
    def public_keys(self) -> tuple[bytes, ...]:
        """All keys that the authority has had, oldest first."""
        return (self.public_key,) if self.rotation is None else self.rotation.keys

    def trusts(self, certificate: Certificate) -> bool:
        """Whether members accept a certificate's signature: the current key made it, or a rotation carried it over."""
        return is_still_trusted(certificate, self.public_key, self.rotation)

    def is_ours(self, document: Certificate | RevocationList) -> bool:
        """Whether any of the authority's keys signed a document, including a retired one."""
        return any(document.is_issued_by(key) for key in reversed(self.public_keys))

    def check_key(self) -> None:
        """Raise KeyFileError if another process has rotated the key."""
        if self.public_key.hex() not in read_key_file(os.path.join(self.path, SIGNING_KEY_FILE), secret=True):
            raise KeyFileError(self.path, "the authority's key has just been changed; try again")

    def write_keys(self, content: bytes, passphrase: bytes | None, cost: Cost, *, overwrite: bool) -> None:
        """Write the secret and the public key file. `content` is the signing seed and the announcement secret."""
        stored = content.hex()
        if passphrase is not None:
            stored = lock(content, passphrase, _CONTEXT + self.public_key, cost)
        banner = "#   The **Secret** key of a covey mesh's authority. Keep it offline.\n\n"
        text = f'{banner}{self._public_text()}    kept = "{stored}"\n'
        write_key_file(os.path.join(self.path, SIGNING_KEY_FILE), text, secret=True, overwrite=overwrite)
        self.write_public_key()

    def write_public_key(self) -> None:
        """Write the public key file."""
        self._write(_PUBLIC, "#   The public key of a covey mesh's authority\n\n" + self._public_text())

    def _public_text(self) -> str:
        return f'metadata\n    mesh = "{self.mesh}"\nauthority\n    public-key = "{self.public_key.hex()}"\n'

    def write_rotation(self, rotation: Rotation) -> None:
        """Store a chain of keys. It is ignored until the secret key file holds its last key."""
        self._write(_ROTATION, enarmor(ROTATION_TITLE, rotation.data))

    def _write(self, name: str, text: str) -> None:
        write_key_file(os.path.join(self.path, name), text, secret=False, overwrite=True)

    # -- certificates

    def members(self) -> list[Certificate]:
        """Return the stored certificates, sorted by name."""
        folder = self.members_path
        with as_key_file_error(folder):
            paths = [os.path.join(folder, name) for name in os.listdir(folder) if not name.startswith(".")]
        return sorted(map(self._read_member, paths), key=lambda member: (member.name, member.serial))

    def current_certificate(self, certificate: Certificate) -> Certificate | None:
        """Return the stored certificate for the same key, or None."""
        path = os.path.join(self.path, _member_file(certificate))
        return self._read_member(path) if os.path.lexists(path) else None

    def is_newer(self, certificate: Certificate) -> bool:
        """Whether a certificate replaces the stored one for its key, or there is none."""
        existing = self.current_certificate(certificate)
        return existing is None or certificate.replaces(existing)

    def write_member(self, certificate: Certificate) -> None:
        """Store a certificate in place of the previous one for its key."""
        self._write(_member_file(certificate), enarmor(CERTIFICATE_TITLE, certificate.encode()))

    def _read_member(self, path: str) -> Certificate:
        certificate = read_document(path, CERTIFICATE_TITLE, Certificate.decode)
        if not self.is_ours(certificate):
            raise KeyFileError(path, "a certificate that this authority did not sign")
        return certificate

    # -- revocation lists

    def revocations(self) -> RevocationList:
        """Return the stored list."""
        return self.read_list(self.revocations_path)

    def read_list(self, path: str) -> RevocationList:
        """Return the list in any file, if this authority signed it."""
        found = read_document(path, REVOCATIONS_TITLE, RevocationList.decode)
        if not self.is_ours(found):
            with contextlib.suppress(ProtocolError):
                data = find_armored(ROTATION_TITLE, read_key_file(path, secret=False, limit=MAX_ARMORED))
                if data is not None and Rotation.decode(data).follows(self.public_key):
                    raise KeyFileError(
                        path,
                        "signed with a later key of this authority than your folder has; use its newest copy",
                    )
            raise KeyFileError(path, "a list that this authority did not sign")
        return found

    def write_list(self, revocations: RevocationList) -> None:
        """Store a list, together with the key rotations that members need to verify it."""
        rotation = b"" if self.rotation is None else self.rotation.data
        write_list_file(
            self.revocations_path, document_text(REVOCATIONS_TITLE, revocations.encode(), rotation)
        )


def write_list_file(path: str, text: str) -> None:
    """Write a revocation list. Raises KeyFileError if it cannot be written.

    Everybody may read the file, because a service that could not would go on serving the revoked members. A copy
    usually inherits that mode.
    """
    write_key_file(path, text, secret=False, overwrite=True, for_everybody=True)


def _member_file(certificate: Certificate) -> str:
    return os.path.join(_MEMBERS, key_id(certificate.curve_key).hex())


def read_mesh(folder: str) -> str:
    """Return the name of an authority's mesh, which needs no passphrase. Raises KeyFileError."""
    path = os.path.join(folder, SIGNING_KEY_FILE)
    try:
        return parse_zpl(read_key_file(path, secret=True, mark="kept"))["metadata/mesh"]
    except (KeyError, ValueError) as error:
        raise KeyFileError(path, "not the key of an authority") from error


def read_keys(folder: str, passphrase: PassphraseSource | None) -> tuple[str, Signer, bytes]:
    """Return an authority's mesh, signer and announcement secret. Raises KeyFileError or WrongPassphrase."""
    path = os.path.join(folder, SIGNING_KEY_FILE)
    create_command = ("covey", "authority", "new", "MESH")
    try:
        values = parse_zpl(read_key_file(path, secret=True, create_command=create_command, mark="kept"))
        mesh = values["metadata/mesh"]
        stored = values["authority/kept"]
        public = bytes.fromhex(values["authority/public-key"])
    except (KeyError, ValueError) as error:
        raise KeyFileError(path, "not the key of an authority") from error
    content = _unlock_secret(path, stored, public, passphrase)
    signer = Signer(content[:SEED_SIZE])
    if signer.public_bytes != public:
        raise KeyFileError(path, "damaged: its public and secret key do not belong together")
    return mesh, signer, content[SEED_SIZE:]


def _unlock_secret(path: str, stored: str, public: bytes, passphrase: PassphraseSource | None) -> bytes:
    if is_locked(stored):
        content = unlock(stored, obtain_passphrase(passphrase, path), _CONTEXT + public, path)
    else:
        try:
            content = bytes.fromhex(stored)
        except ValueError:
            raise KeyFileError(path, "damaged: it holds no key") from None
    if len(content) != SEED_SIZE + SECRET_SIZE:
        raise KeyFileError(path, "damaged: it holds no key")
    return content


def read_rotation(folder: str, public_key: bytes) -> Rotation | None:
    """Return the rotations that led to the current key, or None. An interrupted rotation is ignored."""
    path = os.path.join(folder, _ROTATION)
    if not os.path.lexists(path):
        return None
    found = read_document(path, ROTATION_TITLE, Rotation.decode)
    return found if found.keys[-1] == public_key else None
