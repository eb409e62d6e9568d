"""Reads DNS queries. dnspython checks them, but sees the form that a client's queries have in common only once."""

from functools import lru_cache

import dns.flags
import dns.message
import dns.opcode
from dns import rcode, rdataclass, rdatatype

from covey.util.values import Value

MAX_QUERY = 1024
"""Maximum bytes in a query. A real one has a single name of at most 255 bytes, and parsing is the costly step."""
HEADER_SIZE = 12
_MAX_LABEL = 63
_MAX_NAME = 255
_ONE_QUESTION = b"\0\1\0\0\0\0\0\0"
_ONE_QUESTION_AND_RECORD = b"\0\1\0\0\0\0\0\1"
"""The counts in the header of a usual query, without and with EDNS."""
_QUESTION_END_SIZE = 5
"""Bytes of a name's root label, the type and the class."""
_EDNS_START = b"\0\0\x29"
_COOKIE = b"\x00\x0c\x00\x0a\x00\x08"
"""The start of an EDNS record's data if it has only a client cookie of 8 bytes (RFC 7873)."""
_TRANSFERS = (rdatatype.AXFR, rdatatype.IXFR)


class Form(Value):
    """What a query says apart from its id and its name."""

    flags: int
    kind: int
    refusal: rcode.Rcode | None
    """The error code if this server does not support the query."""
    has_edns: bool
    edns_flags: int
    max_response: int


class Query(Value):
    """A well-formed query."""

    id: int
    form: Form
    question: bytes
    """The encoded question; empty unless there is exactly one."""
    labels: tuple[bytes, ...]
    """The labels of its name, without the root."""


def without_cookie(wire: bytes) -> bytes:
    """Blank the random cookie at the end of a query from dig or BIND, which has no effect on the response."""
    return wire[:-8] + bytes(8) if wire[-14:-8] == _COOKIE else wire


def parse(wire: bytes) -> Query | None:
    """Return a query; None for anything else, because answering a response could start a loop."""
    if len(wire) > MAX_QUERY:
        return None
    labels, root = _leading_labels(wire)
    end = root + _QUESTION_END_SIZE
    counts = wire[4:HEADER_SIZE]
    has_only_edns = counts == _ONE_QUESTION_AND_RECORD and wire.startswith(_EDNS_START, end)
    is_plain_name = wire.startswith(b"\0", root) and root - HEADER_SIZE < _MAX_NAME
    if not is_plain_name or not (counts == _ONE_QUESTION or has_only_edns):
        return _parse_whole(wire)  # Other records may point into the name, so the name must stay.
    nameless = _parse_nameless(b"\0\0" + wire[2:HEADER_SIZE] + without_cookie(wire[root:]))
    if nameless is None:
        return None
    return Query(int.from_bytes(wire[:2]), nameless.form, wire[HEADER_SIZE:end], labels)


def _leading_labels(wire: bytes) -> tuple[tuple[bytes, ...], int]:
    """Return the uncompressed labels that follow the header, and the offset after them."""
    labels = []
    offset = HEADER_SIZE
    while offset < len(wire) and 0 < (size := wire[offset]) <= _MAX_LABEL:
        labels.append(wire[offset + 1 : offset + 1 + size])
        offset += 1 + size
    return tuple(labels), offset


def _parse_whole(wire: bytes) -> Query | None:
    try:
        message = dns.message.from_wire(wire)
    except Exception:  # Besides its own errors, dnspython raises several built-in ones.
        return None
    if message.flags & dns.flags.QR:
        return None
    asked = message.question[0] if len(message.question) == 1 else None
    form = Form(
        flags=int(message.flags),
        kind=0 if asked is None else asked.rdtype,
        refusal=_refusal(message),
        has_edns=message.edns >= 0,
        edns_flags=int(message.ednsflags),
        max_response=message.payload,
    )
    if asked is None:
        return Query(message.id, form, b"", ())
    question = (asked.name.to_wire() or b"") + asked.rdtype.to_bytes(2) + asked.rdclass.to_bytes(2)
    return Query(message.id, form, question, asked.name.labels[:-1])


_parse_nameless = lru_cache(maxsize=256)(_parse_whole)


def _refusal(message: dns.message.Message) -> rcode.Rcode | None:
    if message.opcode() != dns.opcode.QUERY:
        return rcode.NOTIMP
    if message.edns > 0:
        return rcode.BADVERS
    if len(message.question) != 1:
        return rcode.FORMERR
    question = message.question[0]
    return rcode.REFUSED if question.rdclass != rdataclass.IN or question.rdtype in _TRANSFERS else None
