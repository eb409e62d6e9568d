"""Subscriptions restricted to the topics that their owners may receive."""

from __future__ import annotations

from covey.mesh.topics.publishing.acl import PermittedTable
from covey.security.trust.patterns import EVERYTHING, Patterns


def test_only_restricted_peers_are_filtered() -> None:
    table: PermittedTable[str] = PermittedTable()
    table.limit("free", EVERYTHING)
    table.limit("limited", Patterns(("temp/*",)))
    for peer in ("free", "limited"):
        table.add(b"", peer)
    for _ in range(2):
        assert table.match(b"temp/x") == ("free", "limited")
        assert table.match(b"temp/x/y") == ("free",)
    table.add(b"temp/", "late")
    assert table.match(b"temp/x") == ("free", "limited", "late")


def test_removing_a_peer_removes_its_restriction() -> None:
    table: PermittedTable[str] = PermittedTable()
    table.limit("peer", Patterns(()))
    table.add(b"t", "peer")
    assert table.match(b"t") == ()
    assert table.remove_peer("peer") == [b"t"]
    table.add(b"t", "peer")
    assert table.match(b"t") == ("peer",)


def test_the_match_cache_is_bounded() -> None:
    table: PermittedTable[str] = PermittedTable()
    table.limit("peer", Patterns(("a*",)))
    table.add(b"", "peer")
    for number in range(10_000):
        table.match(b"%d" % number)
    assert len(table._permitted) <= 4096
