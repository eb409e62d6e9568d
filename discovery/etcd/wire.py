"""Encodes requests to etcd's JSON gateway and decodes its responses.

Keys and values are base64 in JSON, 64-bit numbers are decimal strings, and zero or empty fields are left
out (proto3's mapping to JSON). Streams respond with a line per message, `{"result": ...}` or `{"error": ...}`.
"""

import base64
import json
from collections.abc import Mapping
from typing import Any

import msgspec

from covey.errors import ProtocolError
from covey.util.values import Value

AUTHENTICATE = "/v3/auth/authenticate"
GRANT = "/v3/lease/grant"
KEEPALIVE = "/v3/lease/keepalive"
REVOKE = "/v3/lease/revoke"
PUT = "/v3/kv/put"
RANGE = "/v3/kv/range"
TXN = "/v3/kv/txn"
WATCH = "/v3/watch"
VERSION = "/version"

PREFIX = "/covey/1/"
"""Prefix of all keys, followed by the mesh and the node."""
DEFAULT_TTL = 15
"""Seconds after which the record of a dead node expires."""
PAGE_SIZE = 500
"""Records per request."""
MAX_RECORDS = 20_000
"""Maximum number of stored records; further ones are counted and ignored."""
MAX_VALUE_SIZE = 4096
"""Maximum size of a record in bytes; longer ones are ignored."""
MAX_RESPONSE_SIZE = 16 << 20
"""Maximum size in bytes of a response, or of one line of a watch."""
REPEAT_INTERVAL = 30.0
"""Seconds after which the sighting of a node is repeated, in case it has become reachable."""


class KeyValue(Value):
    """A key and its value."""

    key: bytes = b""
    value: bytes = b""


class _Header(Value):
    revision: int = 0
    """The store's revision when it responded."""


class RecordPage(Value):
    """One page of the entries under a prefix."""

    entries: tuple[KeyValue, ...] = msgspec.field(name="kvs", default=())
    has_more: bool = msgspec.field(name="more", default=False)
    header: _Header = _Header()


class RecordChange(Value):
    """What happened to a key."""

    key: bytes
    value: bytes | None
    """None if it was deleted, or its lease expired."""


class _Event(Value):
    kv: KeyValue
    type: str = "PUT"


class WatchMessage(Value):
    """One message of a watch."""

    events: tuple[_Event, ...] = ()
    is_canceled: bool = msgspec.field(name="canceled", default=False)
    reason: str = msgspec.field(name="cancel_reason", default="")
    compact_revision: int = 0
    """If not 0, the store no longer has the requested revision, and all entries must be read again."""

    @property
    def changes(self) -> tuple[RecordChange, ...]:
        """The changes, in order."""
        return tuple(
            RecordChange(event.kv.key, None if event.type == "DELETE" else event.kv.value)
            for event in self.events
        )


class _Lease(Value):
    ID: int = 0
    TTL: int = 0


def end_of_prefix(prefix: bytes) -> bytes:
    """Return the first key after all keys with a prefix (which must not end in 0xff)."""
    return prefix[:-1] + bytes([prefix[-1] + 1])


def range_request(start: bytes, end: bytes, limit: int, revision: int) -> dict[str, object]:
    """Return the request for the entries from `start` up to but excluding `end`; revision 0 means the current one."""
    return {
        "key": _base64(start),
        "range_end": _base64(end),
        "limit": str(limit),
        "revision": str(revision),
        "sort_target": "KEY",
        "sort_order": "ASCEND",
    }


def watch_request(start: bytes, end: bytes, revision: int) -> dict[str, object]:
    """Return the request to watch a range of keys, starting at a revision."""
    key_range = {"key": _base64(start), "range_end": _base64(end), "start_revision": str(revision)}
    return {"create_request": {**key_range, "progress_notify": True, "fragment": True}}


def put_request(key: bytes, value: bytes, lease: int) -> dict[str, object]:
    """Return the request to store an entry until a lease expires."""
    return {"key": _base64(key), "value": _base64(value), "lease": str(lease)}


def dry_run_request(key: bytes) -> dict[str, object]:
    """Return a dry-run transaction: it stores nothing, but is refused whenever a real write would be."""
    never = {"key": _base64(key), "target": "VERSION", "result": "EQUAL", "version": "-1"}
    return {"compare": [never], "success": [{"request_put": put_request(key, b"-", 0)}]}


def decode_object(text: bytes) -> dict[str, Any]:
    """Return the JSON object in a response. The functions below raise the same error.

    Raises:
        ProtocolError: it is not a JSON object.
    """
    try:
        value = json.loads(text)
    except ValueError, RecursionError:
        raise ProtocolError(f"etcd: the response is not JSON: {text[:40]!r}") from None
    if not isinstance(value, dict):
        raise ProtocolError(f"etcd: the response is not a JSON object: {text[:40]!r}")
    return value


def decode_page(response: Mapping[str, Any]) -> RecordPage:
    """Return the entries in the response to a range request."""
    return _read(response, RecordPage)


def decode_watch_message(line: Mapping[str, Any]) -> WatchMessage:
    """Return the message in a line of a watch."""
    if "result" not in line:
        return WatchMessage(is_canceled=True, reason=_reason(line))
    return _read(line["result"], WatchMessage)


def decode_lease(response: Mapping[str, Any]) -> int:
    """Return the ID of the lease that was granted."""
    lease = _read(response, _Lease).ID
    if not lease:
        raise ProtocolError("etcd: the response to a lease request has no lease")
    return lease


def decode_ttl(line: Mapping[str, Any]) -> int:
    """Return the renewed lease's TTL in seconds; 0 if it has expired."""
    if "result" not in line:
        raise ProtocolError(f"etcd: {_reason(line)}")
    return _read(line["result"], _Lease).TTL


def _read[Response](response: object, kind: type[Response]) -> Response:
    try:
        return msgspec.convert(response, kind, strict=False)
    except msgspec.ValidationError as error:
        raise ProtocolError(f"etcd: the response has an invalid field: {error}") from None


def _reason(line: Mapping[str, Any]) -> str:
    error = line.get("error")
    text = error.get("message") if isinstance(error, dict) else error
    return str(text or "a response without result")[:200]


def _base64(raw: bytes) -> str:
    return base64.b64encode(raw).decode("ascii")
