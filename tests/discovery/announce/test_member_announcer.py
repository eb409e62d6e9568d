"""Members with long-term keys discover each other without revealing their identities to others."""

from uuid import UUID

import pytest
from msgspec.structs import replace

from covey.discovery.announce.member_announcer import MemberAnnouncer
from covey.discovery.announce.wire import (
    BRIEF,
    KIND_ADVERTISEMENT,
    KIND_INDIRECT_PROBE,
    NO_TOKEN,
    Advertisement,
    decode_advertisement,
    decode_notice,
    encode_advertisement,
    encode_notice,
    encode_reference,
)
from covey.discovery.sighting import Place, new_uuid
from covey.security.trust.announcement_secrets import EpochSecret
from covey.security.trust.certificate import RevocationList
from covey.security.trust.node_ids import make_id
from tests.security.trust.helpers import AUTHORITY, NOW, next_list
from tests.security.trust.member import Member

from .air import Air, Speaker

SECRET = EpochSecret(0, b"s" * 32)


class MemberSpeaker(Speaker):
    """One member's announcer and what it heard."""

    def __init__(self, air: Air, number: int, *, secret: EpochSecret = SECRET) -> None:
        super().__init__(air, number)
        self.member = Member(f"n{number}", secret)
        self.key = self.member.keys.public_bytes
        self.uuid = make_id(self.key, air.rng.randbytes(9))
        self.refused: list[tuple[str, str]] = []
        self.announcer = MemberAnnouncer(
            self.uuid,
            self.member.announcements,
            self,
            1_000_000,
            air.rng.randbytes,
            refused=lambda source, reason: self.refused.append((source, reason)),
        )
        self.announcer.update(Advertisement(f"n{number}", 7000, 7001, groups=("g",), public_key=self.key))

    def say(self, advertisement: Advertisement) -> None:
        self.announcer.update(advertisement)
        self.air.announce(self)
        self.air.settle()


@pytest.fixture
def air() -> Air:
    return Air()


def test_new_members_exchange_full_advertisements_in_three_replies(air: Air) -> None:
    a, b = MemberSpeaker(air, 1), MemberSpeaker(air, 2)
    air.announce(a)
    assert air.settle() == 3
    assert (a.peers[b.uuid].name, b.peers[a.uuid].name) == ("n2", "n1")
    assert b.peers[a.uuid].groups == ("g",)
    air.announce(b)
    assert air.settle() == 0
    assert a.signs == 1


@pytest.mark.parametrize("seed", range(6))
def test_all_nodes_meet_despite_one_third_packet_loss(seed: int) -> None:
    air = Air(seed)
    members = [MemberSpeaker(air, number) for number in range(1, 5)]
    air.lost = lambda _: air.rng.random() < 0.33
    for _ in range(6):
        for member in members:
            air.announce(member)
        air.pass_time(1.0)
    assert [len(member.peers) for member in members] == [3, 3, 3, 3]
    assert [member.refused for member in members] == [[], [], [], []]


def test_changes_are_requested_and_disclosed_only_to_members(air: Air) -> None:
    a, b = MemberSpeaker(air, 1), MemberSpeaker(air, 2)
    air.announce(a)
    air.settle()
    assert a.announcer.advertisement is not None
    a.say(replace(a.announcer.advertisement, groups=("g", "hush"), services=("oven",), status=1))
    assert (b.peers[a.uuid].groups, b.peers[a.uuid].services) == (("g", "hush"), ("oven",))
    air.recorded.clear()
    a.say(replace(a.announcer.advertisement, interval=4.0))
    assert len(air.recorded) == 1  # a new interval does not justify a query
    for speaker in (a, b):
        for datagram, _ in air.recorded:
            opened = speaker.member.announcements.open_from(datagram)
            if opened is not None:
                advertisement = decode_advertisement(decode_notice(opened[0]).content)
                assert (advertisement.name, advertisement.groups, dict(advertisement.headers)) == ("", (), {})


