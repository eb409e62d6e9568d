from ipaddress import ip_network

import dns.edns
import dns.flags
import dns.message
import dns.rcode
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from covey.mesh.catalog.machine import LocalAddress, Networks
from covey.mesh.names import distinct_names, dns_label
from covey.tools.catalog import dns_zone
from covey.tools.catalog.dns_zone import Zone
from tests.tools.catalog.fakes import FakeCatalog, instance

INSTANCES = (
    instance("", "10.0.0.1", 0, "gpu=A100"),
    instance("", "fd00::2", machine="barn"),
    instance("db", "10.0.0.1", 5432, "role=primary"),
    instance("db", "fd00::2", 5433, "x.tag", machine="barn"),
    instance("db", "10.0.0.3", 5432, state="silent"),
    instance("web", "10.0.0.1", 80, state="down"),
    instance("attic", "10.0.0.4", 22),
)
V6_TARGET = "fd00-0000-0000-0000-0000-0000-0000-0002.addr.lab.internal."


@pytest.fixture
def never_blocks():
    """dnspython imports the module of each record type on first use."""


def ask(zone, name, kind="A", *, is_datagram=True, source="::1", **options):
    query = dns.message.make_query(name if name.endswith(".") else f"{name}.lab.internal.", kind, **options)
    response = dns.message.from_wire(zone.respond(query.to_wire(), is_datagram=is_datagram, source=source))
    assert response.id == query.id
    assert response.question[0].name.labels == query.question[0].name.labels
    return response


def summary(response):
    return [
        dns.rcode.to_text(response.rcode()),
        *(str(record) for records in response.answer for record in records),
    ]


@pytest.mark.parametrize(
    ("name", "kind", "expected"),
    [
        ("db", "A", ["NOERROR", "10.0.0.1"]),
        ("DB.Lab.Internal.", "AAAA", ["NOERROR", "fd00::2"]),
        ("role-primary.db", "SRV", ["NOERROR", "1 1 5432 10-0-0-1.addr.lab.internal."]),
        ("_db._tcp", "SRV", ["NOERROR", "1 1 5432 10-0-0-1.addr.lab.internal.", f"1 1 5433 {V6_TARGET}"]),
        ("_attic._udp", "SRV", ["NOERROR", "1 1 22 10-0-0-4.addr.lab.internal."]),
        ("GPU_a100.tag", "A", ["NOERROR", "10.0.0.1"]),
        ("10-0-0-1.addr", "A", ["NOERROR", "10.0.0.1"]),
        (V6_TARGET, "AAAA", ["NOERROR", "fd00::2"]),
        ("lab.internal.", "NS", ["NOERROR", "self.addr.lab.internal."]),
        ("self.addr", "ANY", ["NOERROR", "10.0.0.99"]),
        ("gpu-a100.tag", "A", ["NOERROR", "10.0.0.1"]),
        ("1.0.0.10.in-addr.arpa.", "PTR", ["NOERROR", "attic.lab.internal."]),
        ("2" + ".0" * 29 + ".d.f.ip6.arpa.", "PTR", ["NOERROR", "barn.lab.internal."]),
        # A port cannot take over the name of a machine.
        ("attic", "A", ["NOERROR", "10.0.0.1"]),
        # These names exist, but have no such record.
        *[(name, "A", ["NOERROR"]) for name in ("web", "barn", "tag", "_tcp", "_db._tcp", "lab.internal.")],
        ("db", "MX", ["NOERROR"]),
        ("db", "NS", ["NOERROR"]),
        *[
            (name, "A", ["NXDOMAIN"])
            for name in ("mail", "role-replica.db", "x.tag", "8-8-8-8.addr", "_._tcp")
        ],
        ("example.org.", "A", ["REFUSED"]),
        ("9.0.0.10.in-addr.arpa.", "PTR", ["REFUSED"]),
        ("lab.internal.", "AXFR", ["REFUSED"]),
    ],
)
def test_names_are_answered(name, kind, expected):
    zone = Zone(FakeCatalog(*INSTANCES), "lab.internal")
    for _ in ("built", "cached"):
        response = ask(zone, name, kind)
        assert summary(response) == expected
        assert all(records.ttl == 1 for records in (*response.answer, *response.authority))
        if expected in (["NOERROR"], ["NXDOMAIN"]):
            assert response.authority[0][0].minimum == 1


