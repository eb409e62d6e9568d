"""PGM protocol constants (RFC 3208) shared by several modules.

Hot paths use plain ints. Offsets count from the first byte of the PGM header. All fields are in network byte order.
"""

import struct
from typing import Final

# Packet types (section 8, low nibble of byte 4)
SPM: Final = 0x0
"""Source path message: window edges and the source's address, downstream."""
POLL: Final = 0x1
"""Poll request, downstream."""
POLR: Final = 0x2
"""Poll response, upstream."""
ODATA: Final = 0x4
"""Original data, downstream."""
RDATA: Final = 0x5
"""Repair data, downstream."""
NAK: Final = 0x8
"""Request for repair, upstream."""
NNAK: Final = 0x9
"""Null NAK of a local repairer, upstream."""
NCF: Final = 0xA
"""Confirmation of a NAK, downstream."""
SPMR: Final = 0xC
"""Request for an SPM, upstream."""
ACK: Final = 0xD
"""Acknowledgement (PGMCC draft), upstream; carries our receivers' reports."""
UPSTREAM_TYPES: Final = frozenset({POLR, NAK, NNAK, SPMR, ACK})
"""Types that receivers send to sources: their two ports are swapped."""

# The common header (section 8.1)
HEADER_SIZE: Final = 16
TYPE_OFFSET: Final = 4
CHECKSUM_OFFSET: Final = 6
DATA_OVERHEAD: Final = HEADER_SIZE + 8
"""Header, data sequence and trailing edge."""

OPTIONS_PRESENT: Final = 0x01
OPTIONS_NETWORK: Final = 0x02
"""At least one option is significant to network elements."""
OPTIONS_VAR_PKTLEN: Final = 0x40
"""A parity packet for TSDUs of different lengths."""
OPTIONS_PARITY: Final = 0x80

SEQUENCE_MASK: Final = 0xFFFFFFFF

# Options (section 9) without a value, or whose value is not needed
OPT_FIN: Final = 0x0E
OPT_RST: Final = 0x0F
OPT_FLOW: Final = 0x61
"""covey's own option: in an SPM, a request for reports; in an ACK, the report. Other implementations ignore it."""
MAX_NAK_LIST: Final = 62
"""Maximum number of additional sequence numbers in OPT_NAK_LIST."""
PARITY_ON_DEMAND: Final = 0x01
PARITY_PROACTIVE: Final = 0x02

# libzmq's framing inside a TSDU (see `framing`)
FRAMING_HEAD: Final = struct.Struct("!H")
FRAMING_HEAD_SIZE: Final = 2
NO_BOUNDARY: Final = 0xFFFF
"""Offset of a TSDU in which no message starts."""

# Per-packet overhead
IPV4_HEADER: Final = 20
IPV6_HEADER: Final = 40
UDP_HEADER: Final = 8
DATA_RESERVE: Final = 44
"""libzmq reserves this much for PGM: header, sequence, trail and an OPT_FRAGMENT that it never sends."""

# Rate limits
WIRE_OVERHEAD: Final = IPV4_HEADER + UDP_HEADER
"""Bytes that count towards a rate limit in addition to each packet."""
MIN_BURST: Final = 65_536
"""Bytes that may be sent in a burst, however low the rate is."""
