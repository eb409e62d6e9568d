"""The hierarchy of covey's exceptions.

::

    CoveyError
    ├── UsageError                  the caller's mistake; retrying cannot help
    │   ├── EndpointError           an invalid address, or one that this socket cannot use
    │   ├── OptionError             an unknown option, or a value out of range
    │   ├── StateError              a call that the socket's state forbids (REQ: send, recv, send ...)
    │   ├── NotSupportedByType      e.g. recv on a SERVER socket, which has recv_from
    │   ├── MultipartMessage        recv() for a multipart message
    │   ├── MessageTooLarge         a message too large for a datagram or the receiver
    │   ├── KeyFileError            a secret or certificate file that is missing, unsafe or malformed
    │   ├── PermissionDenied        an action that this node's certificate does not permit
    │   └── InterfaceError          an interface that does not exist or cannot be used
    ├── ResourceError               an OS failure: port in use, no permission
    ├── InvalidValue                a received value that is invalid, or not of the requested type
    ├── NotStored                   no keeper has confirmed a value or deletion, or a holder failed to store it
    ├── TransferError               a file or folder that cannot be sent: too large, changing, or with a link out of it
    ├── IncompleteResult            a node that may hold values has not answered a read; a TimeoutError too
    ├── WouldBlock                  a *_nowait call that would have to wait
    ├── SocketClosed                the socket was closed before or during the call
    ├── NoRoute                     no peer with that routing id, uuid or name
    │   └── NoService               no node offers that service
    └── RemoteError                 the peer's misbehaviour or refusal
        ├── ProtocolError           the peer violated the protocol
        │   ├── HandshakeFailed     ... before the connection was ready
        │   │   ├── HandshakeTimeout    the peer did not finish the handshake in time
        │   │   └── MechanismMismatch   the peer wants another security mechanism
        │   ├── Tampered            encrypted traffic that was altered or replayed
        │   └── PgmError            an invalid PGM packet
        ├── AuthenticationFailed    the peer could not prove its identity
        ├── PeerRefused             the peer refused this end, and gave a reason
        └── CallFailed              a call that a service did not answer
            ├── ServiceError        ... because its handler failed; handlers may raise it
            ├── CallRefused         ... because its provider refused it
            ├── CallTimeout         ... in time; a TimeoutError too
            └── ProviderGone        ... because its provider is gone

Each error carries its details as attributes and builds its message from them. Control characters in the message are
escaped, because it may quote a peer; the attributes have the original text.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from errno import EINVAL
from typing import Any

from .util.escaping import printable
from .util.redaction import without_password

__all__ = [
    "AuthenticationFailed",
    "CallFailed",
    "CallRefused",
    "CallTimeout",
    "CoveyError",
    "EndpointError",
    "HandshakeFailed",
    "HandshakeTimeout",
    "IncompleteResult",
    "InterfaceError",
    "InvalidValue",
    "KeyFileError",
    "MechanismMismatch",
    "MessageTooLarge",
    "MultipartMessage",
    "NoRoute",
    "NoService",
    "NotStored",
    "NotSupportedByType",
    "OptionError",
    "PeerRefused",
    "PermissionDenied",
    "PgmError",
    "ProtocolError",
    "ProviderGone",
    "RemoteError",
    "ResourceError",
    "ServiceError",
    "SocketClosed",
    "StateError",
    "Tampered",
    "TransferError",
    "UsageError",
    "WouldBlock",
]


class CoveyError(Exception):
    """Base class of all covey errors."""

    def __str__(self) -> str:
        return printable(super().__str__())

    def __reduce__(self) -> tuple[Any, ...]:
        # Exception would call `__init__` with the message instead of the attributes
        return _restore, (type(self), self.args, vars(self))


def original_text(error: BaseException) -> str:
    """Return an error's message without the escaping, for formats that have their own, such as JSON."""
    return Exception.__str__(error) if type(error).__str__ is CoveyError.__str__ else str(error)


def _restore(kind: type[CoveyError], args: tuple[Any, ...], attributes: dict[str, Any]) -> CoveyError:
    error = kind.__new__(kind)
    error.args = args
    vars(error).update(attributes)
    return error


class UsageError(CoveyError):
    """The caller's mistake; retrying the same call cannot help."""


class EndpointError(UsageError):
    """An endpoint that is invalid, or that this socket cannot use. `errno` is the number that libzmq would report."""

    def __init__(self, endpoint: str, reason: str, errno: int = EINVAL) -> None:
        shown = without_password(endpoint)
        if shown != endpoint:  # The given reason may quote the password as a host or a port.
            reason = "an address cannot contain a user and a password"
        super().__init__(f"{shown!r}: {reason}")
        self.endpoint = shown
        self.reason = reason
        self.errno = errno


