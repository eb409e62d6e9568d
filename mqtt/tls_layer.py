"""Server-side TLS between an asyncio transport and a protocol.

asyncio's own TLS allocates 256 KiB for each connection, and does the handshake before a protocol can refuse the
address or learn why it failed.
"""

import asyncio
import hashlib
import ssl
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Any

_RECORD_SIZE = 16 << 10
_WRITE_SIZE = 4 * _RECORD_SIZE
"""OpenSSL never shrinks the memory buffer of a connection, so data is passed through it in small pieces."""
_MAX_HANDSHAKE = 2 * _RECORD_SIZE
"""Maximum bytes that a client may send during the handshake. OpenSSL alone would buffer 128 KiB."""
_HELLO_HEADERS = struct.Struct("!B2xHI")
"""The type and length of a record, and the type and length of its first message."""
_RECORD_HEADER_SIZE = 5
_MESSAGE_HEADER_SIZE = 4
_RETRY_REQUEST = hashlib.sha256(b"HelloRetryRequest").digest()
"""The random value of a ServerHello that asks for a second ClientHello (RFC 8446, section 4.1.3)."""
HANDSHAKE_RECORD = 0x16
"""The record type of a handshake, and so the first byte of a TLS connection."""


class _HandshakeLimits:
    """Checks the size of a handshake, and the sizes that ClientHellos announce, since OpenSSL allocates those at once.

    Attributes:
        hellos: how many ClientHellos the server expects. Later messages may be encrypted, and are not checked.
    """

    def __init__(self) -> None:
        self.hellos = 1
        self._fits: list[bool] = []
        """Whether each of the first two messages is small enough."""
        self._head = b""
        self._size = 0
        self._record_left = 0
        self._message_left = 0

    def feed(self, data: bytes) -> None:
        """Track the records that the client sends."""
        self._size += len(data)
        data = self._head + data
        at = self._record_left
        while at + _HELLO_HEADERS.size <= len(data) and len(self._fits) < 2:
            kind, size, message = _HELLO_HEADERS.unpack_from(data, at)
            if kind == HANDSHAKE_RECORD:
                if self._message_left <= 0:  # A new message begins; other records continue a fragmented one.
                    length = message & 0xFFFFFF  # The first byte is the message's type.
                    has_whole_header = size >= _MESSAGE_HEADER_SIZE
                    self._fits.append(has_whole_header and length <= _RECORD_SIZE)
                    self._message_left = _MESSAGE_HEADER_SIZE + length
                self._message_left -= size
            at += _RECORD_HEADER_SIZE + size
        self._head = data[at : at + _HELLO_HEADERS.size]
        self._record_left = max(0, at - len(data))

    @property
    def are_exceeded(self) -> bool:
        return self._size > _MAX_HANDSHAKE or not all(self._fits[: self.hellos])


