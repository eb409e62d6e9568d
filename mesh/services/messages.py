"""Encodes and decodes the service messages, which nodes send as whispers (`docs/wire/services.md`).

::

    frame 1   SERVICE_PREFIX
    frame 2   kind(1), followed by
                offers   1   count(2) names: each length(1) UTF-8   [flags(1) capacities: each (2)]
                call     2   id(8) timeout(4) name   [encoding(1) [flags(1)]]
                answer   3   id(8)   [encoding(1) capacity(2)]
                failure  4   id(8) code(1) reason
                forget   5   id(8)   [flags(1)]
                started  6   id(8)
                bundle   7   a MessagePack array of calls, answers, forgets and starts, with their data
    frame 3   call and answer: the data; failure: the whole reason if frame 2 has only its start

Numbers are in network byte order; the timeout is in milliseconds, 0 for none. Encodings are those of topics. Older
nodes omit the fields in brackets.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Annotated, Any, Final, TypeAlias

import msgspec

from covey.errors import ProtocolError
from covey.fields import Fields
from covey.values import Value

from ..headers import MAX_DETAILS, SERVICE_PREFIX

MAX_SERVICES: Final = 256
"""Maximum number of services per node."""
UNKNOWN: Final = 1
"""Failure: no such service here. The handler did not run."""
NOT_PERMITTED: Final = 2
"""Failure: the call is not permitted. The handler did not run."""
BUSY: Final = 3
"""Failure: too many calls are waiting. The handler did not run."""
FAILED: Final = 4
"""Failure: the handler failed."""
WITHDRAWN: Final = 5
"""Failure: the service was withdrawn during the call."""
CANCELLED: Final = 6
"""Failure: a tracked call was cancelled, and its handler has stopped."""
CALLER_LOST: Final = 7
"""Failure: the provider lost the caller for a while. This call and all earlier ones will not be answered."""
LEAVING: Final = 8
"""Failure: the provider is about to leave. This is the last call that it has seen; later ones will not run."""
MAX_BUNDLED: Final = 256
"""Maximum number of messages in a bundle."""

_OFFERS, _CALL, _ANSWER, _FAILURE, _FORGET, _STARTED, _BUNDLE = range(1, 8)
_HAS_CAPACITIES = _TRACKED = _RECALL = 0x01
_ACCEPTS_BUNDLES = 0x02
_HAS_DETAILS = 0x10
_KIND_AND_COUNT = Struct("!BH")
_KIND_AND_ID = Struct("!BQ")
_CALL_HEAD = Struct("!BQI")
_FAILURE_HEAD = Struct("!BQB")
_ANSWER_HEAD = Struct("!BQBH")
_MAX_TEXT = 255
_MAX_REASON = 65_536
"""Maximum length of a failure's reason in bytes; a longer one is truncated."""
_ELLIPSIS: Final = "…".encode()
_MAX_TIMEOUT = 0xFFFFFFFF
MAX_TIMEOUT: Final = _MAX_TIMEOUT / 1000
"""The longest timeout that a call can state, in seconds."""
MAX_CAPACITY: Final = 0xFFFF
_BUNDLE_HEAD = bytes((_BUNDLE,))

# Limits that a bundle's decoder checks; the other format has them by the size of its fields.
_Number: TypeAlias = Annotated[int, msgspec.Meta(ge=0)]
_Byte: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=255)]


class Offers(Value):
    """All services of the sender."""

    services: tuple[str, ...]
    capacities: tuple[int, ...] = ()
    """How many calls of each service run at once. A provider that reports this also supports tracked calls."""
    details: str = ""
    """What the sender states for the catalog."""
    accepts_bundles: bool = False
    """Whether the sender accepts bundles and recalls."""


class Request(Value, tag=_CALL, array_like=True):
    """A call."""

    number: _Number
    """The call's id, which its sender increments for each call."""
    service: Annotated[str, msgspec.Meta(max_length=_MAX_TEXT)]
    timeout: Annotated[float, msgspec.Meta(ge=0, le=MAX_TIMEOUT)]
    """How long the caller waits, in seconds; 0 for no limit."""
    data: bytes
    encoding: _Byte | None = 0
    """The `Encoding` of the data; None if the caller supports only bytes."""
    is_tracked: bool = False
    """Whether the provider reports when the handler starts, and when it stops after `Forget`."""


class Answer(Value, tag=_ANSWER, array_like=True):
    """The result of the handler."""

    number: _Number
    data: bytes
    encoding: _Byte = 0
    capacity: Annotated[int, msgspec.Meta(ge=0, le=MAX_CAPACITY)] = 1
    """How many calls the provider wants at once."""


class Failure(Value):
    """An error response to a call."""

    number: _Number
    code: int
    reason: str


class Forget(Value, tag=_FORGET, array_like=True):
    """The caller stopped waiting."""

    number: _Number
    is_recall: bool = False
    """Whether the caller only wants the call back, unless its handler has started."""


class Started(Value, tag=_STARTED, array_like=True):
    """The handler of a tracked call starts now."""

    number: _Number


ServiceMessage: TypeAlias = "Offers | Request | Answer | Failure | Forget | Started"


def _as_builtin(value: Any) -> str | float:
    """Convert a name or a timeout whose type msgspec refuses, such as NumPy's. It would fail the whole bundle."""
    return str.__str__(value) if isinstance(value, str) else float(value)


_encode_bundle = msgspec.msgpack.Encoder(enc_hook=_as_builtin).encode
_decode_bundle = msgspec.msgpack.Decoder(
    Annotated[list[Request | Answer | Forget | Started], msgspec.Meta(max_length=MAX_BUNDLED)]
).decode


