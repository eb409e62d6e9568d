"""A session with the JSON gateway of one etcd server, through aiohttp, whose errors are mapped to covey's."""

from __future__ import annotations

import asyncio
import errno
import re
import socket
import ssl
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, Self
from urllib.parse import urlsplit

from msgspec.structs import force_setattr

from covey.errors import (
    AuthenticationFailed,
    EndpointError,
    OptionError,
    PeerRefused,
    ProtocolError,
    ResourceError,
)
from covey.system.sockets import keep_alive
from covey.system.threads import to_thread
from covey.system.tls import verifying_context
from covey.transports.lookup import lookup, zoned_host
from covey.util import timeouts, timers
from covey.util.durations import check_duration
from covey.util.values import Value

from .wire import AUTHENTICATE, DEFAULT_TTL, MAX_RESPONSE_SIZE, decode_object

if TYPE_CHECKING:
    from aiohttp import ClientResponse, ClientSession
    from aiohttp.abc import AbstractResolver

_PORT = 2379


class EtcdStore(Value):
    """The address of an etcd cluster, and the credentials for it.

    Raises:
        EndpointError: an endpoint is not `http://HOST:PORT` or `https://HOST:PORT`.
        OptionError: a user without a password, certificate files without TLS, or a lifetime out of range.
    """

    _hidden_fields: ClassVar = frozenset({"password"})

    endpoints: tuple[str, ...]
    """`https://10.0.0.1:2379`, `10.0.0.1:2379` or `10.0.0.1`; servers of one cluster, of which the first to answer is
    used. One string may contain several, separated by commas. Without a scheme, a password or a certificate implies
    `https://`.
    """
    user: str = ""
    """Empty if the store needs none."""
    password: str = ""
    ca_file: str = ""
    """PEM file with the authorities that the store's certificate is checked against; empty for the system's."""
    cert_file: str = ""
    """PEM file with our certificate, if the store requires one."""
    key_file: str = ""
    """PEM file with its private key."""
    ttl: int = DEFAULT_TTL
    """Seconds after which the record of a dead node expires."""

    def __post_init__(self) -> None:
        if isinstance(self.endpoints, str):
            force_setattr(self, "endpoints", (self.endpoints,))
        # A password may contain commas, so this check precedes the splitting.
        if "@" in (joined := ",".join(self.endpoints)):
            raise EndpointError(
                f"...@{joined.rpartition('@')[2]}",
                "an etcd endpoint cannot contain credentials; set COVEY_ETCD_USER and COVEY_ETCD_PASSWORD",
            )
        written = [url for several in self.endpoints for url in several.split(",") if url.strip()]
        if not written:
            raise OptionError("etcd", "must name at least one endpoint")
        urls = tuple(_url(url, tls=self.wants_tls or bool(self.password)) for url in written)
        force_setattr(self, "endpoints", urls)
        if bool(self.user) != bool(self.password):
            raise OptionError("etcd", "needs both a user and a password, or neither")
        if bool(self.cert_file) != bool(self.key_file):
            raise OptionError("etcd", "needs both a certificate and its key, or neither")
        if self.wants_tls and not any(url.startswith("https:") for url in urls):
            raise OptionError("etcd", "needs https:// endpoints if there are certificates")
        check_duration("etcd ttl", self.ttl, at_least=2, at_most=3600, is_required=True)

    @property
    def wants_tls(self) -> bool:
        """Whether certificates were given."""
        return bool(self.ca_file or self.cert_file)


def _url(text: str, *, tls: bool) -> str:
    """Return an endpoint as `scheme://host:port`."""
    url = text.strip().rstrip("/")
    if "://" not in url:
        url = f"{'https' if tls else 'http'}://{url}"
    shown = re.sub(r"\?.*", "?...", text)  # A query may contain a password.
    invalid = EndpointError(shown, "an etcd endpoint must be http://HOST:PORT or https://HOST:PORT")
    try:
        parts = urlsplit(url)
        host = parts.hostname
        port = parts.port or _PORT
    except ValueError:
        raise invalid from None
    if parts.scheme not in ("http", "https") or not host or parts.path or parts.query:
        raise invalid
    if ":" in host:
        host = f"[{host}]"
    return f"{parts.scheme}://{host}:{port}"


