"""Decodes CONNECT, SUBSCRIBE, UNSUBSCRIBE and DISCONNECT. No I/O."""

from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta

from covey.util.values import Value

from .filters import check_filter, check_topic, split_share
from .messages import Batch
from .packets import (
    ALIAS_MAX,
    AUTH_DATA,
    AUTH_METHOD,
    BAD_CLIENT,
    DISCONNECT_CODES,
    EXPIRY,
    MALFORMED,
    OF_CONNECT,
    OF_DISCONNECT,
    OF_SUBSCRIBE,
    OF_UNSUBSCRIBE,
    OF_WILL,
    PACKET_MAX,
    PROTOCOL_ERROR,
    QUOTA,
    RECEIVE_MAX,
    RESPONSE_TOPIC,
    SESSION_EXPIRY,
    SUBSCRIPTION_ID,
    UNSUPPORTED_VERSION,
    USER,
    WILL_DELAY,
    PacketRefused,
    read_field,
    read_properties,
    read_text,
)

NODE_PROPERTY: Final = "covey-node"
"""A user property with which a bridge asks for the uuid of the broker's node in CONNECT, and gets it in CONNACK."""
WINDOW = 1000
"""Maximum QoS 1 and 2 messages in flight to an MQTT 3.1.1 client, and from any client."""
MAX_FILTERS = 200_000
"""Maximum number of filters in one packet, which bounds the memory for decoding it."""
_DEFAULT_RECEIVE_MAX = 0xFFFF
"""The window of an MQTT 5 client that does not state one."""
MAX_SUBSCRIPTION_ID = 268_435_455
ALWAYS_RETAINED = 0
_RETAINED_IF_NEW = 1
NEVER_RETAINED = 2
"""The values of the retain handling, which says when a subscription gets retained messages."""
_BRIDGE = 0x80
"""The bit that mosquitto bridges set in the protocol version."""
_VERSIONS = {(b"MQTT", 5), (b"MQTT", 4), (b"MQIsdp", 3)}
# CONNECT flags (3.1.2.3).
_RESERVED = 0x01
_CLEAN = 0x02
_HAS_WILL = 0x04
_WILL_QOS = 0x18
_WILL_RETAIN = 0x20
_HAS_PASSWORD = 0x40
_HAS_NAME = 0x80
# Subscription options (3.8.3.1).
_NO_LOCAL = 0x04
_RETAIN_AS_PUBLISHED = 0x08


class Will(Value):
    """The message that is published if a client disconnects unexpectedly."""

    message: Batch
    """The message, whose `expires` is in seconds from publication instead of a monotonic time."""
    delay: float
    """Seconds from the end of the connection until the will is published."""


class ConnectRequest(Value):
    """A decoded CONNECT packet."""

    _hidden_fields = frozenset({"password"})

    version: int
    client: str
    """The client identifier; empty to have one assigned."""
    is_clean: bool
    """Whether to discard the client's previous session."""
    keep_alive: int
    """Keepalive interval in seconds; 0 for none."""
    expiry: float
    """Seconds for which the session outlives the connection."""
    window: int
    """Maximum QoS 1 and 2 messages in flight to the client."""
    max_packet: int
    """The client's maximum packet size; 0 for no limit."""
    aliases: int
    """Maximum number of topic aliases that the client accepts."""
    name: str
    password: bytes
    will: Will | None
    method: str
    """The enhanced authentication method; empty for none."""
    is_bridge: bool
    asks_for_node: bool = False
    """Whether the packet has the user property `NODE_PROPERTY`."""


def read_version(content: bytes) -> int:
    """Return the MQTT version from the start of a CONNECT. Raises PacketRefused if it is unsupported."""
    protocol, at = read_field(content, 0)
    if len(content) < at + 4 or protocol not in (b"MQTT", b"MQIsdp"):
        raise PacketRefused(MALFORMED, f"CONNECT is too short, or for the protocol {protocol[:20]!r}")
    version = content[at] & ~_BRIDGE
    if (protocol, version) not in _VERSIONS:
        raise PacketRefused(UNSUPPORTED_VERSION, f"version {version} of {protocol.decode()} is not supported")
    return version