@pytest.mark.promise("announcements")
def test_a_former_member_that_kept_the_secret_reads_no_names_or_groups(air: Air) -> None:
    a, b, former = (MemberSpeaker(air, number) for number in (1, 2, 3))
    revoked = next_list(RevocationList("lab", 0, 0), [former.key], NOW)
    for speaker in (a, b):
        speaker.member.roll.apply_revocations(revoked.signed(AUTHORITY).encode())
    for speaker in (a, b, former):
        air.announce(speaker)
        air.pass_time(1.0)
    assert former.peers == {}
    assert set(a.peers) == {b.uuid}
    assert a.refused[0] == ("10.0.0.3", "a revoked key")
    read = [former.member.announcements.open(datagram) for datagram, _ in air.recorded]
    opened = [body for body in read if body is not None]
    assert opened
    for body in opened:
        advertisement = decode_advertisement(decode_notice(body).content)
        assert (
            advertisement.name,
            advertisement.groups,
            advertisement.services,
            dict(advertisement.headers),
        ) == ("", (), (), {})


def test_former_members_cannot_read_announcements_under_a_new_secret(air: Air) -> None:
    top = EpochSecret(1, b"t" * 32)
    a, b = (MemberSpeaker(air, number, secret=top) for number in (1, 2))
    former = MemberSpeaker(air, 3, secret=top.at(0))
    for speaker in (a, b):
        air.announce(speaker)
        air.pass_time(1.0)
    assert (set(a.peers), set(b.peers)) == ({b.uuid}, {a.uuid})
    assert air.recorded
    assert [former.member.announcements.open(datagram) for datagram, _ in air.recorded] == [None] * len(
        air.recorded
    )


def test_a_member_that_has_not_heard_of_the_newest_list_is_connected_to(air: Air) -> None:
    top = EpochSecret(1, b"t" * 32)
    a, away = MemberSpeaker(air, 1, secret=top), MemberSpeaker(air, 2, secret=top.at(0))
    met: list[tuple[UUID, bool]] = []

    def connects(uuid: UUID, _advertisement: Advertisement, _place: Place, *, partial: bool) -> bool:
        met.append((uuid, partial))
        return True

    a.met = connects  # type: ignore[assignment, method-assign]
    air.announce(away)
    assert air.settle() == 0  # it could not decrypt a query
    assert met == [(away.uuid, True)]
    away.member.epochs.learn(top)
    away.member.epochs.sealing_number = 1
    air.announce(away)
    air.settle()
    assert met[1:] == [(away.uuid, False)]
    assert set(away.peers) == {a.uuid}


def test_non_members_and_other_meshes_learn_nothing_and_get_no_reply(air: Air) -> None:
    a, outsider = MemberSpeaker(air, 1), MemberSpeaker(air, 2, secret=EpochSecret(0, b"x" * 32))
    for speaker in (a, outsider):
        air.announce(speaker)
    assert air.settle() == 0
    assert (a.peers, outsider.peers, a.refused) == ({}, {}, [])


@pytest.mark.promise("replays")
def test_replays_revive_no_member(air: Air) -> None:
    a, b = MemberSpeaker(air, 1), MemberSpeaker(air, 2)
    air.announce(a)
    air.settle()
    recorded = list(air.recorded)
    b.announcer.forget(a.uuid, air.now)
    b.peers.clear()
    air.speakers.remove(a)
    for datagram, place in recorded:
        b.hear(datagram, place)
    air.pass_time(6.0)
    assert b.peers == {}