_NAME_MISMATCH = (62, 63, 64)
"""OpenSSL's codes for certificates issued to another host, e-mail or IP address."""
_NOT_VALID_NOW = (9, 10)
"""Its codes for certificates that are not yet valid, or expired."""
_CERTIFICATE_ALERT = re.compile(r"alert (bad certificate|certificate|unknown ca)")
"""Matches OpenSSL's text for the alerts with which a server refuses a client."""
_RESETS = (errno.ECONNRESET, errno.EPIPE)
_USE_TLS = "if it uses TLS, write https://"
_RTT_SAMPLES = 4
"""Calls of which the fastest counts as the round trip, because a new connection or a login prolongs a single one."""
SLOW_ROUND_TRIP = 2.0
"""Seconds of the longest round trip that has to work. The first connection is made before any is measured, so its
timeout assumes this one."""
_UNAUTHENTICATED = 16
_EXHAUSTED = 8
_DENIED = 7
"""gRPC status codes."""
_HAS_LEADER = {"Grpc-Metadata-hasleader": "true"}
"""Header that makes a server end a watch if it loses quorum and so stops receiving changes."""
_KEEPALIVE = {"idle": 5, "interval": 2, "count": 3}
"""TCP keepalive: idle seconds, interval in seconds, number of probes. A watch may be silent for hours, so only these
probes detect that the server's machine is gone."""


class ResponseTooLarge(ProtocolError):
    """A response, or one line of it, exceeds our limit or the gateway's."""


class NotPermitted(AuthenticationFailed):
    """The user's roles do not permit this."""


class StoreFull(PeerRefused):
    """The store is full."""


class HistoryLost(PeerRefused):
    """The store no longer has the requested revision."""