def read_connect(content: bytes, default_expiry: float) -> ConnectRequest:
    """Decode a CONNECT.

    Args:
        content: the packet without its fixed header.
        default_expiry: session expiry in seconds for MQTT 3.1.1, whose CONNECT has none.

    Raises:
        PacketRefused: it is not valid.
    """
    version = read_version(content)
    _, at = read_field(content, 0)
    is_bridge = bool(content[at] & _BRIDGE)
    flags = content[at + 1]
    keep_alive = int.from_bytes(content[at + 2 : at + 4])
    at += 4
    has_reserved_flag = flags & _RESERVED and version > 3
    has_invalid_qos = flags & _WILL_QOS == _WILL_QOS
    has_stray_will_flags = flags & (_WILL_QOS | _WILL_RETAIN) and not flags & _HAS_WILL
    if has_reserved_flag or has_invalid_qos or has_stray_will_flags:
        raise PacketRefused(MALFORMED, "CONNECT has invalid flags")
    found: dict[int, Any] = {}
    if version == 5:
        found, _, at = read_properties(content, at, OF_CONNECT)
        if AUTH_DATA in found and AUTH_METHOD not in found:
            raise PacketRefused(PROTOCOL_ERROR, "CONNECT has authentication data without a method")
    raw, at = read_field(content, at)
    client = read_text(raw, BAD_CLIENT)
    will = None
    if flags & _HAS_WILL:
        will, at = _read_will(content, at, flags, version)
    name = ""
    password = b""
    if flags & _HAS_NAME:
        raw, at = read_field(content, at)
        name = read_text(raw)
    if flags & _HAS_PASSWORD:
        password, at = read_field(content, at)
    # Only MQTT 5 permits a password without a name.
    lacks_name = flags & _HAS_PASSWORD and not flags & _HAS_NAME and version < 5
    if at != len(content) or lacks_name:
        raise PacketRefused(MALFORMED, "CONNECT has trailing bytes, or a password without a name")
    is_clean = bool(flags & _CLEAN)
    if version == 5:
        expiry = float(found.get(SESSION_EXPIRY, 0))
    elif is_clean:
        expiry = 0.0
    else:
        expiry = default_expiry
    return ConnectRequest(
        version=version,
        client=client,
        is_clean=is_clean,
        keep_alive=keep_alive,
        expiry=expiry,
        window=found.get(RECEIVE_MAX, _DEFAULT_RECEIVE_MAX if version == 5 else WINDOW),
        max_packet=found.get(PACKET_MAX, 0),
        aliases=found.get(ALIAS_MAX, 0),
        name=name,
        password=password,
        will=will,
        method=found.get(AUTH_METHOD, ""),
        is_bridge=is_bridge,
        asks_for_node=any(key == NODE_PROPERTY for key, _ in found.get(USER, ())),
    )


def _read_will(content: bytes, at: int, flags: int, version: int) -> tuple[Will, int]:
    found: dict[int, Any] = {}
    forwarded = b""
    if version == 5:
        found, forwarded, at = read_properties(content, at, OF_WILL)
    raw, at = read_field(content, at)
    payload, at = read_field(content, at)
    topic = read_text(raw)
    check_topic(topic)
    if RESPONSE_TOPIC in found:
        check_topic(found[RESPONSE_TOPIC])
    message = Batch(
        topic,
        [payload],
        (flags & _WILL_QOS) >> 3,
        retain=bool(flags & _WILL_RETAIN),
        properties=forwarded,
        expires=float(found.get(EXPIRY, 0)),
    )
    return Will(message, float(found.get(WILL_DELAY, 0))), at


class Options(Value, gc=False):
    """The options of a subscription."""

    qos: Annotated[int, Meta(ge=0, le=2)]
    group: str = ""
    """The share name; empty unless this is a shared subscription."""
    identifier: Annotated[int, Meta(ge=0, le=MAX_SUBSCRIPTION_ID)] = 0
    no_local: bool = False
    as_published: bool = False
    """Whether new messages keep their retain flag."""