@pytest.mark.promise("identity")
def test_a_member_can_neither_impersonate_nor_silence_another(air: Air) -> None:
    a, b, cheat = (MemberSpeaker(air, number) for number in (1, 2, 3))
    for speaker in (a, b, cheat):
        air.announce(speaker)
        air.settle()
    far = 1 << 60
    advertisement = Advertisement("a!", 9, 9, public_key=a.key)
    for key in (a.key, cheat.key):
        content = replace(advertisement, public_key=key)
        body = encode_notice(
            (KIND_ADVERTISEMENT, BRIEF), a.uuid.bytes, far, (b"t" * 8, NO_TOKEN), _encoded(content)
        )
        for datagram in (
            cheat.member.announcements.seal(body),
            cheat.member.announcements.seal_to(b.key, body),
        ):
            assert datagram is not None
            b.hear(datagram, cheat.place)
    probe = encode_notice(
        (KIND_INDIRECT_PROBE, 0),
        a.uuid.bytes,
        far,
        (b"t" * 8, NO_TOKEN),
        encode_reference(b.uuid.bytes, 0),
    )
    datagram = cheat.member.announcements.seal_to(b.key, probe)
    assert datagram is not None
    b.hear(datagram, cheat.place)
    assert b.indirect == []
    signs = b.signs
    air.announce(a)
    assert b.signs == signs + 1
    assert b.peers[a.uuid].name == "n1"


def test_an_unsigned_sequence_is_ignored(air: Air) -> None:
    a, b = MemberSpeaker(air, 1), MemberSpeaker(air, 2)
    forged = encode_notice(
        (KIND_ADVERTISEMENT, BRIEF),
        a.uuid.bytes,
        1 << 60,
        (b"t" * 8, NO_TOKEN),
        _encoded(Advertisement("", 1, 1, public_key=a.key)),
    )
    b.hear(MemberSpeaker(air, 3).member.announcements.seal(forged), Place("10.0.0.3", 1, "eth0", 2))
    air.settle()
    air.announce(b)  # a queries b; b's query to the forger's address causes no delay
    air.settle()
    assert b.peers[a.uuid].port == 7000


def test_an_expired_member_is_reported_and_returns_with_a_new_certificate(air: Air) -> None:
    a, b = MemberSpeaker(air, 1), MemberSpeaker(air, 2)
    air.announce(a)
    air.settle()
    b.member.now = NOW + 2000.0
    b.announcer.forget(a.uuid, air.now)
    b.peers.clear()
    air.announce(a)
    air.settle()
    assert b.peers == {}
    assert b.refused[-1] == ("10.0.0.1", "an expired certificate")
    b.member.now = float(NOW)
    air.pass_time(12.0)
    air.announce(a)
    air.settle()
    assert a.uuid in b.peers


def test_an_unresponsive_member_is_connected_to(air: Air) -> None:
    a, silent = MemberSpeaker(air, 1), MemberSpeaker(air, 2)
    air.speakers.remove(silent)
    assert a.announcer.beacon_heard(silent.uuid, silent.place, air.now, silent.key)
    air.pass_time(5.0)
    assert not a.announcer.beacon_heard(silent.uuid, silent.place, air.now, silent.key)
    plain = new_uuid(air.rng.randbytes)
    assert not a.announcer.beacon_heard(plain, silent.place, air.now)
    quiet = make_id(silent.key, bytes(9), announces=False)
    assert not a.announcer.beacon_heard(quiet, silent.place, air.now, silent.key)


def test_noise_is_counted_and_nothing_else(air: Air) -> None:
    a, b = MemberSpeaker(air, 1), MemberSpeaker(air, 2)
    for body in (b"", b"short", encode_notice((9, 0), b.uuid.bytes, 5, (b"t" * 8, NO_TOKEN), b"")):
        for datagram in (b.member.announcements.seal(body), b.member.announcements.seal_to(a.key, body)):
            assert datagram is not None
            a.hear(datagram, b.place)
    a.hear(b"CVA\x03", b.place)
    a.hear(b"CVA\x04" + bytes(400), b.place)
    assert not a.announcer.links()  # It has queried nobody.
    assert a.peers == {}


def _encoded(advertisement: Advertisement) -> bytes:
    encoded = encode_advertisement(advertisement)
    assert encoded is not None
    return encoded