class Gateway:
    """Calls one server of a cluster, from `__aenter__` to `__aexit__`.

    Args:
        round_trip: the seconds of a round trip to assume until a call has been answered.

    Raises:
        AuthenticationFailed: on entry or in a call, if the user, password or certificate was rejected, or the token
            expired.
        OptionError: on entry, if a certificate file is missing or not in PEM format.
        ResourceError: the server cannot be reached, or its certificate is not trusted.
        ProtocolError: the response is not from etcd.
        PeerRefused: the server refuses a call.
    """

    def __init__(self, store: EtcdStore, url: str, round_trip: float = 0.0) -> None:
        self.url = url
        self._assumed_round_trip = round_trip
        self._durations: deque[float] = deque(maxlen=_RTT_SAMPLES)
        self._store = store
        self._session: ClientSession | None = None

    @property
    def round_trip(self) -> float:
        """The seconds of a round trip to the server, at most; 0 until it has answered."""
        return min(self._durations, default=0.0)

    @property
    def _timeout(self) -> float:
        return timeouts.ETCD_REQUEST.at(self.round_trip or self._assumed_round_trip)

    async def __aenter__(self) -> Self:
        context = await to_thread(_load_client, self._store, tls=self.url.startswith("https:"))
        import aiohttp

        timeout = aiohttp.ClientTimeout(total=None, sock_connect=timeouts.ETCD_REQUEST.at(SLOW_ROUND_TRIP))
        connector = aiohttp.TCPConnector(ssl=context if context is not None else True, resolver=_resolver())
        self._session = aiohttp.ClientSession(self.url, timeout=timeout, connector=connector)
        try:
            if self._store.user:
                await self._authenticate()
        except BaseException:
            await self._session.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._session is not None:
            await self._session.close()

    async def call(self, path: str, request: Mapping[str, object]) -> dict[str, Any]:
        """Return the response to a request, or its first line if there are several; log in again if necessary."""
        try:
            return await self._call(path, request)
        except AuthenticationFailed as error:
            if not self._store.user or path == AUTHENTICATE or isinstance(error, NotPermitted):
                raise
        await self._authenticate()  # Tokens expire, by default after five minutes.
        return await self._call(path, request)

    async def _call(self, path: str, request: Mapping[str, object]) -> dict[str, Any]:
        clock = asyncio.get_running_loop().time
        started_at = clock()
        timeout = self._timeout
        try:
            async with timers.timeout(timeout), self.stream(path, request) as lines:
                async for line in lines:
                    self._durations.append(clock() - started_at)
                    response = decode_object(line)
                    if "error" in response:  # A streaming call may fail after its status has been sent.
                        raise _error_of(line, 200)
                    return response
        except TimeoutError:
            raise ResourceError(self.url, f"no response within {timeout:.0f} s") from None
        raise ProtocolError(f"etcd: empty response to {path}")

    @asynccontextmanager
    async def stream(self, path: str, request: Mapping[str, object]) -> AsyncIterator[AsyncIterator[bytes]]:
        """Send a request, and yield the lines of the response as they arrive."""
        import aiohttp

        assert self._session is not None, "the gateway must be entered first"
        try:
            async with self._session.post(
                path, json=request, headers=_HAS_LEADER, allow_redirects=False
            ) as response:
                _keep_alive(response)
                if response.status != 200:
                    raise _error_of(await response.content.read(4096), response.status)
                async with aclosing(_lines(response)) as lines:
                    yield lines
        except aiohttp.ClientConnectorCertificateError as error:
            raise self._certificate_error(error.certificate_error) from error
        except aiohttp.ClientSSLError as error:
            advice = (
                self._advice(error) or "if it has no TLS, write http://, which sends any password unencrypted"
            )
            raise ResourceError(self.url, f"TLS has failed ({error.os_error})", advice=advice) from error
        except aiohttp.ClientPayloadError as error:
            raise ResourceError(self.url, "the connection broke") from error
        except aiohttp.ClientError as error:
            reason = str(error) or type(error).__name__
            raise ResourceError(self.url, reason, advice=self._advice(error)) from error
        except OSError as error:
            if isinstance(error, TimeoutError):
                raise
            raise ResourceError.of(self.url, error) from error

    def _advice(self, error: Exception) -> str:
        """Return the likely remedy for a server that ends the connection; empty if none is known."""
        import aiohttp

        is_closed = (
            isinstance(error, aiohttp.ServerDisconnectedError) or getattr(error, "errno", 0) in _RESETS
        )
        # With TLS 1.3, the server checks our certificate after the handshake, and its reset may overtake the alert.
        is_closed_at_once = is_closed and not self._durations
        if self.url.startswith("http:"):
            return _USE_TLS if is_closed_at_once else ""
        if not is_closed_at_once and not _CERTIFICATE_ALERT.search(str(error)):
            return ""
        if self._store.cert_file:
            return f"check that it accepts the client certificate {self._store.cert_file} (cert_file, COVEY_ETCD_CERT)"
        return "if it requires a client certificate, set COVEY_ETCD_CERT and COVEY_ETCD_KEY (cert_file, key_file)"

    def _certificate_error(self, error: Exception) -> ResourceError:
        """Return the error for a server's certificate that fails verification."""
        reason = getattr(error, "verify_message", "") or str(error)
        code = getattr(error, "verify_code", 0)
        if code in _NAME_MISMATCH:
            what = "is for another name"
            advice = "use a name or address that it contains"
        elif code in _NOT_VALID_NOW:
            what = "is out of date"
            advice = "renew it, or set this machine's clock"
        else:
            trusted = self._store.ca_file or "the system's certificates"
            what = f"is not signed by {trusted}"
            advice = "name the file of the authority that signed it (ca_file, COVEY_ETCD_CA)"
        return ResourceError(self.url, f"its certificate {what} ({reason})", advice=advice)

    async def _authenticate(self) -> None:
        assert self._session is not None
        credentials = {"name": self._store.user, "password": self._store.password}
        self._session.headers.pop("Authorization", None)  # An expired token would make the login fail.
        try:
            token = (await self.call(AUTHENTICATE, credentials)).get("token")
        except PeerRefused as error:
            if "not enabled" in error.reason:
                return
            raise AuthenticationFailed(f"{self.url}: {error.reason}") from error
        if not isinstance(token, str) or not token.isprintable():
            raise ProtocolError("etcd: the response to the login has no token")
        self._session.headers["Authorization"] = token


