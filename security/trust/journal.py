"""The journal of an authority's changes: an append-only file. Each line's signature chains to the previous one.

::

    JSON TAB signature of 128 hexadecimal digits

A command writes its line first and then changes the other files. So the next command can complete an interrupted one
from its line. Without the authority's key, nobody can change, remove or insert a line undetected. Lines missing at the
end are detected if the other files have later changes (`docs/internals/wire/key-files.md`).
"""

import errno
import json
import os
from collections.abc import Sequence
from typing import Any, ClassVar

from covey.errors import KeyFileError, ProtocolError, as_key_file_error, reason_of
from covey.security.key_file import write_key_file
from covey.system.files import sync_file
from covey.util.values import Value

from .certificate import Certificate
from .signing import SIGNATURE_SIZE, Signer, is_signed

JOURNAL_FILE = "journal"
_PURPOSE = "journal 1"
_INITIAL_SIGNATURE = bytes(SIGNATURE_SIZE)
"""Takes the place of the previous signature for the first line."""


class JournalEntry(Value):
    """One command, with everything needed to replay it."""

    _hidden_fields: ClassVar = frozenset({"certificates"})

    action: str
    """`approved`, `revoked`, `merged`, `confirmed`, `rotated`, or `began` for the state before the journal."""
    time: int
    """Unix seconds, by the clock of the authority's machine."""
    names: tuple[str, ...] = ()
    """The names of the affected members."""
    certificates: tuple[bytes, ...] = ()
    """The certificates that are valid from then on."""
    revoked: frozenset[bytes] = frozenset()
    """Ids of keys and certificates that are revoked from then on."""
    number: int = 0
    """The number of the revocation list after this command."""

    def encode(self) -> bytes:
        """Return the entry as JSON."""
        fields = {
            "action": self.action,
            "time": self.time,
            "names": self.names,
            "list": self.number,
            "revoked": sorted(revoked_id.hex() for revoked_id in self.revoked),
            "certificates": [certificate.hex() for certificate in self.certificates],
        }
        return json.dumps(fields).encode("ascii")

    @classmethod
    def decode(cls, data: bytes) -> JournalEntry:
        """Return the entry in a line. Raises ValueError if it is malformed."""
        try:
            found: dict[str, Any] = json.loads(data)
            return cls(
                str(found["action"]),
                int(found["time"]),
                tuple(map(str, found["names"])),
                tuple(bytes.fromhex(text) for text in found["certificates"]),
                frozenset(bytes.fromhex(text) for text in found["revoked"]),
                int(found["list"]),
            )
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError("not an entry of a journal") from error

    def members(self) -> list[Certificate]:
        """Return the decoded certificates. Raises ProtocolError if one is malformed."""
        return [Certificate.decode(certificate) for certificate in self.certificates]


class Journal:
    """The journal in an authority's folder, read once. Raises KeyFileError if it cannot be read.

    `public_keys` are all keys that the authority has had, 32 bytes each, the current one last.
    """

    def __init__(self, folder: str, public_keys: Sequence[bytes]) -> None:
        self.path = os.path.join(folder, JOURNAL_FILE)
        self.entries: list[JournalEntry] = []
        self.signatures: list[bytes] = []
        """The signatures of all lines; each covers all lines before it."""
        self.faults: list[str] = []
        """Descriptions of changes that were made without the authority's key."""
        try:
            with open(self.path, "rb") as file:
                content = file.read()
        except FileNotFoundError:
            content = b""
        except OSError as error:
            raise KeyFileError(self.path, reason_of(error)) from error
        self._size = content.rfind(b"\n") + 1
        """Offset of the end of the last complete line. Anything after it is an interrupted write."""
        predecessors = [_INITIAL_SIGNATURE]
        keys = list(public_keys)
        for number, line in enumerate(content[: self._size].splitlines(), 1):
            text, _, digits = line.rpartition(b"\t")
            try:
                signature = bytes.fromhex(digits.decode("ascii"))
                # If this line is unreadable, the next one chains either to it or, if added since, to an earlier one.
                predecessors.append(signature)
                entry = JournalEntry.decode(text)
                entry.members()
            except ValueError, ProtocolError:
                self.faults.append(f"line {number} cannot be read")
                continue
            signed_by = _find_signer(keys, signature, predecessors[:-1], text)
            if signed_by is None:
                self.faults.append(f"line {number} was changed, or a line before it was removed")
            else:
                del keys[: keys.index(signed_by)]  # Only a valid line shows that the older keys are retired.
                self.entries.append(entry)
            self.signatures.append(signature)
            predecessors = [signature]

    def certificates(self) -> list[Certificate]:
        """Return the certificates of all entries."""
        return [certificate for entry in self.entries for certificate in entry.members()]

    def add(self, entry: JournalEntry, signer: Signer) -> None:
        """Append an entry and sync it to disk. On failure, raise KeyFileError and leave the journal unchanged."""
        text = entry.encode()
        previous = self.signatures[-1] if self.signatures else _INITIAL_SIGNATURE
        signature = signer.sign(_PURPOSE, previous + text)
        line = text + b"\t" + signature.hex().encode("ascii") + b"\n"
        if not os.path.lexists(self.path):
            # Under sudo, this gives the file to the owner of the folder, like the authority's other files.
            write_key_file(self.path, "", secret=True, overwrite=False)
        with as_key_file_error(self.path), open(os.open(self.path, os.O_WRONLY), "wb", buffering=0) as file:
            file.truncate(self._size)
            file.seek(self._size)
            try:
                if file.write(line) != len(line):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self.path)
                sync_file(file.fileno())
            except BaseException:
                file.truncate(self._size)
                raise
        self._size += len(line)
        self.entries.append(entry)
        self.signatures.append(signature)


def _find_signer(keys: list[bytes], signature: bytes, predecessors: list[bytes], text: bytes) -> bytes | None:
    """Return the key that signed a line as the successor of one of these signatures, if any did."""
    for key in keys:
        if any(is_signed(key, signature, _PURPOSE, before + text) for before in predecessors):
            return key
    return None
