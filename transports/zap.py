"""Queries a ZAP handler, a REP or ROUTER socket bound to `inproc://zeromq.zap.01` in any thread of this process.

::

    request   "" "1.0" "1" domain address identity mechanism credential...
    reply     "" "1.0" "1" status text user-id metadata

Spec: RFC 27. Where libzmq deviates, covey follows libzmq: the request id is always 1, and `identity` is the accepting
socket's own routing id.
"""

import asyncio
from collections import deque

from covey.errors import ProtocolError
from covey.security.commands import decode_metadata
from covey.security.mechanism import AuthenticationReply, AuthenticationRequest
from covey.security.null import Null

from .inproc import InprocDialer, InprocTransport, loop_of
from .link import Link, LinkSettings, Message
from .transport import StreamOptions
from .zmtp.connection import ConnectionConfig
from .zmtp.events import PeerProperties

ZAP_ENDPOINT = "inproc://zeromq.zap.01"
_VERSION = b"1.0"
_REQUEST_ID = b"1"
_REPLY_FRAMES = 7
_STATUSES = {b"200": 200, b"300": 300, b"400": 400, b"500": 500}


def handler_is_bound() -> bool:
    """Return whether there is a ZAP handler."""
    return loop_of(ZAP_ENDPOINT) is not None


async def ask_handler(request: AuthenticationRequest) -> AuthenticationReply:
    """Return the handler's verdict. A malformed answer or a missing handler counts as a refusal."""
    handler_loop = loop_of(ZAP_ENDPOINT)
    if handler_loop is None:
        return AuthenticationReply(500, "there is no ZAP handler")
    if handler_loop is not asyncio.get_running_loop():
        return await asyncio.wrap_future(
            asyncio.run_coroutine_threadsafe(_query_in_this_loop(request), handler_loop)
        )
    return await _query_in_this_loop(request)


async def _query_in_this_loop(request: AuthenticationRequest) -> AuthenticationReply:
    query = _Query(request)
    query.start()
    try:
        return await query.reply
    finally:
        query.stop()


class _Query:
    """One request to the handler. Implements `LinkOwner`."""

    def __init__(self, request: AuthenticationRequest) -> None:
        self.reply: asyncio.Future[AuthenticationReply] = asyncio.get_running_loop().create_future()
        self._frames = [b"", *request_frames(request, request.domain)]
        config = ConnectionConfig(socket_type="DEALER", peer_types=frozenset(("REP", "ROUTER")))
        settings = LinkSettings(config, Null())
        self._dialer: InprocDialer = InprocTransport().dialer(ZAP_ENDPOINT, settings, StreamOptions(), self)
        self._link: Link | None = None

    def start(self) -> None:
        """Connect to the handler and send the request."""
        self._dialer.start()

    def stop(self) -> None:
        """Disconnect from the handler."""
        self._dialer.stop()
        if self._link is not None:
            self._link.close()

    def link_ready(self, link: Link, properties: PeerProperties) -> None:
        """Send the request."""
        self._link = link
        link.transmit(deque([self._frames]))

    def link_messages(self, link: Link, messages: list[Message]) -> None:
        """Handle the reply."""
        if not self.reply.done():
            self.reply.set_result(read_reply(messages[0]))

    def link_missed(self, count: int) -> None:
        """Do nothing: a ZAP handler does not publish."""

    def link_capacity(self) -> int:
        """Return enough capacity for the reply."""
        return 1

    def link_drained(self, link: Link) -> None:
        """Do nothing: there is nothing more to send."""

    def link_closed(self, link: Link, error: Exception | None) -> None:
        """Refuse the peer: there will be no reply."""
        if not self.reply.done():
            self.reply.set_result(AuthenticationReply(500, "the ZAP handler is gone"))


def request_frames(request: AuthenticationRequest, domain: str) -> list[bytes]:
    """Return the frames of a request, without the empty delimiter."""
    return [
        _VERSION,
        _REQUEST_ID,
        domain.encode(),
        request.address.encode(),
        request.identity,
        request.mechanism.encode(),
        *request.credentials,
    ]


def read_reply(message: Message) -> AuthenticationReply:
    """Return the verdict in a reply, which begins with the empty delimiter. A malformed one is a refusal."""
    if isinstance(message, bytes) or len(message) != _REPLY_FRAMES:
        return AuthenticationReply(500, "a ZAP reply must have 7 frames")
    empty, version, number, status, text, user, metadata = message
    answers_our_request = not empty and version == _VERSION and number == _REQUEST_ID
    if not answers_our_request or status not in _STATUSES:
        return AuthenticationReply(500, "malformed ZAP reply")
    try:
        properties = decode_metadata(metadata)
    except ProtocolError:
        return AuthenticationReply(500, "malformed metadata in the ZAP reply")
    return AuthenticationReply(
        _STATUSES[status], text.decode("utf-8", "replace"), user.decode("utf-8", "replace"), properties
    )
