"""libzmq's CURVE and PLAIN socket options, and authentication by the program's ZAP handler."""

from functools import partial
from typing import Any

from zmq.constants import SecurityMechanism, SocketOption

import covey
from covey.errors import OptionError
from covey.security.curve.keys import CurveKeys
from covey.security.mechanism import AuthenticationReply, AuthenticationRequest, Security
from covey.security.null import Null
from covey.security.sodium import public_key_of
from covey.security.z85 import decode_z85, encode_z85
from covey.transports.authentication import HandlerPolicy, with_authenticator
from covey.transports.zap import ZAP_ENDPOINT, read_reply, request_frames

from .context import ContextState

_KEYS = (SocketOption.CURVE_PUBLICKEY, SocketOption.CURVE_SECRETKEY, SocketOption.CURVE_SERVERKEY)
_DEFAULTS: dict[int, Any] = {
    SocketOption.CURVE_SERVER: 0,
    SocketOption.PLAIN_SERVER: 0,
    **dict.fromkeys(_KEYS, b""),
    SocketOption.PLAIN_USERNAME: b"",
    SocketOption.PLAIN_PASSWORD: b"",
}
_KEY_SIZE = 32
_TEXT_SIZE = 40


class Credentials:
    """A socket's security options, keyed by number.

    Attributes:
        mechanism: the current value of `zmq.MECHANISM`.
        enforces_domain: the current value of `zmq.ZAP_ENFORCE_DOMAIN`.
    """

    def __init__(self, context_state: ContextState) -> None:
        self._context_state = context_state
        self._values = dict(_DEFAULTS)
        self._policy = HandlerPolicy()
        self.mechanism = SecurityMechanism.NULL
        self.enforces_domain = False

    def __contains__(self, option: int) -> bool:
        return option in self._values

    def __getitem__(self, option: int) -> Any:
        return self._values[option]

    def __setitem__(self, option: int, value: Any) -> None:
        """Set an option; as in libzmq, the last option set determines the mechanism.

        Raises:
            ValueError: the value is not a key.
        """
        if option in _KEYS:
            value = _key_text(value)
        self._values[option] = value
        if option == SocketOption.CURVE_SERVER or option in _KEYS:
            self.mechanism = SecurityMechanism.CURVE
        else:
            self.mechanism = SecurityMechanism.PLAIN
        if option in (SocketOption.CURVE_SERVER, SocketOption.PLAIN_SERVER) and not value:
            self.mechanism = SecurityMechanism.NULL

    def security(self, socket: Any) -> Security:
        """Return covey's security object for new connections of a socket."""
        values = self._values
        # As in libzmq, an endpoint keeps the options that the socket had when it was bound or connected.
        authenticate = partial(self._authenticate, socket.zap_domain, self.enforces_domain)
        if self.mechanism == SecurityMechanism.CURVE:
            secret = decode_z85(values[SocketOption.CURVE_SECRETKEY])
            keys = CurveKeys(public_key_of(secret), secret)
            if values[SocketOption.CURVE_SERVER]:
                return covey.CurveServer(keys, authenticator=authenticate)
            server_key = values[SocketOption.CURVE_SERVERKEY].decode()
            try:
                return covey.CurveClient(keys, server_key)
            except OptionError:  # No server has such a key: as in libzmq, connecting never succeeds.
                return covey.CurveClient(keys, CurveKeys.generate().public)
        if self.mechanism == SecurityMechanism.PLAIN:
            if values[SocketOption.PLAIN_SERVER]:
                return covey.PlainServer(authenticator=authenticate)
            user = values[SocketOption.PLAIN_USERNAME]
            password = values[SocketOption.PLAIN_PASSWORD]
            return covey.PlainClient(user.decode(), password.decode())
        return with_authenticator(Null(), authenticate) if socket.zap_domain else Null()

    async def _authenticate(
        self, domain: str, enforces_domain: bool, request: AuthenticationRequest
    ) -> AuthenticationReply:
        """Consult the context's ZAP handler, if the peer needs its consent."""
        handler = self._context_state.bound.get(ZAP_ENDPOINT)
        needs_consent = self._policy.is_needed(
            request.mechanism,
            has_domain=bool(domain),
            enforces_domain=enforces_domain,
            is_bound=handler is not None,
        )
        # Only a handler can check a password.
        if not needs_consent and request.mechanism != "PLAIN":
            return AuthenticationReply(200)
        if handler is None:
            # After a permanent failure, libzmq's clients would not try again when the handler has started.
            return AuthenticationReply(300, "there is no ZAP handler")
        async with covey.Req(linger=0) as req:
            req.warns_of_unsent = False  # The program knows nothing of this socket.
            await req.connect(handler.local(ZAP_ENDPOINT))
            await req.send_multipart(request_frames(request, domain))
            return read_reply([b"", *await req.recv_multipart()])


def _key_text(key: bytes) -> bytes:
    """Return a key in Z85; it may be given in Z85 or as 32 bytes."""
    if len(key) == _KEY_SIZE:
        return encode_z85(key).encode()
    text = key.rstrip(b"\0")
    if len(text) != _TEXT_SIZE:
        raise ValueError("a key has 32 bytes or 40 characters")
    decode_z85(text)  # This checks the characters.
    return text
