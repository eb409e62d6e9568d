"""Answers DNS queries from the catalog. It forwards nothing, and does no I/O.

::

    NAME, TAG.NAME      A, AAAA, SRV    ports              MACHINE, TAG.tag    A, AAAA    machines
    _NAME._tcp          SRV             ports              ADDRESS.addr        A, AAAA    the targets of SRV records
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from ipaddress import ip_address

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.opcode
import dns.rdata
import dns.reversename
import dns.rrset
from dns import rcode, rdataclass, rdatatype

from covey.mesh.catalog.catalog import Catalog
from covey.mesh.catalog.instance import Instance, dns_label, healthy
from covey.mesh.catalog.wire import host_address
from covey.values import Value

from .domain import SELF

TTL = 1
"""Seconds for which resolvers may cache positive and negative answers."""
MAX_DATAGRAM = 8192
"""Maximum bytes in a UDP response; HAProxy asks for this much at most."""
MAX_QUERY = 1024
"""Maximum bytes in a query."""
MAX_CACHE = 4 << 20
"""Maximum bytes in cached responses."""
_ENTRY_SIZE = 1024
"""Memory overhead of a cache entry in bytes, excluding its responses and records."""
_RECORD_SIZE = 128
_MAX_ROTATIONS = 32
"""Maximum number of round-robin orderings of a name's addresses. Most clients use the first address."""
_MIN_DATAGRAM, _MAX_MESSAGE = 512, 65535
_COOKIE = b"\x00\x0c\x00\x0a\x00\x08"
"""The start of an EDNS record's data if it has only a client cookie of 8 bytes (RFC 7873)."""
_TRANSFERS = (rdatatype.AXFR, rdatatype.IXFR)

_tag_label = lru_cache(maxsize=4096)(dns_label)


class _Question(Value):
    """The question of a query."""

    name: dns.name.Name
    kind: int
    labels: tuple[str, ...] | None
    """The labels below the domain in lower case; None for a name outside it."""


class _Result(Value):
    """The catalog's answer to a question."""

    code: rcode.Rcode
    kind: int = 0
    records: tuple[str, ...] = ()
    additional: tuple[str, ...] = ()
    """The addresses of the targets of SRV records."""


class _CacheEntry:
    """The responses to one query, without their ids."""

    __slots__ = ("question", "responses", "result", "turn", "version")

    def __init__(self, question: _Question, result: _Result, version: int) -> None:
        self.question, self.result, self.version = question, result, version
        rotates = result.kind in (rdatatype.A, rdatatype.AAAA) and result.records
        self.responses = [b""] * (min(len(result.records), _MAX_ROTATIONS) if rotates else 1)
        self.turn = 0


