"""Commands after the handshake: PING, PONG (RFC 37, section "Commands"), JOIN, LEAVE (RFC 48), and covey's MISSED."""

from struct import Struct

from .constants import CANCEL, JOIN, LEAVE, MISSED, PING, PONG, SUBSCRIBE

_TTL = Struct(">H")
_COUNT = Struct(">Q")
_MAX_TTL = 655  # in tenths of a second; libzmq multiplies it by 100 in 16 bits, so larger values overflow
_MAX_CONTEXT = 16


def encode_ping(ttl: float, context: bytes = b"") -> bytes:
    """Return a PING body; `ttl` is in seconds, limited to libzmq's largest value."""
    return PING + _TTL.pack(min(round(ttl * 10), _MAX_TTL)) + context[:_MAX_CONTEXT]


def decode_ping(body: bytes) -> tuple[float, bytes] | None:
    """Return (time to live in seconds, context) of a PING body, or None if it is malformed."""
    data = body[len(PING) :]
    if len(data) < _TTL.size:
        return None
    return _TTL.unpack_from(data)[0] / 10, data[_TTL.size : _TTL.size + _MAX_CONTEXT]


def encode_pong(context: bytes) -> bytes:
    """Return the PONG body that answers a PING with `context`."""
    return PONG + context


def encode_missed(count: int) -> bytes:
    """Return a MISSED body: the peer missed `count` messages because it was too slow."""
    return MISSED + _COUNT.pack(count)


def decode_missed(body: bytes) -> int:
    """Return the count of a MISSED body, or 0 if it is malformed."""
    data = body[len(MISSED) :]
    return _COUNT.unpack(data)[0] if len(data) == _COUNT.size else 0


def subscription_message(body: bytes) -> bytes | None:
    """Convert SUBSCRIBE or CANCEL to the pre-3.1 message form (01 or 00, then the topic); else return None."""
    if body.startswith(SUBSCRIBE):
        return b"\x01" + body[len(SUBSCRIBE) :]
    if body.startswith(CANCEL):
        return b"\x00" + body[len(CANCEL) :]
    return None


def group_message(body: bytes) -> bytes | None:
    """Convert JOIN or LEAVE to a subscription message (01 or 00, then the group); else return None."""
    if body.startswith(JOIN):
        return b"\x01" + body[len(JOIN) :]
    if body.startswith(LEAVE):
        return b"\x00" + body[len(LEAVE) :]
    return None
