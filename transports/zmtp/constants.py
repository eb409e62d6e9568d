"""ZMTP protocol constants (RFC 37), including libzmq's deviations."""

from typing import Final

# Frame flags, RFC 37 section "Framing".
MORE: Final = 0x01
LONG: Final = 0x02
COMMAND: Final = 0x04
SHORT_FRAME_MAX: Final = 255
# RFC 37 allows 2**63 - 1, but no machine can address a larger body than this, and libzmq fails to allocate it.
MAX_FRAME_SIZE: Final = 2**47 - 1

# covey's own limit: RFC 37 has none, and a peer could exhaust memory with empty frames.
MAX_FRAMES_PER_MESSAGE: Final = 100_000

# Greeting sizes in bytes, RFC 37 section "Version Negotiation".
SIGNATURE_SIZE: Final = 10
GREETING_SIZE: Final = 64

# Socket type codes in ZMTP 2.0 and libzmq, RFC 15.
SOCKET_TYPE_NUMBERS: Final = {
    "PAIR": 0,
    "PUB": 1,
    "SUB": 2,
    "REQ": 3,
    "REP": 4,
    "DEALER": 5,
    "ROUTER": 6,
    "PULL": 7,
    "PUSH": 8,
    "XPUB": 9,
    "XSUB": 10,
}

# Traffic commands, RFC 37 section "Commands": name-length byte and name.
PING: Final = b"\x04PING"
PONG: Final = b"\x04PONG"
SUBSCRIBE: Final = b"\x09SUBSCRIBE"
CANCEL: Final = b"\x06CANCEL"
JOIN: Final = b"\x04JOIN"
LEAVE: Final = b"\x05LEAVE"
ERROR: Final = b"\x05ERROR"
# covey's own command: the number of messages (8 bytes) that a subscriber missed because its queue was full.
MISSED: Final = b"\x06MISSED"

# covey's own handshake property. A listener states who it is, and a connecting end whom it expects, because ports and
# private addresses are reused. The handshake fails if both state it and the values differ.
LISTENER: Final = "X-Covey-Listener"
# A named socket that connects states the id of its node, followed by a token that it keeps when it reconnects.
DIALER: Final = "X-Covey-Dialer"