def test_a_new_agent_denies_nothing():
    catalog = FakeCatalog(*INSTANCES)
    zone = Zone(catalog, "lab.internal")
    for catalog.is_settled, catalog.is_complete, expected in (
        (False, False, ["SERVFAIL", "SERVFAIL", "SERVFAIL"]),
        (True, False, ["NOERROR", "SERVFAIL", "SERVFAIL"]),
        (True, True, ["NOERROR", "NOERROR", "NXDOMAIN"]),
    ):
        assert [summary(ask(zone, name))[0] for name in ("db", "web", "mail")] == expected


def test_only_responses_that_changed_are_built_again(monkeypatch):
    catalog, built, parse = FakeCatalog(*INSTANCES), [], dns_zone.parse
    monkeypatch.setattr(dns_zone, "parse", lambda wire: built.append(wire) or parse(wire))
    zone = Zone(catalog, "lab.internal")
    for number, name in enumerate(("db", "DB", "dB")):
        cookie = dns.edns.GenericOption(dns.edns.COOKIE, bytes([number]) * 8)
        assert summary(ask(zone, name, options=[cookie])) == ["NOERROR", "10.0.0.1"]
        catalog.set(*INSTANCES, instance("other", "10.0.0.7", number + 1))
    assert len(built) == 1
    catalog.set()
    assert summary(ask(zone, "db", options=[cookie])) == ["NXDOMAIN"]


def test_each_address_comes_first_in_turn():
    zone = Zone(FakeCatalog(*(instance("web", f"10.0.0.{host}", 80) for host in (1, 2, 3))), "lab.internal")
    assert [summary(ask(zone, "web"))[1][-1] for _ in range(6)] == list("123123")


@pytest.mark.parametrize("kind", ["A", "SRV"])
def test_a_truncated_response_has_as_many_records_as_fit(kind):
    zone = Zone(
        FakeCatalog(*(instance("web", f"10.0.0.{number}", 80) for number in range(100))), "lab.internal"
    )
    short = ask(zone, "web", kind)
    assert short.flags & dns.flags.TC
    assert len(summary(short)) > 8
    assert len(summary(ask(zone, "web", kind, payload=8192))) == 101
    assert len(summary(ask(zone, "web", kind, is_datagram=False))) == 101


@given(st.integers(0, 1500), st.integers(0, 9000), st.booleans(), st.booleans())
@settings(max_examples=15)
def test_a_response_of_any_size_is_valid(count, payload, is_datagram, is_ipv6):
    hosts = [f"fd00::1:{at:x}" if is_ipv6 else f"10.0.{at // 200}.{at % 200}" for at in range(count + 1)]
    zone = Zone(FakeCatalog(*(instance("web", host, 80) for host in hosts)), "lab.internal")
    query = dns.message.make_query("_web._tcp.lab.internal", "SRV", payload=payload)
    wire = zone.respond(query.to_wire(), is_datagram=is_datagram)
    response = dns.message.from_wire(wire)
    assert len(wire) <= (max(payload, 512) if is_datagram else 65535)
    assert bool(response.flags & dns.flags.TC) == (len(response.answer[0]) < len(hosts))
    assert wire.count(b"\4addr\3lab\10internal\0") >= len(response.answer[0])  # No target is compressed.
    for records in response.additional[:20]:
        assert summary(ask(zone, str(records.name), records.rdtype))[1:] == [str(records[0])]


def test_different_tags_never_share_an_answer():
    tags = ["site=Москва", "site=Казань", "prod_eu", "prod-eu", "v=1.2", "v=1_2"]
    zone = Zone(
        FakeCatalog(*(instance("db", f"10.0.0.{at}", 1, tag) for at, tag in enumerate(tags))), "lab.internal"
    )
    labels = distinct_names(tags, dns_label, "-")
    for at, tag in enumerate(tags):
        assert summary(ask(zone, f"{labels[tag]}.db")) == ["NOERROR", f"10.0.0.{at}"]
    assert summary(ask(zone, "prod_eu.db")) == ["NOERROR", "10.0.0.2"]
    assert summary(ask(zone, "v-1-2.db")) == summary(ask(zone, "site.db")) == ["NXDOMAIN"]