def _resolver() -> AbstractResolver:
    """Return a resolver that uses `lookup`; aiohttp's own can block the whole program."""
    from aiohttp.abc import AbstractResolver, ResolveResult

    class Resolver(AbstractResolver):
        async def resolve(
            self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
        ) -> list[ResolveResult]:
            results = []
            for address in await lookup(host, port, family=family):
                found = address[0]
                numeric = zoned_host(address)
                results.append(
                    ResolveResult(hostname=host, host=numeric, port=port, family=found, proto=0, flags=0)
                )
            return results

        async def close(self) -> None:
            """Do nothing: there are no resources to release."""

    return Resolver()


async def _lines(response: ClientResponse) -> AsyncGenerator[bytes]:
    """Yield whole lines of at most `MAX_RESPONSE_SIZE` bytes; the last one may lack its line break."""
    buffer = bytearray()
    async for chunk in response.content.iter_any():
        searched = len(buffer)
        buffer += chunk
        while (end := buffer.find(b"\n", searched)) >= 0:
            line = bytes(memoryview(buffer)[:end])
            del buffer[: end + 1]
            searched = 0
            if line.strip():
                yield line
        if len(buffer) > MAX_RESPONSE_SIZE:
            raise ResponseTooLarge(f"etcd: a response of more than {MAX_RESPONSE_SIZE} bytes")
    if buffer.strip():
        yield bytes(buffer)


def _keep_alive(response: ClientResponse) -> None:
    """Let the kernel detect that the other machine is gone."""
    transport = response.connection.transport if response.connection is not None else None
    if transport is not None:
        sock = transport.get_extra_info("socket")
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        keep_alive(sock, **_KEEPALIVE)


def _error_of(body: bytes, status: int) -> PeerRefused | AuthenticationFailed | ProtocolError:
    """Return the error for a response that reports a failure."""
    try:
        response = decode_object(body)
    except ProtocolError:
        if status == 404:
            return ProtocolError("etcd: its JSON gateway is off; start it with --enable-grpc-gateway=true")
        if status == 400 and b"CommonName" in body:
            return ProtocolError(
                "etcd: its JSON gateway refuses a client certificate with a common name while authentication is "
                "enabled; issue one without a CN"
            )
        if status == 400 and b"HTTPS server" in body:
            return ProtocolError(f"etcd: it refuses plain HTTP; {_USE_TLS}")
        return ProtocolError(
            f"etcd: unexpected HTTP status {status}; is this the address of etcd's JSON gateway?"
        )
    if isinstance(response.get("error"), dict):  # Streaming calls, such as the renewal of a lease, nest it.
        response = response["error"]
    code = response.get("code", response.get("grpc_code"))
    reason = str(response.get("message") or response.get("error"))[:200]
    if code == _DENIED:
        return NotPermitted(f"etcd: {reason}")
    # A JWT becomes invalid when any user or role changes, but etcd does not report that as a failed authentication.
    needs_login = "user name is empty" in reason or "revision of auth store is old" in reason
    if code == _UNAUTHENTICATED or needs_login:
        return AuthenticationFailed(f"etcd: {reason}")
    if "has been compacted" in reason:
        return HistoryLost(reason)
    if "message larger than max" in reason:
        return ResponseTooLarge(f"etcd: {reason}")
    if code == _EXHAUSTED:
        return StoreFull(reason)
    return PeerRefused(reason)


def _load_client(store: EtcdStore, *, tls: bool) -> ssl.SSLContext | None:
    """Import the client and read certificates, outside of the event loop's thread."""
    import aiohttp  # noqa: F401

    if not tls:
        return None

    def refuse_passphrase() -> NoReturn:
        """Keep OpenSSL from prompting on the terminal at every attempt."""
        remedy = f"decrypt it with `openssl pkey -in {store.key_file} -out FILE`"
        raise OptionError("etcd", f"{store.key_file} (key_file, COVEY_ETCD_KEY) has a passphrase; {remedy}")

    files = store.ca_file
    try:
        context = verifying_context(cafile=store.ca_file or None)
        if store.cert_file:
            files = f"{store.cert_file} or {store.key_file}"
            context.load_cert_chain(store.cert_file, store.key_file, refuse_passphrase)
    except OSError as error:
        raise OptionError("etcd", f"{files}: {error.strerror or error}") from error
    return context
