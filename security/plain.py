"""PLAIN: user name and password without encryption (RFC 24); for trusted networks only.

::

    client -> server   HELLO     user_length(1) user password_length(1) password
    server -> client   WELCOME
    client -> server   INITIATE  metadata
    server -> client   READY     metadata
"""

from collections.abc import Mapping
from typing import ClassVar, NoReturn

from covey.errors import HandshakeFailed, OptionError
from covey.util.marks import built_in

from .commands import HELLO, INITIATE, READY, WELCOME, decode_metadata, encode_metadata, make_command
from .handshake import CommandHandshake
from .mechanism import Authenticator, describe_authenticator
from .tracebacks import scrub_traceback

_MAX_FIELD_LENGTH = 255
_ERROR_HEAD = b"\x05ERROR"
_LIBZMQ_ERROR_HEAD = b"^RROR"
"""libzmq's PLAIN server sends this instead, and its client accepts nothing else.

In its C++, the escape in `"\\x05ERROR"` swallows the E.
"""


class PlainClient:
    """Sends a user name and password to the server in cleartext.

    Raises:
        OptionError: user or password is longer than 255 bytes of UTF-8.
    """

    __slots__ = ("_hello", "user")

    mechanism = "PLAIN"
    as_server = False
    authenticator = None

    @scrub_traceback
    def __init__(self, user: str, password: str) -> None:
        self.user = user
        self._hello = make_command(HELLO, _field("user", user) + _field("password", password))

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> PlainClientMechanism:
        """Return a fresh mechanism that will send `metadata`."""
        return PlainClientMechanism(self._hello, metadata)

    def __repr__(self) -> str:
        return f"PlainClient({self.user!r}, ...)"

    def __reduce__(self) -> NoReturn:
        raise TypeError("a PlainClient cannot be pickled: it holds a password")


@built_in
class PlainServer:
    """Checks each client's user name and password with `authenticator`, or else with the loop's ZAP handler (RFC 27).

    Without either, every client is refused.
    """

    __slots__ = ("authenticator",)

    mechanism = "PLAIN"
    as_server = True

    def __init__(self, authenticator: Authenticator | None = None) -> None:
        self.authenticator = authenticator

    def new_mechanism(self, metadata: Mapping[str, bytes]) -> PlainServerMechanism:
        """Return a fresh mechanism that will send `metadata`."""
        return PlainServerMechanism(metadata)

    def __repr__(self) -> str:
        return f"PlainServer({describe_authenticator(self.authenticator)})"


class PlainClientMechanism(CommandHandshake):
    """The client side of RFC 24."""

    name: ClassVar[str] = "PLAIN"

    def __init__(self, hello: bytes, metadata: Mapping[str, bytes]) -> None:
        super().__init__()
        self._initiate = make_command(INITIATE, encode_metadata(metadata))
        self._send(hello)
        self._expect(WELCOME, self._receive_welcome)

    def receive_command(self, body: bytes) -> None:
        """Process a handshake command body, accepting libzmq's misspelled ERROR too."""
        if body.startswith(_LIBZMQ_ERROR_HEAD):
            body = _ERROR_HEAD + body[len(_LIBZMQ_ERROR_HEAD) :]
        super().receive_command(body)

    def _receive_welcome(self, data: bytes) -> None:
        if data:
            raise HandshakeFailed(f"PLAIN: WELCOME with {len(data)} bytes of data")
        self._send(self._initiate)
        self._expect(READY, self._receive_ready)

    def _receive_ready(self, data: bytes) -> None:
        self._add_peer_metadata(decode_metadata(data))
        self._become_ready()

    def _accepted(self) -> None:
        raise AssertionError("a PLAIN client has no authenticator")  # pragma: no cover


class PlainServerMechanism(CommandHandshake):
    """The server side of RFC 24, which consults the authenticator after HELLO."""

    name: ClassVar[str] = "PLAIN"

    def __init__(self, metadata: Mapping[str, bytes]) -> None:
        super().__init__()
        self._ready = make_command(READY, encode_metadata(metadata))
        self._expect(HELLO, self._receive_hello)

    def next_command(self) -> bytes | None:
        """Return the next handshake command body to send, or None; ERROR has the only spelling that libzmq accepts."""
        body = super().next_command()
        if body is not None and body.startswith(_ERROR_HEAD):
            return _LIBZMQ_ERROR_HEAD + body[len(_ERROR_HEAD) :]
        return body

    def _receive_hello(self, data: bytes) -> None:
        user, rest = _split_field(data)
        password, rest = _split_field(rest)
        if rest:
            raise HandshakeFailed(f"PLAIN: {len(rest)} bytes after the password in HELLO")
        self._request_verdict((user, password))

    def _accepted(self) -> None:
        self._send(make_command(WELCOME))
        self._expect(INITIATE, self._receive_initiate)

    def _receive_initiate(self, data: bytes) -> None:
        self._add_peer_metadata(decode_metadata(data))
        self._send(self._ready)
        self._become_ready()


def _field(name: str, text: str) -> bytes:
    raw = text.encode("utf-8")
    if len(raw) > _MAX_FIELD_LENGTH:
        raise OptionError(name, f"must have at most {_MAX_FIELD_LENGTH} bytes; got {len(raw)}")
    return bytes((len(raw),)) + raw


def _split_field(data: bytes) -> tuple[bytes, bytes]:
    if not data or len(data) < 1 + data[0]:
        raise HandshakeFailed("PLAIN: truncated HELLO")
    stop = 1 + data[0]
    return data[1:stop], data[stop:]
