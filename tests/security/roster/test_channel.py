"""The encryption of comparisons and notices, and the vectors of their page."""

import os
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from covey.errors import ProtocolError
from covey.security.noise import handshakestate
from covey.security.roster.channel import Channel
from covey.security.roster.core import encode, root_signer
from covey.security.roster.notice import NoticeSealer
from covey.security.roster.store import record_of
from tests.security.roster.helpers import FIRST, found, invite, mesh_of

PAGE = Path(__file__).parents[3] / "docs" / "internals" / "wire" / "members.md"


def repeated(byte):
    return lambda size: bytes([byte]) * size


def connect(caller, callee, randoms=(os.urandom, os.urandom)):
    """Return both ends after the handshake, and its messages."""
    calling = Channel(record_of(caller, []), "lab", randoms[0], is_caller=True)
    called = Channel(record_of(callee, []), "lab", randoms[1], is_caller=False)
    messages = []
    for writer, reader in ((calling, called), (called, calling), (calling, called)):
        messages.append(writer.write_handshake())
        reader.read_handshake(messages[-1])
    return calling, called, messages


def vectors():
    office, laptop = invite(found("office", repeated(1)), "laptop", repeated(2))
    founder = office.roster.by_id[office.id]
    (removal,) = office.keeping([office.id], repeated(3)).roster.removals
    calling, _, messages = connect(office, laptop, (repeated(4), repeated(5)))
    return {
        "fingerprint": FIRST.fingerprint,
        "origin": office.roster.origin,
        "root": root_signer(office.roster.origin).public_bytes,
        "entry": encode(founder),
        "office": office.id,
        "laptop": laptop.id,
        "digest": office.roster.digest,
        "removal": removal.id,
        "notice": NoticeSealer(office.roster.origin, "lab").seal(b"\x03" * 16, 5671, b"\x06" * 24),
        "first": messages[0],
        "second": messages[1],
        "third": messages[2],
        "empty": calling.seal(b""),
    }


def test_the_vectors_of_the_page_hold():
    block = PAGE.read_text(encoding="utf-8").partition("## Test vectors")[2].split("```")[1]
    found = re.findall(r"^(\w+) +((?:[0-9a-f]+\n *)+)", block, re.M)
    assert {name: bytes.fromhex(digits) for name, digits in found} == vectors()


@pytest.mark.parametrize("size", [0, 1, 65_519, 65_520, 200_000])
def test_a_message_of_any_size_arrives(size):
    calling, called, _ = connect(*mesh_of("office", "laptop"))
    assert called.open(calling.seal(bytes(size))) == bytes(size)


def test_a_message_that_lacks_its_last_piece_is_refused():
    calling, called, _ = connect(*mesh_of("office", "laptop"))
    with pytest.raises(ProtocolError):
        called.open(calling.seal(bytes(70_000))[:65_535])


@pytest.mark.promise("removal")
def test_nobody_can_present_another_members_entry():
    office, laptop = mesh_of("office", "laptop")
    calling, called, _ = connect(laptop, office)
    with pytest.raises(ProtocolError, match="not its own"):
        called.open_chain(calling.seal(encode(office.roster.chain(office.id))))


@pytest.mark.promise("lists")
def test_an_outsider_costs_no_key_exchange_and_opens_no_notice(monkeypatch):
    office = found()
    outsider = replace(office, roster=replace(office.roster, origin=bytes(32)))
    monkeypatch.setattr(handshakestate, "shared_secret", None)
    with pytest.raises(ProtocolError, match="another list"):
        connect(outsider, office)
    notice = NoticeSealer(office.roster.origin, "lab").seal(b"", 5671, bytes(24))
    assert NoticeSealer(office.roster.origin, "lab").open(notice) == (b"", 5671)
    assert NoticeSealer(bytes(32), "lab").open(notice) is None
