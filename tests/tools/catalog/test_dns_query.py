"""A query is read as dnspython reads it, although dnspython sees only its form."""

import random

import dns.edns
import dns.message
import pytest

from covey.tools.catalog import dns_query

_LONGEST = ".".join(["a" * 63] * 3 + ["b" * 61])


def query(name, **options):
    return dns.message.make_query(name, "A", id=7, **options).to_wire()


def cookie(number):
    return [dns.edns.GenericOption(dns.edns.COOKIE, number.to_bytes(8))]


@pytest.mark.parametrize("name", [".", "Web.lab.internal", _LONGEST], ids=["root", "usual", "longest"])
@pytest.mark.parametrize("options", [{}, {"want_dnssec": True}, {"options": cookie(1)}])
def test_damaged_queries_are_read_like_whole_messages(name, options):
    generator = random.Random(1)
    wire = query(name, **options)
    variants = [wire, wire + b"\0", wire[:12] + b"\1x" + wire[12:]]
    for at in range(len(wire)):
        byte = generator.choice([0, 1, 2, 12, 41, 64, 192])
        variants += [wire[:at], wire[:at] + bytes([byte]) + wire[at + 1 :]]
    assert dns_query.parse(wire) is not None
    assert [*map(dns_query.parse, variants)] == [*map(dns_query._parse_whole, variants)]


def test_queries_that_differ_in_name_and_cookie_share_their_form():
    first, second = (dns_query.parse(query(f"host{n}.lab", options=cookie(n))) for n in range(2))
    assert first.form is second.form
    assert second.labels == (b"host1", b"lab")