class TlsLayer(asyncio.Protocol):
    """The protocol of a TCP transport, and the transport of another protocol.

    The inner protocol's `connection_made` is called before the handshake, so that it can refuse the address and set a
    deadline. It must not write before it has received data.

    Args:
        context: the server's TLS settings.
        inner: gets the decrypted data.
        on_failure: called with a readable reason when the handshake fails, before the connection is closed.
        charge: called with the size of the handshake's data; the connection is aborted if it returns False.
    """

    def __init__(
        self,
        context: ssl.SSLContext,
        inner: asyncio.Protocol,
        on_failure: Callable[[str], None],
        charge: Callable[[int], bool] = lambda _size: True,
    ) -> None:
        self._context = context
        self._inner = inner
        self._on_failure = on_failure
        self._charge = charge
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls: ssl.SSLObject | None = None
        self.is_established = False
        self._limits = _HandshakeLimits()
        self._transport: Any = None

    # -- as a protocol

    def connection_made(self, transport: Any) -> None:
        """Start the inner protocol."""
        self._transport = transport
        self._inner.connection_made(self)  # type: ignore[arg-type]

    def connection_lost(self, exc: Exception | None) -> None:
        """Propagate the loss of the connection."""
        self._tls = None
        self._inner.connection_lost(exc)

    def eof_received(self) -> None:
        """Propagate EOF. TLS has no half-open connections, so the transport closes."""
        self._inner.eof_received()

    def pause_writing(self) -> None:
        """Propagate backpressure."""
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        """Propagate the release of backpressure."""
        self._inner.resume_writing()

    def data_received(self, data: bytes) -> None:
        """Decrypt data for the inner protocol."""
        if not self.is_established:
            has_room = self._charge(min(len(data), _RECORD_SIZE))
            if not has_room:
                self.abort()
                return
        if self._tls is None:
            self._tls = self._context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        parts: list[bytes] = []
        is_open = True
        # Small pieces keep OpenSSL's buffer small; see `_WRITE_SIZE`.
        for start in range(0, len(data), _RECORD_SIZE):
            is_open = self._decrypt(self._tls, data[start : start + _RECORD_SIZE], parts)
            if not is_open:
                break
        self._flush()
        if is_open and not self.is_established:  # A second ClientHello may have come with the first.
            is_open = self._check_handshake_size()
        if parts:
            self._inner.data_received(b"".join(parts))
        if not is_open:
            self._inner.eof_received()
            self.close()

    def _decrypt(self, tls: ssl.SSLObject, data: bytes, parts: list[bytes]) -> bool:
        """Append the plaintext of complete records; return whether the connection stays open."""
        if not self.is_established:
            self._limits.feed(data)
            is_within_limits = self._check_handshake_size()
            if not is_within_limits:
                return False
        self._incoming.write(data)
        try:
            if not self.is_established:
                tls.do_handshake()
                self.is_established = True
            while part := tls.read(_RECORD_SIZE):
                parts.append(part)
                if not self._incoming.pending:
                    return True
        except ssl.SSLWantReadError:
            return True
        except ssl.SSLError as error:
            if not self.is_established:
                self._on_failure(f"the TLS handshake failed: {_explain(error)}")
        return False

    def _check_handshake_size(self) -> bool:
        """Return whether the handshake is within its limits, and report it if not."""
        if self._limits.are_exceeded:
            self._on_failure("the TLS handshake is too large")
        return not self._limits.are_exceeded

    # -- as a transport

    def write(self, data: bytes) -> None:
        """Encrypt and send data."""
        if self._tls is None or self._transport.is_closing():
            return
        view = memoryview(data)
        records = []
        try:
            for start in range(0, len(view), _WRITE_SIZE):
                self._tls.write(view[start : start + _WRITE_SIZE])
                records.append(self._outgoing.read())
        except ssl.SSLError:
            self.abort()
            return
        self._transport.write(b"".join(records))

    def writelines(self, parts: list[bytes]) -> None:
        """Encrypt and send several pieces of data."""
        self.write(b"".join(parts))

    def can_write_eof(self) -> bool:
        """Return False: half-close is not supported over TLS."""
        return False

    def close(self) -> None:
        """Send what is buffered and close, without waiting for the client's close_notify."""
        if self._tls is not None and self.is_established and not self._transport.is_closing():
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()
        self._transport.close()

    def abort(self) -> None:
        """Close at once."""
        self._transport.abort()

    def get_protocol(self) -> asyncio.Protocol:
        """Return the inner protocol."""
        return self._inner

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return what the TCP transport knows, or the `sslcontext`."""
        return self._context if name == "sslcontext" else self._transport.get_extra_info(name, default)

    def __getattr__(self, name: str) -> Any:
        """Delegate flow control and `is_closing` to the TCP transport."""
        return getattr(self._transport, name)

    def _flush(self) -> None:
        if self._outgoing.pending and not self._transport.is_closing():
            data = self._outgoing.read()
            if not self.is_established and _RETRY_REQUEST in data:
                self._limits.hellos = 2
            self._transport.write(data)


def _explain(error: ssl.SSLError) -> str:
    reason = getattr(error, "reason", None) or "UNKNOWN_ERROR"
    if "CERTIFICATE_EXPIRED" in reason:
        return "by the client's clock, this machine's certificate has expired; restart this command after a renewal"
    if "UNKNOWN_CA" in reason or "CERTIFICATE" in reason:
        return "the client does not accept this machine's certificate; check its CA file and the host name it uses"
    if reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG"):
        return "the client does not use TLS"
    if reason in ("UNSUPPORTED_PROTOCOL", "VERSION_TOO_LOW"):
        return "the client does not support TLS 1.2"
    return reason.lower().replace("_", " ")