class FilterRequest(NamedTuple):
    """One entry of a SUBSCRIBE."""

    name: str
    """The filter as the client sent it."""
    filter: str
    """The filter without the prefix of a shared subscription."""
    options: Options
    retain_handling: int
    """When to send retained messages: 0 always, 1 only for a new subscription, 2 never."""

    def asks_for_retained(self, *, is_new: bool) -> bool:
        """Return whether the client wants retained messages, given whether the subscription is new."""
        if self.retain_handling == _RETAINED_IF_NEW:
            return is_new
        return self.retain_handling == ALWAYS_RETAINED


def read_subscribe(content: bytes, version: int) -> tuple[bytes, list[FilterRequest | int]]:
    """Return the packet identifier and the entries of a SUBSCRIBE, with a reason code for each invalid filter.

    Raises:
        PacketRefused: the packet is not valid.
    """
    at = 2
    identifier = 0
    wanted: list[FilterRequest | int] = []
    if version == 5:
        found, _, at = read_properties(content, 2, OF_SUBSCRIBE, MALFORMED)
        identifier = found.get(SUBSCRIPTION_ID, 0)
    if at >= len(content) or content[:2] == b"\0\0":
        raise PacketRefused(MALFORMED, "SUBSCRIBE has no filter or identifier")
    while at < len(content):
        _check_count(len(wanted))
        raw, at = read_field(content, at)
        if at == len(content):
            raise PacketRefused(MALFORMED, "SUBSCRIBE ends before its options")
        name = read_text(raw)
        options = content[at]
        at += 1
        qos = options & 3
        retain_handling = options >> 4 & 3
        reserved_bits = 0xC0 if version == 5 else 0xFC
        if qos == 3 or retain_handling == 3 or options & reserved_bits:
            raise PacketRefused(MALFORMED, "SUBSCRIBE has invalid options")
        group, inner = split_share(name)
        no_local = bool(options & _NO_LOCAL)
        if group and no_local:
            raise PacketRefused(
                PROTOCOL_ERROR, "a shared subscription cannot exclude the client's own messages"
            )
        try:
            check_filter(inner)
        except PacketRefused as error:
            if version < 5:  # Only MQTT 5 has a reason code for an invalid filter.
                raise
            wanted.append(error.reason)
            continue
        as_published = bool(options & _RETAIN_AS_PUBLISHED)
        parsed = Options(qos, group, identifier, no_local, as_published)
        wanted.append(FilterRequest(name, inner, parsed, retain_handling))
    return content[:2], wanted


def _check_count(count: int) -> None:
    if count >= MAX_FILTERS:
        raise PacketRefused(QUOTA, f"a packet has more than {MAX_FILTERS} filters")


def read_unsubscribe(content: bytes, version: int) -> tuple[bytes, list[str]]:
    """Return the packet's identifier and the filters of an UNSUBSCRIBE. Raises PacketRefused if it is invalid."""
    at = 2
    names = list[str]()
    if version == 5:
        _, _, at = read_properties(content, 2, OF_UNSUBSCRIBE, MALFORMED)
    if at >= len(content) or content[:2] == b"\0\0":
        raise PacketRefused(MALFORMED, "UNSUBSCRIBE has no filter or identifier")
    while at < len(content):
        _check_count(len(names))
        raw, at = read_field(content, at)
        name = read_text(raw)
        _, inner = split_share(name)
        check_filter(inner)
        names.append(name)
    return content[:2], names


def read_disconnect(content: bytes, version: int) -> tuple[int, float | None]:
    """Return the reason code of a DISCONNECT, and the new session expiry interval if there is one.

    Raises:
        PacketRefused: it is not valid.
    """
    reason = content[0] if content else 0
    is_unexpected = version < 5 and len(content) > 0  # Only MQTT 5 has reason codes.
    if is_unexpected or reason not in DISCONNECT_CODES:
        raise PacketRefused(MALFORMED, "DISCONNECT has an invalid reason code")
    if len(content) < 2:
        return reason, None
    found, _, end = read_properties(content, 1, OF_DISCONNECT)
    if end != len(content):
        raise PacketRefused(MALFORMED, "DISCONNECT has trailing bytes")
    expiry = found.get(SESSION_EXPIRY)
    return reason, None if expiry is None else float(expiry)