class Zone:
    """The names below a domain, such as `lab.internal`.

    Building a response takes a hundred times as long as sending it. So responses are cached, and a change in the
    catalog discards only those whose records differ.
    """

    def __init__(self, catalog: Catalog, domain: str) -> None:
        self.domain = domain
        self._catalog = catalog
        self._origin = dns.name.from_text(domain)
        self._soa = f"{SELF}.{domain}. hostmaster.{domain}. 1 60 60 60 {TTL}"
        self._cache: dict[tuple[bytes, bool], _CacheEntry] = {}
        self._cache_size = 0

    def respond(
        self, wire: bytes, *, is_datagram: bool, admit: Callable[[], bool] = lambda: True
    ) -> bytes | None:
        """Return the response to a query; None if the query is malformed, and empty if it is not admitted.

        Args:
            admit: decides whether a message without a cached response is parsed.
        """
        # dig and BIND send a random cookie, which has no effect on the response.
        key = wire[2:-8] + bytes(8) if wire[-14:-8] == _COOKIE else wire[2:], is_datagram
        entry = self._cache.get(key)
        if entry is not None and entry.version != self._catalog.version:
            entry.version = self._catalog.version
            if self._resolve(entry.question) != entry.result:
                del self._cache[key]
                entry = None
        if entry is not None:
            entry.turn = (entry.turn + 1) % len(entry.responses)
            if response := entry.responses[entry.turn]:
                return wire[:2] + response
        elif not admit():
            return b""
        if (query := _parse(wire)) is None:
            return None
        if (code := _refusal(query)) is not None:
            return self._render(query, _Result(code), 0, is_datagram=is_datagram)
        if entry is None:
            question = self._question(query)
            entry = _CacheEntry(question, self._resolve(question), self._catalog.version)
        rotation = entry.turn * len(entry.result.records) // len(entry.responses)
        response = self._render(query, entry.result, rotation, is_datagram=is_datagram)
        if entry.result.code != rcode.SERVFAIL:
            entry.responses[entry.turn] = response[2:]
            self._store(key, entry, len(response))
        return response

    def _store(self, key: tuple[bytes, bool], entry: _CacheEntry, size: int) -> None:
        if self._cache.get(key) is not entry:
            size += _ENTRY_SIZE + len(key[0]) + _RECORD_SIZE * len(entry.result.records)
        if self._cache_size + size > MAX_CACHE:
            self._cache, self._cache_size = {}, 0
        self._cache[key] = entry
        self._cache_size += size

    def _question(self, query: dns.message.Message) -> _Question:
        name, kind = query.question[0].name, query.question[0].rdtype
        if not name.is_subdomain(self._origin):
            return _Question(name, kind, None)
        labels = name.labels[: -len(self._origin.labels)]
        return _Question(name, kind, tuple(label.lower().decode("latin-1") for label in labels))

    # -- from questions to records

    def _resolve(self, question: _Question) -> _Result:
        labels, kind = question.labels, question.kind
        if labels is None:
            return self._reverse(question)
        match labels:
            case () if kind == rdatatype.SOA:
                return _Result(rcode.NOERROR, kind, (self._soa,))
            case () | ("_tcp" | "addr" | "tag",):
                return _Result(rcode.NOERROR)  # NXDOMAIN would deny all names below it, too (RFC 8020).
            case (label, "addr"):
                addresses = self._addresses_named(label)
                result = _addresses(addresses, kind) if addresses else _Result(rcode.NXDOMAIN)
                is_empty = not addresses
            case _:
                instances = self._instances(labels, kind)
                usable = healthy(instances)
                result = self._records(usable, labels, kind) if instances else _Result(rcode.NXDOMAIN)
                is_empty = not usable
        # After SERVFAIL clients keep what they know, whereas a negative answer would empty their lists.
        return result if self._catalog.can_answer(is_empty=is_empty) else _Result(rcode.SERVFAIL)

    def _instances(self, labels: tuple[str, ...], kind: int) -> list[Instance]:
        named = self._catalog.index.named
        match labels:
            case (name,):
                # A port cannot take over the address of a machine with the same name.
                machines = [instance for instance in named("") if instance.machine == name]
                return (named(name) or machines) if kind == rdatatype.SRV else (machines or named(name))
            case (name, "_tcp"):
                return named(name[1:]) if name.startswith("_") and name != "_" else []
            case (tag, name):
                candidates = named("" if name == "tag" else name)
                return [candidate for candidate in candidates if tag in map(_tag_label, candidate.tags)]
        return []

    def _records(self, instances: Sequence[Instance], labels: tuple[str, ...], kind: int) -> _Result:
        if kind != rdatatype.SRV:
            return _addresses(
                [] if labels[-1] == "_tcp" else [instance.address for instance in instances], kind
            )
        ports = sorted({(instance.address, instance.port) for instance in instances if instance.port})
        records = tuple(f"1 1 {port} {self._target(address)}" for address, port in ports)
        return _Result(rcode.NOERROR, kind, records, tuple(dict.fromkeys(address for address, _ in ports)))

    def _target(self, address: str) -> str:
        """Return the name of one address; names of machines need not be unique."""
        label = ip_address(address).exploded.replace(".", "-").replace(":", "-")
        return f"{label}.addr.{self.domain}."

    def _addresses_named(self, label: str) -> list[str]:
        if f"{label}.addr" == SELF:
            return [self._catalog.address]
        address = host_address(label.replace("-", "." if label.count("-") == 3 else ":"))
        return [address] if self._catalog.index.has_address(address) else []

    def _reverse(self, question: _Question) -> _Result:
        try:
            address = host_address(dns.reversename.to_address(question.name))
        except (dns.exception.DNSException, ValueError):
            return _Result(rcode.REFUSED)
        machines = sorted(
            {instance.machine for instance in self._catalog.index.named("") if instance.address == address}
        )
        if not self._catalog.can_answer(is_empty=not machines):
            return _Result(rcode.SERVFAIL)
        if not machines:
            return _Result(rcode.REFUSED)
        records = tuple(f"{machine}.{self.domain}." for machine in machines if question.kind == rdatatype.PTR)
        return _Result(rcode.NOERROR, rdatatype.PTR, records)

    # -- from records to responses

    def _render(
        self, query: dns.message.Message, result: _Result, rotation: int, *, is_datagram: bool
    ) -> bytes:
        response = dns.message.make_response(query, our_payload=MAX_DATAGRAM, pad=0)
        response.set_rcode(result.code)
        if result.code in (rcode.NOERROR, rcode.NXDOMAIN):
            response.flags |= dns.flags.AA
            name, records = query.question[0].name, result.records
            # dnspython truncates at RRset boundaries, and HAProxy does not retry over TCP. With one RRset per
            # record, it gets as many as fit.
            response.answer += [
                _rrset(name, result.kind, record) for record in records[rotation:] + records[:rotation]
            ]
            response.additional += [
                _rrset(self._target(address), _kind_of(address), address) for address in result.additional
            ]
            if not records and name.is_subdomain(self._origin):
                response.authority.append(_rrset(self._origin, rdatatype.SOA, self._soa))
        size = min(max(query.payload, _MIN_DATAGRAM), MAX_DATAGRAM) if is_datagram else _MAX_MESSAGE
        return response.to_wire(max_size=size, prefer_truncation=True)


