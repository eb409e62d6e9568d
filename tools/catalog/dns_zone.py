"""Answers DNS queries from the catalog. It forwards nothing, and does no I/O.

::

    NAME, TAG.NAME      A, AAAA, SRV    ports              MACHINE, TAG.tag    A, AAAA    machines
    _NAME._tcp, ._udp   SRV             ports              ADDRESS.addr        A, AAAA    the targets of SRV records
"""

from collections import Counter
from collections.abc import Callable, Sequence
from struct import pack

import dns.exception
import dns.name
import dns.reversename
from dns import rcode, rdatatype

from covey.mesh.catalog.catalog import Catalog
from covey.mesh.catalog.choice import CHECKING
from covey.mesh.catalog.instance import Instance, healthy, shared_names
from covey.mesh.catalog.wire import host_address, is_loopback
from covey.mesh.names import distinct_names, dns_label
from covey.util.bounded import BoundedTable
from covey.util.logs import get_logger
from covey.util.values import Value

from . import dns_wire
from .dns_query import HEADER_SIZE, Query, parse, without_cookie
from .dns_views import View, Views
from .dns_wire import TTL, Result, address_data, address_kind, address_label, name_data
from .domain import SELF

_log = get_logger(__name__)
MAX_CACHE = 4 << 20
"""Maximum bytes in cached responses. Any client can ask for ever new names."""
_ENTRY_SIZE = 1024
"""Memory overhead of a cache entry in bytes, excluding its responses and records."""
_RECORD_SIZE = 128
_MAX_ROTATIONS = 32
"""Maximum number of round-robin orderings of a name's addresses. Most clients use the first address."""
_MAX_LOGGED = 1024
_SHADOWED = (
    "the machine %s hides the port of that name in DNS, so %s does not lead to the port on %s;"
    " rename the machine or the offer, or use SRV records"
)
_PROTOCOLS = ("_tcp", "_udp")

_Key = tuple[bytes, bool, View | None]


class _Question(Value):
    """The question of a query."""

    name: tuple[bytes, ...]
    kind: int
    labels: tuple[str, ...] | None
    """The labels below the domain in lower case; None for a name outside it."""
    view: View | None
    """None for a client on this machine."""


class _CacheEntry:
    """The responses to one query, without their ids."""

    __slots__ = ("current", "question", "responses", "result", "version")

    def __init__(self, question: _Question, result: Result, version: int) -> None:
        self.question = question
        self.result = result
        self.version = version
        rotates = result.kind in (rdatatype.A, rdatatype.AAAA) and result.records
        count = min(len(result.records), _MAX_ROTATIONS) if rotates else 1
        self.responses = [b""] * count
        self.current = 0


