"""The encryption of a comparison between two memberships, whichever secrets they have.

Spec: `docs/internals/wire/members.md`.
"""

from hmac import compare_digest, digest
from typing import Final

from covey.errors import ProtocolError

from ..member_record import MAX_ROSTER_SIZE, MemberRecord
from ..noise.ciphers import GATE_SIZE, MAX_MESSAGE, TAG_SIZE, suite_by_names
from ..noise.handshakestate import CipherState, HandshakeState, StaticKey, XXpsk3
from ..secret import Secret
from .core import Entry, Random, decode

_PROLOGUE: Final = b"covey roster 1"
_PIECE_SIZE: Final = MAX_MESSAGE - TAG_SIZE
MAX_SEALED_SIZE: Final = (MAX_ROSTER_SIZE // _PIECE_SIZE + 1) * MAX_MESSAGE
"""Maximum size of a message after the handshake, in bytes."""
MAX_HANDSHAKE_SIZE: Final = 96
"""Size of the longest handshake message, which anybody can send."""


class Channel:
    """One end of a Noise connection. Methods raise ProtocolError for a forged message, or one of another list."""

    _sending: CipherState
    _receiving: CipherState

    def __init__(self, record: MemberRecord, mesh: str, random: Random, *, is_caller: bool) -> None:
        self._is_caller = is_caller
        self._gate_key = Secret(record.origin).derive("roster gate", mesh)
        self._is_first = True
        self._handshake = HandshakeState(
            XXpsk3,
            suite_by_names("ChaChaPoly", "BLAKE2s"),
            StaticKey(record.private_key),
            psk=Secret(record.origin).derive("roster psk", mesh),
            initiator=is_caller,
            prologue=_PROLOGUE,
            random=random,
        )

    @property
    def is_ready(self) -> bool:
        """Whether the handshake is complete. The caller writes its first and third message, and reads the second."""
        return self._handshake.is_complete

    def write_handshake(self) -> bytes:
        """Return the next message of the handshake."""
        message = self._handshake.write_message()
        if self._is_first:
            message += self._gate(message)
        self._advance()
        return message

    def read_handshake(self, message: bytes) -> None:
        """Handle the next message of the handshake."""
        if self._is_first:
            # An outsider is refused here, before it costs a key exchange or sees this membership's public key.
            gate = message[-GATE_SIZE:]
            message = message[:-GATE_SIZE]
            if not compare_digest(gate, self._gate(message)):
                raise ProtocolError("the caller has another list of members")
        self._handshake.read_message(message)
        self._advance()

    def _gate(self, message: bytes) -> bytes:
        return digest(self._gate_key, message, "sha256")[:GATE_SIZE]

    def _advance(self) -> None:
        self._is_first = False
        if not self.is_ready:
            return
        first, second = self._handshake.split()
        self._sending = first if self._is_caller else second
        self._receiving = second if self._is_caller else first

    def seal(self, content: bytes) -> bytes:
        """Encrypt a message, in pieces that Noise allows. The last piece is short, which reveals a truncation."""
        starts = range(0, len(content) + 1, _PIECE_SIZE)
        return b"".join(self._sending.encrypt(b"", content[at : at + _PIECE_SIZE]) for at in starts)

    def open(self, sealed: bytes) -> bytes:
        """Decrypt a message."""
        starts = range(0, len(sealed) + 1, MAX_MESSAGE)
        return b"".join(self._receiving.decrypt(b"", sealed[at : at + MAX_MESSAGE]) for at in starts)

    def open_chain(self, sealed: bytes) -> tuple[Entry, ...]:
        """Return the other end's entry and those of its inviters. Their signatures are checked when they are added."""
        chain = decode(self.open(sealed), tuple[Entry, ...], "a member's introduction")
        if not chain or chain[0].machine.key != self._handshake.remote_static:
            raise ProtocolError("a member has presented an entry that is not its own")
        return chain
