"""Limits unauthenticated clients and reports refusals, as the node does on its own ports."""

import time
from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from covey.mesh.events import Offence, Refused
from covey.mesh.trust.audit import Audit
from covey.messaging.admission import MAX_HALF_OPEN, Admission, HalfOpen
from covey.util.logs import get_logger

from ..protocol.packets import BAD_PASSWORD, QUOTA, PacketRefused
from .access import Access, Guest

_log = get_logger(__name__)
_MAX_HALF_OPEN_UNPROTECTED = 8 * MAX_HALF_OPEN
"""Anybody may connect to an open mesh, so a low limit would only hurt devices that all reconnect at the same time."""
_FREE_BYTES = 4096
"""Maximum bytes that a connection may send before it has authenticated: enough for TLS and an ordinary CONNECT."""
_SHARED_BYTES = 8 << 20
"""Additional bytes that all unauthenticated connections together may send."""
_MAX_REASON = 300
"""Maximum length of a report, which may quote a client."""
_TOO_MANY_FAILURES = "too many failed handshakes from this address"

Report = Callable[[Offence, str, str, str], None]
"""Takes the offence, the address, the authenticated name and the reason."""


class Handshake(Protocol):
    """A connection whose client has not authenticated yet."""

    address: str

    def abort(self) -> None:
        """Close the connection at once."""


class ClientAdmission:
    """Authenticates clients, and limits the resources that unauthenticated ones can use.

    Args:
        access: decides who may connect.
        report: in a protected mesh, the node's audit hook, which counts refusals and emits events; None in an
            open mesh.
    """

    def __init__(self, access: Access, report: Report | None = None) -> None:
        self._access = access
        self._is_protected = report is not None
        self._audit = Audit(_log_refusal)
        self._report = report or self._log_only
        self._failures = Admission()
        limit = MAX_HALF_OPEN if self._is_protected else _MAX_HALF_OPEN_UNPROTECTED
        self._half_open: HalfOpen[Handshake, Handshake] = HalfOpen(limit)
        self._received: dict[Handshake, int] = {}
        self._shared_bytes = 0

    def admits(self, address: str) -> bool:
        """Return whether an address may try to authenticate; a refusal is reported."""
        if self._failures.admits(address, time.monotonic()):
            return True
        self._report(Offence.HANDSHAKE, _source(address), "", _TOO_MANY_FAILURES)
        return False

    def authenticate(self, name: str, password: bytes, address: str) -> Guest:
        """Check a name and password, and return the authenticated client.

        Raises:
            PacketRefused: the password is wrong (BAD_PASSWORD), or the address has failed too often (QUOTA). This has
                been counted and reported.
        """
        if not self.admits(address):
            raise PacketRefused(QUOTA, _TOO_MANY_FAILURES)
        guest = self._access.admit(name, password)
        if isinstance(guest, str):
            self.failed(address, guest)
            raise PacketRefused(BAD_PASSWORD, guest)
        self._failures.succeeded(address)
        return replace(guest, address=address)

    # -- unfinished handshakes

    def begin(self, connection: Handshake) -> bool:
        """Register a new connection, evicting another one if there are too many; return False if it is refused."""
        if not self.admits(connection.address):
            return False
        evicted = self._half_open.eviction_candidate()
        if evicted is not None:
            self.end(evicted)
            self.failed(evicted.address, "too many connections have not sent CONNECT yet")
            evicted.abort()
        self._half_open.add(connection, connection, connection.address)
        self._received[connection] = 0
        return True

    def charge(self, connection: Handshake, size: int) -> bool:
        """Count bytes that are buffered for an unfinished handshake; return False if there is no room for them."""
        before = self._received.get(connection)
        if before is None:  # The connection's handshake is over.
            return True
        self._received[connection] = before + size
        excess = max(0, before + size - _FREE_BYTES)
        self._shared_bytes += excess - max(0, before - _FREE_BYTES)
        # A connection within its free bytes always passes, so that others cannot lock it out by using up the shared
        # ones.
        return not excess or self._shared_bytes <= _SHARED_BYTES

    def end(self, connection: Handshake) -> bool:
        """Unregister a connection; return whether its handshake was unfinished."""
        self._shared_bytes -= max(0, self._received.pop(connection, 0) - _FREE_BYTES)
        return self._half_open.pop(connection) is not None

    # -- reports

    def failed(self, address: str, reason: str = "") -> None:
        """Count a failed handshake against its address, and report it if there is a reason."""
        if self._is_protected:  # An open mesh has no password to guess.
            self._failures.failed(address, time.monotonic())
        if reason:
            self._report(
                Offence.HANDSHAKE, _source(address), "", f"MQTT or HTTP client: {reason}"[:_MAX_REASON]
            )

    def denied(self, guest: Guest, reason: str) -> None:
        """Report an action that a client is not permitted to take."""
        self._report(Offence.PERMISSION, _source(guest.address), guest.name[:80], reason[:_MAX_REASON])

    def warn(self, address: str, text: str) -> None:
        """Log what went wrong with a client, with rate limiting."""
        self._log_only(Offence.HANDSHAKE, _source(address), "", text[:_MAX_REASON])

    def _log_only(self, offence: Offence, source: str, who: str, reason: str) -> None:
        self._audit.note(offence, source, who, reason, time.monotonic())


def _source(address: str) -> str:
    """Put an IPv6 address in brackets, so that its last group is not mistaken for a port."""
    return f"[{address}]" if ":" in address else address


def _log_refusal(refused: Refused) -> None:
    times = f" ({refused.count} times)" if refused.count > 1 else ""
    _log.warning("%s: %s%s", refused.source or "MQTT", refused.reason, times)