def test_a_name_that_two_machines_have_leads_to_neither():
    zone = Zone(
        FakeCatalog(instance("", "10.0.0.1", 0, "pi"), instance("", "10.0.0.2", 0, "pi")), "lab.internal"
    )
    assert summary(ask(zone, "attic")) == ["NOERROR"]
    assert summary(ask(zone, "pi.tag")) == ["NOERROR", "10.0.0.1", "10.0.0.2"]


@pytest.mark.parametrize(
    ("source", "is_router", "expected"),
    [
        ("127.0.0.1", False, ["10.0.2.15", "10.0.2.16", "172.17.0.2"]),
        ("10.7.0.9", False, ["10.7.0.1"]),
        ("10.7.0.9", True, ["10.0.2.16", "10.7.0.1"]),
        ("172.17.0.9", True, ["10.0.2.16", "172.17.0.1", "172.17.0.2"]),
    ],
)
def test_a_client_gets_the_addresses_that_it_can_reach(source, is_router, expected):
    catalog = FakeCatalog(
        instance("web", "10.0.2.15", 80, more=("10.7.0.1", "172.17.0.1")),
        instance("web", "10.0.2.16", 80),
        instance("web", "172.17.0.2", 80),
    )
    own = (("10.0.2.15", "eth0"), ("10.7.0.1", "eth1"), ("172.17.0.1", "docker0"))
    addresses = [
        LocalAddress(host, ip_network(f"{host}/24", strict=False), name, is_inner=name == "docker0")
        for host, name in own
    ]
    catalog.networks = Networks(tuple(addresses), is_router)
    zone = Zone(catalog, "lab.internal")
    ask(zone, "web", source="10.0.2.99")
    assert summary(ask(zone, "web", source=source))[1:] == expected


def test_the_cache_is_bounded(monkeypatch):
    monkeypatch.setattr(dns_zone, "MAX_CACHE", 10_000)
    zone = Zone(FakeCatalog(), "lab.internal")
    for number in range(30):
        ask(zone, f"name-{number}")
    assert len(zone._cache) < 10


def test_responses_are_not_answered():
    zone = Zone(FakeCatalog(*INSTANCES), "lab.internal")
    assert zone.respond(ask(zone, "db").to_wire(), is_datagram=True) is None


@given(st.sampled_from(["db.lab.internal.", "1.0.0.10.in-addr.arpa."]), st.data())
def test_a_damaged_query_is_answered_or_dropped(name, data):
    wire = bytearray(dns.message.make_query(name, "SRV", use_edns=0, id=1).to_wire())
    for _ in range(data.draw(st.integers(1, 3))):
        wire[data.draw(st.integers(0, len(wire) - 1))] = data.draw(st.integers(0, 255))
    response = Zone(FakeCatalog(*INSTANCES), "lab.internal").respond(bytes(wire), is_datagram=True)
    assert response is None or response[:2] == wire[:2]


def test_machines_of_one_name_keep_their_ports_and_reverse_names():
    hosts = ["10.0.0.1", "10.0.0.2"]
    twins = [instance(*what, machine="web") for host in hosts for what in (("", host), ("web", host, 80))]
    zone = Zone(FakeCatalog(*twins), "lab.internal")
    assert sorted(summary(ask(zone, "web"))[1:]) == hosts
    _, name = summary(ask(zone, "2.0.0.10.in-addr.arpa.", "PTR"))
    assert summary(ask(zone, name)) == ["NOERROR", "10.0.0.2"]


@pytest.mark.parametrize(("opcode", "expected"), [(0, "FORMERR"), (15, "NOTIMP")])
def test_a_query_without_a_question_is_refused(opcode, expected):
    wire = bytes((0, 7, opcode << 3)) + bytes(9)
    response = Zone(FakeCatalog(*INSTANCES), "lab.internal").respond(wire, is_datagram=True)
    assert len(response) == len(wire)
    assert dns.rcode.to_text(response[3] & 0xF) == expected


@pytest.mark.parametrize("wants_dnssec", [True, False])
def test_the_do_bit_is_copied(wants_dnssec):
    response = ask(Zone(FakeCatalog(*INSTANCES), "lab.internal"), "db", use_edns=0, want_dnssec=wants_dnssec)
    assert bool(response.ednsflags & dns.flags.DO) == wants_dnssec