class OptionError(UsageError):
    """An option that does not exist, or an invalid value for an option."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(f"option {name!r}: {reason}")
        self.name = name
        self.reason = reason


class StateError(UsageError):
    """A call that the current state forbids (libzmq's EFSM)."""


class NotSupportedByType(UsageError):
    """A call that this socket type does not support (libzmq's ENOTSUP)."""

    def __init__(self, socket_type: str, operation: str) -> None:
        super().__init__(f"a {socket_type} socket cannot {operation}")
        self.socket_type = socket_type
        self.operation = operation


class MultipartMessage(UsageError):
    """`recv` was called for a multipart message, which stays queued for `recv_multipart`."""

    def __init__(self, frames: int) -> None:
        super().__init__(f"the next message has {frames} frames; read it with recv_multipart()")
        self.frames = frames


class MessageTooLarge(UsageError):
    """A message that its receivers would reject, or that does not fit in a datagram."""

    def __init__(self, size: int, limit: int, carrier: str = "a datagram, with the group's name,") -> None:
        super().__init__(f"{size} bytes is too large: {carrier} can have at most {limit}")
        self.size = size
        self.limit = limit


class KeyFileError(UsageError):
    """A secret or certificate file that is missing, unsafe or malformed; `advice`, if any, is included in `reason`."""

    def __init__(self, path: str, reason: str, advice: str = "") -> None:
        self.reason = _with_advice(reason, advice)
        super().__init__(f"{path}: {self.reason}")
        self.path = path
        self.advice = advice


class PermissionDenied(UsageError):
    """An action that this node's certificate does not permit; only the authority can change that."""

    def __init__(self, action: str, subject: str, permitted: str) -> None:
        if permitted == "nothing":
            text = f"permits nothing of this kind: the node may not {action} {subject!r}"
        elif permitted.startswith("nothing any more"):
            text = f"permits {permitted}: the node may not {action} {subject!r}"
        else:
            text = f"permits it to {action} {permitted}, not {subject!r}"
        super().__init__(f"this node's certificate {text}")
        self.action = action
        self.subject = subject
        self.permitted = permitted


class InterfaceError(UsageError):
    """A network interface that does not exist or cannot be used; `name` is empty if none is usable."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(f"interface {name!r}: {reason}" if name else reason)
        self.name = name
        self.reason = reason


class ResourceError(CoveyError):
    """A system call failed: address in use, no permission, no such device. `__cause__` is the OSError.

    `advice`, if any, is included in `reason`.
    """

    def __init__(self, what: str, reason: str, errno: int | None = None, advice: str = "") -> None:
        self.reason = _with_advice(reason, advice)
        super().__init__(f"{what}: {self.reason}")
        self.what = what
        self.errno = errno
        self.advice = advice

    @classmethod
    def of(
        cls, what: str, error: OSError, reasons: Mapping[int, tuple[str, str]] | None = None
    ) -> ResourceError:
        """Return the error for a failed system call.

        Args:
            what: the resource or operation that failed.
            error: the OS error. Its message becomes the reason unless `reasons` has its errno.
            reasons: clearer reasons by errno, each with advice, which may be empty.
        """
        default = error.strerror or str(error), ""
        reason, advice = (reasons or {}).get(error.errno or 0, default)
        return cls(what, reason, error.errno, advice)


class InvalidValue(CoveyError):
    """A received or recorded value is invalid, or not of the requested type."""


class NotStored(CoveyError):
    """A retained value or a deletion may not outlast its publisher. Subscribers may have got it all the same.

    Attributes:
        topic: its topic.
        reason: why, and what to do.
        stored_by: the names of the keepers and brokers that have stored it.
        failures: the names of those that have tried and failed, each with its reason. If there are none, nobody has
            confirmed it.
    """

    def __init__(
        self,
        topic: str,
        reason: str,
        stored_by: Iterable[str] = (),
        failures: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(f"topic {topic!r}: {reason}")
        self.topic = topic
        self.reason = reason
        self.stored_by = list(stored_by)
        self.failures = dict(failures or {})


class TransferError(CoveyError):
    """A file or folder cannot be sent: it exceeds a limit, is being changed, or has a link that leads out of it."""


class IncompleteResult(CoveyError, TimeoutError):
    """`get` or `current` lacks the answer of a node that may hold a matching value.

    Attributes:
        pattern: what was asked for.
        reason: whose answer is missing.
        partial: the messages that have arrived, as `get` would return them. For `current`, the list is empty.
    """

    def __init__(self, pattern: str, reason: str, partial: Iterable[Any] = ()) -> None:
        super().__init__(f"values of {pattern!r} may be missing: {reason}; try again, or allow more time")
        self.pattern = pattern
        self.reason = reason
        self.partial = list(partial)


class WouldBlock(CoveyError):
    """A `*_nowait` call would have to wait."""


class SocketClosed(CoveyError):
    """The socket was closed before or during the call."""


class NoRoute(CoveyError):
    """No connected peer has that id or name (libzmq's EHOSTUNREACH)."""

    def __init__(self, peer: object, reason: str = "") -> None:
        if not reason and isinstance(peer, str):
            reason = "no peer has that name, or several have it"
        super().__init__(f"no route to {peer!r}: {reason}" if reason else f"no route to {peer!r}")
        self.peer = peer


class NoService(NoRoute):
    """No node offers a service of this name, or the requested peer does not, or no provider has the requested tags.

    The message names a similar service, if there is one that this node may call.
    """

    missing_tags: frozenset[str] = frozenset()
    """The requested tags, if the service has providers but none has all of them."""

    def __init__(self, service: str, peer: str = "", *, reason: str = "") -> None:
        default = f"{peer} offers no service {service!r}" if peer else f"nobody offers a service {service!r}"
        CoveyError.__init__(self, reason or default)
        self.peer = peer
        self.service = service


class RemoteError(CoveyError):
    """The peer misbehaved or refused."""


class ProtocolError(RemoteError):
    """The peer violated the protocol. Its connection is closed; others are not affected."""


class HandshakeFailed(ProtocolError):
    """The handshake failed before the connection was ready."""

    verdict: str = ""
    """Why this end refused the peer, if it did."""


class HandshakeTimeout(HandshakeFailed):
    """The peer did not finish the handshake in time."""


class MechanismMismatch(HandshakeFailed):
    """The peer uses a different security mechanism from this end."""

    def __init__(self, theirs: str, ours: str) -> None:
        super().__init__(f"the peer wants mechanism {theirs}, this end {ours}")
        self.theirs = theirs
        self.ours = ours


class Tampered(ProtocolError):
    """Traffic on an encrypted connection that was altered, replayed or injected."""


class PgmError(ProtocolError):
    """An invalid PGM packet, which is dropped; reception continues."""

    def __init__(self, reason: str, offset: int = 0) -> None:
        super().__init__(f"PGM packet: {reason} (at byte {offset})")
        self.reason = reason
        self.offset = offset


class AuthenticationFailed(RemoteError):
    """The peer could not prove that it may connect."""

    verdict: str = ""
    """The authenticator's reason."""
    status: int = 400
    """The status of its reply."""


class PeerRefused(RemoteError):
    """The peer sent an ERROR command; `reason` is its text (often 400 or 500)."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the peer refused the connection: {reason or 'no reason given'}")
        self.reason = reason


class CallFailed(RemoteError):
    """A service call that got no result. Attributes: `service`, `peer` (the provider's name), `reason`, `code`."""

    code: str = ""
    """The code that a handler has given its `ServiceError`; otherwise empty."""

    def __init__(self, reason: object, service: str = "", peer: str = "") -> None:
        provider = f" of {peer}" if peer else ""
        where = f"service {service!r}{provider}: " if service else ""
        super().__init__(f"{where}{reason}")
        self.reason = str(reason)
        self.service = service
        self.peer = peer


class ServiceError(CallFailed):
    """The handler of a service failed. If the handler itself raises this error, the caller receives its `reason`.

    Args:
        code: a text of at most 255 bytes that callers can branch on, such as `"out-of-range"`.
    """

    def __init__(self, reason: object, service: str = "", peer: str = "", *, code: str = "") -> None:
        super().__init__(reason, service, peer)
        if isinstance(code, str):
            self.code = str.__str__(code)  # The name of an enum's member would not equal its value.
        elif code is not None:
            self.code = str(code)


class CallRefused(CallFailed):
    """The provider refused the call: the caller lacks permission, or too many calls are waiting."""


class CallTimeout(CallFailed, TimeoutError):
    """The reply did not arrive in time. The provider is notified that the caller has stopped waiting."""


class ProviderGone(CallFailed):
    """The provider left, or was lost, before it answered."""


def reason_of(error: OSError) -> str:
    """Return the message of a failed system call in lower case, to follow a file's name."""
    return (error.strerror or str(error)).lower()


@contextmanager
def as_key_file_error(path: str) -> Iterator[None]:
    """Turn an OSError in the block into a KeyFileError about a file or folder."""
    try:
        yield
    except OSError as error:
        raise KeyFileError(path, reason_of(error)) from error


@contextmanager
def as_resource_error(what: str) -> Iterator[None]:
    """Turn an OSError in the block into a ResourceError about a resource or operation."""
    try:
        yield
    except OSError as error:
        raise ResourceError.of(what, error) from error


def _with_advice(reason: str, advice: str) -> str:
    return f"{reason}; {advice}" if advice else reason
