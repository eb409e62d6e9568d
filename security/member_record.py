"""The file `member` beside a membership's secret: its own key, the current secret, and the list of members.

Every node reads this file at its start, so the list stays encoded here. `roster/` interprets it.
"""

import binascii
import os
from contextlib import suppress
from typing import Annotated, ClassVar, Final, Self

import msgspec

from covey.errors import KeyFileError
from covey.system.own_folders import state_path
from covey.util.values import Value

from .key_file import read_key_file, write_key_file
from .member_files import SECRET_FILE
from .tracebacks import scrub_traceback

MEMBER_FILE: Final = "member"
NOTICE_MAGIC: Final = b"CVM\x01"
"""Begins the datagrams of `roster/notice.py`, which a node must recognize before it loads that module."""
MAX_ROSTER_SIZE: Final = 3 << 20
"""Maximum size of an encoded list in bytes. An entry takes about 200."""
_MAX_FILE_SIZE: Final = 3 * MAX_ROSTER_SIZE
_TAG_PREFIX: Final = "covey-member-"
_TAG: Final = f"{_TAG_PREFIX}1"
_COMMENT: Final = "# This machine's key in a covey mesh, and the list of members. Never copy this file."
_ADVICE: Final = "restore it, or delete it and pair this machine again: run `covey invite` on another member"
_Key = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class MemberRecord(Value, array_like=True):
    """The content of the file. Secrets are identified by `Secret.fingerprint`."""

    _hidden_fields: ClassVar = frozenset({"private_key", "origin", "secret", "roster"})

    private_key: _Key
    id: bytes
    """The ID of this membership's entry."""
    is_member: bool
    """False once this machine has learned that a removal excludes it."""
    origin: _Key
    digest: bytes
    removals: int
    """The number of removals in the list."""
    tie: bytes
    secret: str
    """The text of the secret's file. On a removed machine, it is a secret that no other machine has."""
    current: tuple[bytes, ...]
    """That secret and its successor."""
    retired: tuple[bytes, ...]
    roster: bytes

    def knows(self, fingerprint: bytes) -> bool:
        """Whether a secret belongs to this list. If it does not, the user has replaced it, and so ended the list."""
        return fingerprint in self.current or fingerprint in self.retired

    def retires(self, fingerprint: bytes) -> bool:
        """Whether a secret is one that this list has left behind."""
        return fingerprint in self.retired and fingerprint not in self.current

    def with_secret(self, text: str, fingerprints: tuple[bytes, ...]) -> Self:
        """Return the record for a later state of a rotation, which retires the secrets that have dropped out."""
        retired = tuple(sorted({*self.retired, *self.current}.difference(fingerprints)))
        return msgspec.structs.replace(self, secret=text, current=fingerprints, retired=retired)

    @classmethod
    @scrub_traceback
    def read(cls, path: str, *, checks_permissions: bool = True) -> Self:
        """Return the record in a file. Raises KeyFileError if it is unreadable, damaged or accessible to others."""
        text = read_key_file(path, secret=checks_permissions, limit=_MAX_FILE_SIZE, mark=_TAG)
        words = [word for line in text.splitlines() if not line.startswith("#") for word in line.split()]
        if words and words[0] != _TAG and words[0].startswith(_TAG_PREFIX):
            raise KeyFileError(path, "has a format that this version does not know", "upgrade covey")
        try:
            tag, checksum, encoded = words
            data = binascii.a2b_base64(encoded, strict_mode=True)
            if tag == _TAG and checksum == _checksum(data):
                return msgspec.msgpack.decode(data, type=cls)
            cause = "its checksum is wrong"
        except ValueError, msgspec.DecodeError:
            cause = "it is incomplete, or not a list of members"
        raise KeyFileError(path, f"is damaged: {cause}", _ADVICE)

    @scrub_traceback
    def write(self, path: str) -> None:
        """Replace a file atomically, and sync it. Raises KeyFileError."""
        data = msgspec.msgpack.encode(self)
        encoded = binascii.b2a_base64(data).decode()
        write_key_file(path, f"{_COMMENT}\n{_TAG} {_checksum(data)} {encoded}", secret=True, overwrite=True)


def member_path(secret_path: str) -> str:
    """Return the path of the record that belongs to a secret's file; empty if that is not named like a membership's."""
    folder, name = os.path.split(secret_path)
    return os.path.join(folder, MEMBER_FILE) if name == SECRET_FILE else ""


def copy_path(id_: bytes) -> str:
    """Return the path of this user's copy of a record, which outlasts a restore and serves read-only memberships."""
    return state_path("members", id_.hex(), MEMBER_FILE)


def discard_copy(id_: bytes) -> None:
    """Delete this user's copy of a record, if there is one."""
    with suppress(OSError):
        os.unlink(copy_path(id_))
        os.rmdir(os.path.dirname(copy_path(id_)))


def read_records(secret_path: str, *, checks_permissions: bool = True) -> list[MemberRecord]:
    """Return the record beside a secret's file, and then this user's copy, as far as they exist.

    Raises:
        KeyFileError: the first one cannot be used.
    """
    path = member_path(secret_path)
    if not os.path.lexists(path):
        return []
    records = [MemberRecord.read(path, checks_permissions=checks_permissions)]
    with suppress(KeyFileError):
        records.append(MemberRecord.read(copy_path(records[0].id)))
    return records


def record_for(fingerprint: bytes, records: list[MemberRecord]) -> MemberRecord | None:
    """Return the most recent of the records, if any of them knows the secret that is in the file."""
    knowing = [record for record in records if record.knows(fingerprint)]
    if not knowing:
        return None
    newest = max(records, key=lambda record: (record.removals, record.tie))
    as_new = [record for record in knowing if (record.removals, record.tie) == (newest.removals, newest.tie)]
    return max(as_new, key=lambda record: len(record.roster), default=newest)


def _checksum(data: bytes) -> str:
    return f"{binascii.crc32(data):08x}"
