"""Spoofing in meshes without a secret."""

import zlib

import pytest
from msgspec.structs import replace

from covey.discovery.announce.wire import MAGIC, SEQUENCE_AT, Suspicion
from covey.discovery.sighting import Place

from .air import Air, Speaker
from .test_reports import SUSPECT, broadcast

ELSEWHERE = Place("10.0.0.66", 666, "eth0", 2)
SEQUENCE = slice(SEQUENCE_AT.start + len(MAGIC), SEQUENCE_AT.stop + len(MAGIC))


@pytest.fixture
def pair() -> tuple[Air, Speaker, Speaker]:
    air = Air()
    a, b = (Speaker(air, number) for number in (1, 2))
    air.announce(a)
    air.settle()
    return air, a, b


def altered(datagram: bytes, at: slice, replacement: bytes) -> bytes:
    """Return a modified datagram with a valid checksum."""
    body = bytearray(datagram[:-4])
    body[at] = replacement
    return bytes(body) + zlib.crc32(body).to_bytes(4, "big")


@pytest.mark.parametrize("source", ["its own address", "another address"])
def test_forged_future_sequences_do_not_silence_a_node(
    pair: tuple[Air, Speaker, Speaker], source: str
) -> None:
    air, a, b = pair
    for speaker, listener in ((a, b), (b, a)):
        forged = altered(speaker.announcer.announcement(air.now), SEQUENCE, b"\x7f" * 8)
        listener.hear(forged, speaker.place if source == "its own address" else ELSEWHERE)
    for speaker, listener in ((a, b), (b, a)):  # as a silent node is queried
        speaker.announcer.ping(listener.uuid, air.now)
        air.settle()
    signs = a.signs, b.signs
    air.announce(a)
    air.announce(b)
    assert (a.signs, b.signs) == (signs[0] + 1, signs[1] + 1)


def test_an_advertisement_from_another_address_needs_confirmation(
    pair: tuple[Air, Speaker, Speaker],
) -> None:
    air, a, b = pair
    advertisement = b.peers[a.uuid]
    datagram = a.announcer.announcement(air.now)
    at = datagram.index(b"\2n1") + 1
    b.hear(altered(datagram, slice(at, at + 2), b"m1"), ELSEWHERE)
    assert b.peers[a.uuid] == advertisement
    assert a.announcer.advertisement is not None
    a.announcer.update(replace(a.announcer.advertisement, groups=("g",)))
    b.hear(a.announcer.announcement(air.now), ELSEWHERE)
    assert b.peers[a.uuid].groups == ()
    air.settle()
    assert b.peers[a.uuid].groups == ("g",)


def test_a_node_heard_from_two_of_its_addresses_stays_alive(
    pair: tuple[Air, Speaker, Speaker],
) -> None:
    air, a, b = pair
    signs = b.signs
    for _ in range(4):
        b.hear(a.announcer.announcement(air.now), ELSEWHERE)
        b.hear(a.announcer.announcement(air.now), a.place)
    assert b.signs == signs + 8


def test_a_report_from_another_address_is_ignored(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    b.hear(broadcast(air, a), ELSEWHERE)
    assert b.reports == []


def test_a_forged_future_sequence_does_not_block_later_reports(pair: tuple[Air, Speaker, Speaker]) -> None:
    air, a, b = pair
    b.hear(altered(broadcast(air, a), SEQUENCE, b"\x7f" * 8), a.place)
    b.reports.clear()
    b.announcer.ping(a.uuid, air.now)
    air.settle()
    b.hear(broadcast(air, a), a.place)
    assert b.reports == [(a.uuid, SUSPECT, Suspicion.UNREACHABLE)]
