"""The encrypted connection between an inviting and a joining machine (`docs/internals/wire/joining.md`)."""

import asyncio
import os
from typing import Self

from covey.errors import ProtocolError
from covey.security.cpace import SHARE_SIZE, CodeExchange
from covey.security.sodium import NONCE_SIZE, AeadKey

from .code import Code

_MAGIC = b"CVP\x01"
_SESSION_SIZE = 16
_MAX_MESSAGE_BYTES = 4 << 20
"""Twice the size of a membership with the longest revocation list."""
MAX_FIRST_BYTES = 4096
"""Limits the first message, which arrives before the peer has proved that it knows the code."""
_LENGTH_SIZE = 4


class WrongCode(ProtocolError):
    """The other side has a different code."""


class PairingChannel:
    """A connection that is encrypted with a key derived from the code. Create it with `join` or `answer`.

    Every method raises an IncompleteReadError or OSError if the connection ends.
    """

    def __init__(
        self, streams: tuple[asyncio.StreamReader, asyncio.StreamWriter], key: bytes, *, is_initiator: bool
    ) -> None:
        self._reader, self._writer = streams
        initiator_key = AeadKey(key[:32])
        responder_key = AeadKey(key[32:])
        self._send_key = initiator_key if is_initiator else responder_key
        self._receive_key = responder_key if is_initiator else initiator_key
        self._sent = 0
        self._received = 0
        self.origin = ""
        """Where the peer connected from, for messages: `at ADDRESS` or `through SEED`."""

    @classmethod
    async def join(cls, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, code: Code) -> Self:
        """Perform the handshake as the joining machine.

        Raises:
            ProtocolError: the other side does not follow the protocol.
        """
        session = os.urandom(_SESSION_SIZE)
        exchange = CodeExchange(str(code).encode(), _MAGIC, session, os.urandom(SHARE_SIZE))
        writer.write(_MAGIC + session + exchange.share)
        key = exchange.key(await reader.readexactly(SHARE_SIZE), is_initiator=True)
        if key is None:
            raise ProtocolError("the inviting machine sent an invalid share")
        return cls((reader, writer), key, is_initiator=True)

    @classmethod
    async def answer(cls, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, code: Code) -> Self:
        """Perform the handshake as the inviting machine.

        Raises:
            ProtocolError: the other side does not follow the protocol.
        """
        hello = await reader.readexactly(len(_MAGIC) + _SESSION_SIZE + SHARE_SIZE)
        if not hello.startswith(_MAGIC):
            raise ProtocolError("the connection is not a join request")
        session = hello[len(_MAGIC) : -SHARE_SIZE]
        share = hello[-SHARE_SIZE:]
        exchange = CodeExchange(str(code).encode(), _MAGIC, session, os.urandom(SHARE_SIZE))
        key = exchange.key(share, is_initiator=False)
        if key is None:
            raise ProtocolError("the join request has an invalid share")
        writer.write(exchange.share)
        return cls((reader, writer), key, is_initiator=False)

    async def send(self, content: bytes) -> None:
        """Send a message.

        Raises:
            ProtocolError: it is too long.
        """
        sealed = self._send_key.seal(content, _MAGIC, _nonce(self._sent))
        if len(sealed) > _MAX_MESSAGE_BYTES:
            raise ProtocolError(f"a message of {len(content)} bytes is too long for an invitation")
        self._sent += 1
        self._writer.write(len(sealed).to_bytes(_LENGTH_SIZE) + sealed)
        await self._writer.drain()

    async def sealed(self, max_size: int = _MAX_MESSAGE_BYTES) -> bytes:
        """Wait for the next message, and return it still encrypted. Raises ProtocolError if it is too long."""
        size = int.from_bytes(await self._reader.readexactly(_LENGTH_SIZE))
        if size > max_size:
            raise ProtocolError(f"a message of {size} bytes is too long for an invitation")
        return await self._reader.readexactly(size)

    def open(self, sealed: bytes) -> bytes:
        """Decrypt a message.

        Raises:
            WrongCode: the other side has a different code, or the message was tampered with.
        """
        content = self._receive_key.open(sealed, _MAGIC, _nonce(self._received))
        if content is None:
            raise WrongCode("the other side has a different code")
        self._received += 1
        return content

    async def receive(self) -> bytes:
        """Wait for the next message, and return its content. Raises WrongCode, like `open`."""
        return self.open(await self.sealed())


def _nonce(number: int) -> bytes:
    return number.to_bytes(NONCE_SIZE)