def encode_bundle(messages: Sequence[ServiceMessage]) -> list[bytes]:
    """Return the frames of a whisper with several messages, which are neither offers nor failures."""
    return [SERVICE_PREFIX, _BUNDLE_HEAD + _encode_bundle(messages)]


def decode_bundle(frames: Sequence[bytes]) -> Sequence[ServiceMessage] | None:
    """Return the messages in a whisper that begins with `SERVICE_PREFIX`; None if it is not a bundle.

    Raises:
        ProtocolError: it is invalid.
    """
    if len(frames) < 2 or frames[1][:1] != _BUNDLE_HEAD:
        return None
    try:
        messages: Sequence[ServiceMessage] = _decode_bundle(frames[1][1:])
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise ProtocolError(f"an invalid bundle of service messages: {error}") from None
    return messages


def encode(message: ServiceMessage) -> list[bytes]:
    """Return the frames of a whisper. Raises ValueError if the name of a service has more than 255 bytes."""
    match message:
        case Offers(services=services, capacities=capacities):
            head = _KIND_AND_COUNT.pack(_OFFERS, len(services)) + b"".join(map(_name, services))
            details = message.details.encode()
            flags = _HAS_CAPACITIES * bool(capacities) | _HAS_DETAILS * bool(details)
            if flags := flags | _ACCEPTS_BUNDLES * message.accepts_bundles:
                head += bytes((flags,))
                head += b"".join(min(capacity, MAX_CAPACITY).to_bytes(2) for capacity in capacities)
            return [SERVICE_PREFIX, head + (len(details).to_bytes(2) + details if details else b"")]
        case Request(number=number, service=service, timeout=timeout, data=data, encoding=encoding):
            milliseconds = min(max(round(1000 * timeout), timeout > 0), _MAX_TIMEOUT)
            head = _CALL_HEAD.pack(_CALL, number, milliseconds) + _name(service)
            if encoding is not None:
                head += bytes((encoding, _TRACKED) if message.is_tracked else (encoding,))
            return [SERVICE_PREFIX, head, data]
        case Answer(number=number, data=data, encoding=encoding, capacity=capacity):
            return [
                SERVICE_PREFIX,
                _ANSWER_HEAD.pack(_ANSWER, number, encoding, min(capacity, MAX_CAPACITY)),
                data,
            ]
        case Failure(number=number, code=code, reason=reason):
            encoded_reason = reason.encode("utf-8", "replace")
            head = _FAILURE_HEAD.pack(_FAILURE, number, code) + _with_length(
                _truncated(encoded_reason, _MAX_TEXT)
            )
            rest = [_truncated(encoded_reason, _MAX_REASON)] if len(encoded_reason) > _MAX_TEXT else []
            return [SERVICE_PREFIX, head, *rest]
        case Forget(number=number):
            return [
                SERVICE_PREFIX,
                _KIND_AND_ID.pack(_FORGET, number) + bytes((_RECALL,)) * message.is_recall,
            ]
        case Started(number=number):
            return [SERVICE_PREFIX, _KIND_AND_ID.pack(_STARTED, number)]


def decode(frames: Sequence[bytes]) -> ServiceMessage:
    """Return the message in a whisper that begins with `SERVICE_PREFIX`; data after its fields is ignored.

    Raises:
        ProtocolError: it is truncated, or its kind is unknown.
    """
    head = Fields(bytes(frames[1]) if len(frames) > 1 else b"", "a service message")
    data = bytes(frames[2]) if len(frames) > 2 else b""
    kind = head.number(1)
    if kind == _OFFERS:
        services = tuple([head.text() for _ in range(head.count(2, MAX_SERVICES))])
        flags = _flags(head)
        capacities = tuple([head.number(2) for _ in services]) if flags & _HAS_CAPACITIES else ()
        details = head.text(2, MAX_DETAILS) if flags & _HAS_DETAILS else ""
        return Offers(services, capacities, details, bool(flags & _ACCEPTS_BUNDLES))
    if not _OFFERS < kind <= _STARTED:
        raise ProtocolError(f"a service message of unknown kind {kind}")
    number = head.number(8)
    if kind == _CALL:
        timeout, service = head.number(4) / 1000, head.text()
        encoding = head.number(1) if head.left else None
        return Request(number, service, timeout, data, encoding, bool(_flags(head) & _TRACKED))
    if kind == _ANSWER:
        return Answer(number, data, *((head.number(1), head.number(2)) if head.left >= 3 else ()))
    if kind == _FORGET:
        return Forget(number, bool(_flags(head) & _RECALL))
    if kind == _STARTED:
        return Started(number)
    code, reason = head.number(1), head.text()
    return Failure(number, code, data[:_MAX_REASON].decode("utf-8", "replace") or reason)


def _flags(head: Fields) -> int:
    return head.number(1) if head.left else 0


def _name(service: str) -> bytes:
    encoded = service.encode("utf-8", "replace")
    if len(encoded) > _MAX_TEXT:
        raise ValueError(f"the name of a service must have at most {_MAX_TEXT} bytes; got {len(encoded)}")
    return _with_length(encoded)


def _with_length(encoded: bytes) -> bytes:
    return bytes((len(encoded),)) + encoded


def _truncated(encoded: bytes, size: int) -> bytes:
    """Return UTF-8 of at most `size` bytes; a longer text ends in an ellipsis."""
    if len(encoded) <= size:
        return encoded
    return encoded[: size - len(_ELLIPSIS)].decode("utf-8", "ignore").encode() + _ELLIPSIS