class Zone:
    """The names below a domain, such as `lab.internal`.

    Parsing a query takes far longer than sending a response. So responses are cached, and a change in the catalog
    discards only those whose records differ.
    """

    def __init__(self, catalog: Catalog, domain: str) -> None:
        self.domain = domain
        self._catalog = catalog
        self._origin = dns.name.from_text(domain).canonicalize().labels[:-1]
        self._soa = name_data(f"{SELF}.{domain}") + name_data(f"hostmaster.{domain}")
        self._soa += pack("!5I", 1, 60, 60, 60, TTL)  # serial, refresh, retry, expire, minimum
        self._denial = dns_wire.record(name_data(domain), rdatatype.SOA, self._soa)
        self._views = Views(catalog.networks)
        self._renamed: BoundedTable[str, None] = BoundedTable(_MAX_LOGGED)
        """The tags whose unusual label has been logged."""
        self._shadowed: BoundedTable[str, None] = BoundedTable(_MAX_LOGGED)
        """The ports that were logged as hidden by a machine's name."""
        self._cache: dict[_Key, _CacheEntry] = {}
        self._cache_size = 0

    def respond(
        self, wire: bytes, *, is_datagram: bool, source: str = "::1", admit: Callable[[], bool] = lambda: True
    ) -> bytes | None:
        """Return the response to a query; None if the query is malformed, and empty if it is not admitted.

        Args:
            source: the address of the client.
            admit: decides whether a message without a cached response is parsed.
        """
        view = None if source == "127.0.0.1" else self._view_of(source)
        without_id = without_cookie(wire[2:])
        key = (without_id, is_datagram, view)
        name = b""
        if (entry := self._cache.get(key)) is None:
            # Some resolvers randomize the letter case of the name. The cache has it in lower case.
            name = wire[HEADER_SIZE : wire.find(0, HEADER_SIZE)]
            key = (_with_name(without_id, name.lower()), is_datagram, view)
            entry = self._cache.get(key)
        if entry is not None and entry.version != self._catalog.version:
            entry.version = self._catalog.version
            if (result := self._resolve(entry.question)) != entry.result:
                del self._cache[key]
                entry = _CacheEntry(entry.question, result, entry.version)
                return self._build(wire, key, entry) if admit() else b""
        if entry is not None:
            entry.current = (entry.current + 1) % len(entry.responses)
            if response := entry.responses[entry.current]:
                return wire[:2] + (_with_name(response, name) if name else response)
        elif not admit():
            return b""
        return self._build(wire, key, entry)

    def warn_of_shadowed_ports(self) -> None:
        """Log once for each machine whose name hides the ports of other machines."""
        machines = Counter(machine.machine for machine in healthy(self._catalog.index.named("")))
        for name, count in machines.items():
            if count > 1 or name in self._shadowed:
                continue  # A name that several machines have leads to the ports.
            other = next((port.machine for port in self._ports(name) if port.machine != name), None)
            if other is not None:
                self._shadowed[name] = None
                _log.warning(_SHADOWED, name, f"{name}.{self.domain}", other)

    def _build(self, wire: bytes, key: _Key, entry: _CacheEntry | None) -> bytes | None:
        """Parse a query, and return and cache its response."""
        _, is_datagram, view = key
        if (query := parse(wire)) is None:
            return None
        if (code := query.form.refusal) is not None:
            return dns_wire.render(query, Result(code), 0, b"", is_datagram=is_datagram)
        if entry is None:
            question = self._question(query, view)
            entry = _CacheEntry(question, self._resolve(question), self._catalog.version)
        result = entry.result
        is_denial = result.code in (rcode.NOERROR, rcode.NXDOMAIN) and not result.records
        authority = self._denial if is_denial and entry.question.labels is not None else b""
        rotation = entry.current * len(result.records) // len(entry.responses)
        response = dns_wire.render(query, result, rotation, authority, is_datagram=is_datagram)
        asked = wire[HEADER_SIZE : wire.find(0, HEADER_SIZE)]
        if result.code != rcode.SERVFAIL and response.startswith(asked, HEADER_SIZE):
            entry.responses[entry.current] = _with_name(response[2:], asked.lower())
            self._store(key, entry, len(response))
        return response

    def _view_of(self, source: str) -> View | None:
        if is_loopback(source):
            return None
        if self._views.networks is not self._catalog.networks:
            self._views = Views(self._catalog.networks)
        return self._views.of(source)

    def _store(self, key: _Key, entry: _CacheEntry, size: int) -> None:
        if self._cache.get(key) is not entry:
            size += _ENTRY_SIZE + len(key[0]) + _RECORD_SIZE * len(entry.result.records)
        if self._cache_size + size > MAX_CACHE:
            self._cache = {}
            self._cache_size = 0
        self._cache[key] = entry
        self._cache_size += size

    def _question(self, query: Query, view: View | None) -> _Question:
        name = tuple([label.lower() for label in query.labels])
        depth = len(name) - len(self._origin)
        if name[depth:] != self._origin:
            return _Question(name, query.form.kind, None, view)
        labels = tuple([label.decode(errors="replace").lower() for label in name[:depth]])
        return _Question(name, query.form.kind, labels, view)

    # -- from questions to records

    def _resolve(self, question: _Question) -> Result:
        labels = question.labels
        kind = question.kind
        if labels is None:
            return self._reverse(question)
        match labels:
            case () if kind == rdatatype.SOA:
                return Result(rcode.NOERROR, kind, (self._soa,))
            case () if kind == rdatatype.NS:
                return Result(rcode.NOERROR, kind, (name_data(f"{SELF}.{self.domain}"),))
            case () | ("_tcp" | "_udp" | "addr" | "tag",):
                return Result(rcode.NOERROR)  # NXDOMAIN would deny all names below it, too (RFC 8020).
            case (label, "addr"):
                addresses = self._addresses_named(label, question.view)
                result = _addresses([addresses], kind) if addresses else Result(rcode.NXDOMAIN)
                is_empty = not addresses
            case _:
                instances = self._instances(labels, kind)
                usable = healthy(instances)
                if len(labels) == 1 and len(usable) > 1 and not usable[0].port:
                    usable = []  # A name that several machines claim belongs to none of them.
                if not usable and any(instance.reason == CHECKING for instance in instances):
                    return Result(rcode.SERVFAIL)
                result = self._records(usable, question) if instances else Result(rcode.NXDOMAIN)
                is_empty = not usable
        # After SERVFAIL clients keep what they know, whereas a negative answer would empty their lists.
        return result if self._catalog.can_answer(is_empty=is_empty) else Result(rcode.SERVFAIL)

    def _instances(self, labels: tuple[str, ...], kind: int) -> list[Instance]:
        match labels:
            case (name,) if not name.startswith("_"):
                # A port cannot take over the address of a machine with the same name.
                label = dns_label(name)
                machines = [machine for machine in self._catalog.index.named("") if machine.machine == label]
                ports = self._ports(name)
                prefers_ports = kind == rdatatype.SRV or len(healthy(machines)) > 1
                if prefers_ports:
                    return ports or machines
                return machines or ports
            case (name, "_tcp" | "_udp"):
                return self._ports(name[1:]) if name.startswith("_") else []
            case (label, name):
                candidates = self._catalog.index.named("") if name == "tag" else self._ports(name)
                if not candidates:
                    return []
                tag = self._tag_named(label, {tag for candidate in candidates for tag in candidate.tags})
                return [candidate for candidate in candidates if tag in candidate.tags]
        return []

    def _ports(self, name: str) -> list[Instance]:
        return self._catalog.index.named(name.replace("_", "-")) if name else []

    def _tag_named(self, label: str, tags: set[str]) -> str:
        """Return the one tag that a label stands for, as written or as a DNS label; empty for none."""
        plain = dns_label(label)
        rivals = [tag for tag in tags if dns_label(tag) == plain]
        if len(rivals) == 1:
            return rivals[0]
        written = [tag for tag in rivals if label in (tag.lower(), tag.lower().replace("=", "-", 1))]
        if label != plain and len(written) == 1:
            return written[0]
        stem = label.rpartition("-")[0]
        candidates = rivals or [tag for tag in tags if stem and dns_label(tag).startswith(stem)]
        names = distinct_names(candidates, dns_label, "-")
        for tag in rivals:
            if names[tag] != plain and tag not in self._renamed:
                self._renamed[tag] = None
                _log.warning("several tags would be %s in DNS, so %r is %s", plain, tag, names[tag])
        return next((tag for tag, name in names.items() if name == plain), "")

    def _records(self, instances: Sequence[Instance], question: _Question) -> Result:
        kind = question.kind
        view = question.view
        choices = [view.usable(entry.addresses) if view else entry.addresses for entry in instances]
        if kind != rdatatype.SRV:
            is_service_name = question.labels and question.labels[-1] in _PROTOCOLS
            return _addresses([] if is_service_name else choices, kind)
        pairs = zip(instances, choices, strict=True)
        ports = dict.fromkeys([(found[0], entry.port) for entry, found in pairs if found and entry.port])
        suffix = name_data(f"addr.{self.domain}")
        records = tuple([dns_wire.service_data(address, port, suffix) for address, port in ports])
        return Result(rcode.NOERROR, kind, records, tuple([address for address, _ in ports]))

    def _addresses_named(self, label: str, view: View | None) -> list[str]:
        if f"{label}.addr" == SELF:
            return [view.own.host if view else self._catalog.address]
        address = host_address(label.replace("-", "." if label.count("-") == 3 else ":"))
        return [address] if self._catalog.index.has_address(address) else []

    def _reverse(self, question: _Question) -> Result:
        try:
            address = host_address(dns.reversename.to_address(dns.name.Name((*question.name, b""))))
        except dns.exception.DNSException, ValueError:
            return Result(rcode.REFUSED)
        machines = self._catalog.index.named("")
        names = sorted({machine.machine for machine in machines if address in machine.addresses})
        if names and (shared := shared_names(machines)):
            # SSH and mail servers look up the name that they are given, and expect to get the address back.
            names = sorted({f"{address_label(address)}.addr" if name in shared else name for name in names})
        if not self._catalog.can_answer(is_empty=not names):
            return Result(rcode.SERVFAIL)
        if not names:
            return Result(rcode.REFUSED)
        if question.kind != rdatatype.PTR:
            return Result(rcode.NOERROR, rdatatype.PTR)
        records = tuple(name_data(f"{name}.{self.domain}") for name in names)
        return Result(rcode.NOERROR, rdatatype.PTR, records)


def _with_name(message: bytes, name: bytes) -> bytes:
    """Replace the name in a message without its id by another spelling."""
    return message[: HEADER_SIZE - 2] + name + message[HEADER_SIZE - 2 + len(name) :]


def _addresses(choices: Sequence[Sequence[str]], kind: int) -> Result:
    """Return the best address of one family from each list.

    A name without any still exists, or resolvers would drop the other family.
    """
    if kind == rdatatype.ANY:  # One RRset is enough (RFC 8482).
        kind = next((address_kind(addresses[0]) for addresses in choices if addresses), kind)
    best = set()
    if kind in (rdatatype.A, rdatatype.AAAA):
        wants_ipv6 = kind == rdatatype.AAAA
        for addresses in choices:
            for address in addresses:
                if (":" in address) == wants_ipv6:
                    best.add(address_data(address))
                    break
    return Result(rcode.NOERROR, kind, tuple(sorted(best)))
