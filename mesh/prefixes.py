"""Lets a short-lived publisher rule out members that do not answer it, because they subscribe only to other topics.

Each subscriber announces digests of its patterns' prefixes. A suspended one cannot tell a new node anything, so that
node asks a member that has heard it before. A digest may match by chance, which only keeps the publisher waiting.
The answer also says whether the member is evasive, which lets `get` do without it.
"""

from __future__ import annotations

from binascii import crc32
from collections.abc import Callable, Collection, Iterable
from struct import Struct, iter_unpack
from typing import TYPE_CHECKING
from uuid import UUID

from covey.discovery.announce.census import fingerprint
from covey.discovery.announce.wire import (
    KIND_PREFIX_ANSWER,
    KIND_PREFIX_QUERY,
    Notice,
    decode_reference,
    encode_reference,
)
from covey.errors import ProtocolError

if TYPE_CHECKING:
    from covey.discovery.announce.announcer import Announcer

    from .peers.table import PeerTable

MAX_QUERIED = 8
"""Maximum number of members in one query."""
_MAX_PREFIXES = 16
_MAX_PREFIX_BYTES = 255
_DIGEST = Struct("!BH")
"""The length of a prefix, and its checksum."""
_FINGERPRINT = Struct("!H")
_REFERENCE_SIZE = 20


def _digest(prefix: bytes) -> bytes:
    prefix = prefix[:_MAX_PREFIX_BYTES]
    return _DIGEST.pack(len(prefix), crc32(prefix) & 0xFFFF)


_EVERYTHING = _digest(b"")


def with_prefix(header: str, prefix: bytes) -> str:
    """Return the text of `HEADER_PREFIXES` with another prefix. Too many are replaced by one that matches any topic."""
    digests = _split(bytes.fromhex(header))
    if _EVERYTHING in digests or _digest(prefix) in digests:
        return header
    if len(digests) >= _MAX_PREFIXES:
        return _EVERYTHING.hex()
    return header + _digest(prefix).hex()


def may_match(header: str, topics: Iterable[str]) -> bool:
    """Return whether a node with this `HEADER_PREFIXES` may subscribe to one of these topics; True if it is invalid."""
    try:
        digests = _split(bytes.fromhex(header))
    except ValueError:
        return True
    if not 0 < len(digests) <= _MAX_PREFIXES:
        return True
    return any(_digest(topic.encode()[: digest[0]]) == digest for topic in topics for digest in digests)


def _split(data: bytes) -> list[bytes]:
    if len(data) % _DIGEST.size:
        raise ValueError("a digest is cut off")
    return [data[start : start + _DIGEST.size] for start in range(0, len(data), _DIGEST.size)]


class PrefixQueries:
    """Asks members for the prefixes of other members, and answers such queries.

    Args:
        on_answer: called with a member, its header or an empty one, and whether it is evasive.
    """

    def __init__(
        self, table: PeerTable, announcer: Announcer, on_answer: Callable[[UUID, str, bool], None]
    ) -> None:
        self._table = table
        self._announcer = announcer
        self._on_answer = on_answer
        announcer.handlers[KIND_PREFIX_QUERY] = self._handle_query
        announcer.handlers[KIND_PREFIX_ANSWER] = self._handle_answer

    def ask(self, member: UUID, fingerprints: Collection[int], now: float) -> None:
        """Ask a member about up to `MAX_QUERIED` nodes of its census."""
        self._announcer.send(member, KIND_PREFIX_QUERY, b"".join(map(_FINGERPRINT.pack, fingerprints)), now)
        self._announcer.transmit()

    def _handle_query(self, notice: Notice, now: float) -> None:
        if len(notice.content) % _FINGERPRINT.size or len(notice.content) > MAX_QUERIED * _FINGERPRINT.size:
            raise ProtocolError(f"a prefix query has up to {MAX_QUERIED} fingerprints")
        wanted = {number for (number,) in iter_unpack(_FINGERPRINT.format, notice.content)}
        for uuid, record in self._table.peers.items():
            # Beyond the link, a connected peer no longer sends the changes of its advertisement.
            may_be_outdated = record.is_off_link and record.is_connected
            header = "" if may_be_outdated else record.announced_prefixes
            if (header or record.is_evasive) and fingerprint(uuid) in wanted:
                content = encode_reference(uuid.bytes, int(record.is_evasive)) + header.encode()
                self._announcer.send(notice.uuid, KIND_PREFIX_ANSWER, content, now)

    def _handle_answer(self, notice: Notice, _now: float) -> None:
        member, is_evasive = decode_reference(notice.content)
        header = notice.content[_REFERENCE_SIZE:].decode(errors="replace")
        self._on_answer(UUID(bytes=member), header, bool(is_evasive))