def _parse(wire: bytes) -> dns.message.Message | None:
    """Return a query with one question; None for anything else, because answering a response could start a loop."""
    if len(wire) > MAX_QUERY:
        return None
    try:
        query = dns.message.from_wire(wire)
    except Exception:  # Besides its own errors, dnspython raises several built-in ones.
        return None
    return query if len(query.question) == 1 and not query.flags & dns.flags.QR else None


def _refusal(query: dns.message.Message) -> rcode.Rcode | None:
    """Return the error code for a query that this server does not support."""
    if query.opcode() != dns.opcode.QUERY:
        return rcode.NOTIMP
    if query.edns > 0:
        return rcode.BADVERS
    question = query.question[0]
    return rcode.REFUSED if question.rdclass != rdataclass.IN or question.rdtype in _TRANSFERS else None


def _addresses(addresses: Sequence[str], kind: int) -> _Result:
    """Return the addresses of one family. A name without any still exists, or resolvers would drop the other family."""
    if kind == rdatatype.ANY and addresses:
        kind = _kind_of(addresses[0])  # One RRset is enough (RFC 8482).
    return _Result(
        rcode.NOERROR, kind, tuple(sorted({address for address in addresses if _kind_of(address) == kind}))
    )


def _kind_of(address: str) -> int:
    return rdatatype.AAAA if ":" in address else rdatatype.A


def _rrset(name: dns.name.Name | str, kind: int, text: str) -> dns.rrset.RRset:
    return dns.rrset.from_rdata(name, TTL, _rdata(kind, text))


@lru_cache(maxsize=4096)
def _rdata(kind: int, text: str) -> dns.rdata.Rdata:
    return dns.rdata.from_text(rdataclass.IN, rdatatype.RdataType.make(kind), text)
