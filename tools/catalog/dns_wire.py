"""Writes DNS responses (RFC 1035). dnspython would need an object for each record, even for those that do not fit."""

import socket
from collections.abc import Sequence
from functools import lru_cache
from struct import Struct

import dns.flags
from dns import rcode, rdataclass, rdatatype

from covey.util.values import Value

from .dns_query import HEADER_SIZE, Query

TTL = 1
"""Seconds for which resolvers may cache positive and negative answers."""
MAX_DATAGRAM = 8192
"""Maximum bytes in a UDP response; HAProxy asks for this much at most."""
_MIN_DATAGRAM = 512
_MAX_MESSAGE = 65535
_HEADER = Struct("!6H")
_RECORD = Struct("!HHIH")
"""Type, class, time to live, and length of the data."""
_SERVICE = Struct("!3H")
"""Priority, weight and port."""
_POINTER = 0xC000
_MAX_OFFSET = 0x3FFF
_QUESTION_NAME = (_POINTER | HEADER_SIZE).to_bytes(2)
_OPCODE = 0x7800
_RCODE = 0x000F


class Result(Value):
    """The catalog's answer to a question."""

    code: rcode.Rcode
    kind: int = 0
    records: tuple[bytes, ...] = ()
    """The data of each record."""
    targets: tuple[str, ...] = ()
    """For SRV records, the address of each one's target."""


def name_data(name: str) -> bytes:
    """Encode a name without compression, which SRV targets must not use (RFC 2782)."""
    return b"".join(bytes((len(label),)) + label for label in name.encode().split(b".")) + b"\0"


def address_kind(address: str) -> int:
    """Return the type of an address's record."""
    return rdatatype.AAAA if ":" in address else rdatatype.A


@lru_cache(maxsize=4096)
def address_data(address: str) -> bytes:
    """Return the data of an A or AAAA record."""
    return socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)


def address_label(address: str) -> str:
    """Return the label that stands for one address; names of machines need not be unique."""
    return address_data(address).hex("-", 2) if ":" in address else address.replace(".", "-")


@lru_cache(maxsize=4096)
def service_data(address: str, port: int, suffix: bytes) -> bytes:
    """Return the data of an SRV record, whose target is the label of the address followed by an encoded name."""
    label = address_label(address).encode()
    return b"%b%c%b%b" % (_SERVICE.pack(1, 1, port), len(label), label, suffix)


def record(owner: bytes, kind: int, data: bytes) -> bytes:
    """Return a whole record."""
    return owner + _record_head(kind, len(data)) + data


@lru_cache(maxsize=256)
def _record_head(kind: int, size: int) -> bytes:
    return _RECORD.pack(kind, rdataclass.IN, TTL, size)


@lru_cache(maxsize=4096)
def _address_record(address: str) -> bytes:
    """Return an A or AAAA record without its owner."""
    return record(b"", address_kind(address), address_data(address))


def render(query: Query, result: Result, rotation: int, authority: bytes, *, is_datagram: bool) -> bytes:
    """Return a response with as many records as fit, because HAProxy does not retry over TCP.

    Args:
        rotation: the index of the record that comes first.
        authority: a record for the authority section, or nothing.
    """
    form = query.form
    options = b""
    if form.has_edns:
        # The upper bits of the code are followed by the flags, of which DO is copied (RFC 3225).
        upper_code = result.code >> 4
        extension = (upper_code << 24) | (form.edns_flags & dns.flags.DO.value)
        options = b"\0" + _RECORD.pack(rdatatype.OPT, MAX_DATAGRAM, extension, 0)
    limit = min(max(form.max_response, _MIN_DATAGRAM), MAX_DATAGRAM) if is_datagram else _MAX_MESSAGE
    limit -= len(options)
    message = bytearray(HEADER_SIZE) + query.question
    offsets = _append_answers(message, result, rotation, limit)
    if len(message) + len(authority) > limit:
        authority = b""
    message += authority
    is_whole = len(offsets) == len(result.records)
    additional = _append_targets(message, result, offsets, limit) if is_whole and result.targets else 0
    if options:
        additional += 1
    copied_flags = form.flags & (_OPCODE | dns.flags.RD.value)
    flags = dns.flags.QR.value | copied_flags | (result.code & _RCODE)
    if result.code in (rcode.NOERROR, rcode.NXDOMAIN):
        flags |= dns.flags.AA.value
        if not is_whole:
            flags |= dns.flags.TC.value
    questions = 1 if query.question else 0
    authorities = 1 if authority else 0
    _HEADER.pack_into(message, 0, query.id, flags, questions, len(offsets), authorities, additional)
    return bytes(message + options)


def _append_answers(message: bytearray, result: Result, rotation: int, limit: int) -> list[int]:
    """Append the records that fit, and return the offsets of their data."""
    offsets = []
    kind = int(result.kind)
    for data in result.records[rotation:] + result.records[:rotation]:
        answer = _QUESTION_NAME + _record_head(kind, len(data)) + data
        if len(message) + len(answer) > limit:
            break
        message += answer
        offsets.append(len(message) - len(data))
    return offsets


def _append_targets(message: bytearray, result: Result, offsets: Sequence[int], limit: int) -> int:
    """Append the addresses of SRV targets as far as they fit, and return their number."""
    written: set[str] = set()
    for address, data, offset in zip(result.targets, result.records, offsets, strict=True):
        if address not in written:
            target = offset + _SERVICE.size
            owner = (_POINTER | target).to_bytes(2) if target <= _MAX_OFFSET else data[_SERVICE.size :]
            additional = owner + _address_record(address)
            if len(message) + len(additional) > limit:
                break
            message += additional
            written.add(address)
    return len(written)
