"""Senders, members, outsiders and removed members, without a network."""

import copy
import os
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from covey.errors import CoveyError, OptionError, ProtocolError
from covey.security.group import group_of
from covey.security.group.generation import HEADER
from covey.security.group.messages import Have, Key, Want, decode, encode, pack, packed_size, unpack
from covey.security.group.receiver import (
    KEY_TIMEOUT,
    LOOK_AHEAD,
    MAX_WAITING,
    PREVIOUS_EPOCH_GRACE,
    WINDOW,
    ReplayWindow,
)
from covey.security.group.sender import EPOCH_LIFETIME, SWITCH_AFTER, GroupSender
from covey.security.sealed_group import SealedGroup
from tests.marks import forks_with_threads

MESSAGE = [b"weather", b"sunny"]


def deliver_keys(home: str, key_messages: list[tuple[str, bytes]], members: dict[str, SealedGroup]) -> None:
    """Deliver key messages between members until none are left."""
    queue = [(home, to, what) for to, what in key_messages]
    while queue:
        speaker, to, what = queue.pop(0)
        if to in members:
            queue += [(to, recipient, said) for recipient, said in members[to].take(speaker, what)]


def make_members(*names: str, **options: object) -> dict[str, SealedGroup]:
    members = {name: SealedGroup("lab", **options) for name in names}  # type: ignore[arg-type]
    for name, group in members.items():
        for other in members:
            if other != name:
                deliver_keys(name, group.welcome(other), members)
    return members


def seal(group: SealedGroup, body: bytes = b"sunny", now: float = 0.0) -> bytes:
    return group.sender.seal(pack([[b"weather", body]]), now)


def open_record(group: SealedGroup, record: bytes, now: float = 0.0) -> list[list[bytes]] | None:
    return group.receiver.open(record, now)


@pytest.mark.parametrize("options", [{}, {"sign": True}, {"cipher": "ChaChaPoly"}, {"cipher": "AESGCM"}])
def test_members_read_each_other(options: dict[str, object]) -> None:
    members = make_members("a", "b", "c", **options)
    for number in range(3):
        for name, group in members.items():
            record = seal(group, bytes((number,)))
            for other, listener in members.items():
                if other != name:
                    assert open_record(listener, record) == [[b"weather", bytes((number,))]]
    assert members["a"].members == ("b", "c")
    assert set(members["a"].senders) == {"b", "c"}


def test_an_outsider_sees_neither_group_nor_content_nor_sender() -> None:
    members = make_members("a", "b")
    records = [seal(members["a"], b"secret content") for _ in range(2)]
    for record in records:
        for clear in (b"weather", b"secret", b"lab", b"a" * 3):
            assert clear not in record
    assert records[0][HEADER.size :] != records[1][HEADER.size :]
    outsider = SealedGroup("lab")
    assert open_record(outsider, records[0]) is None
    assert outsider.receiver.drop_expired(KEY_TIMEOUT) == 1
    assert outsider.counts().unknown == 1


def test_keys_differ_between_processes_epochs_and_groups() -> None:
    ids = {HEADER.unpack_from(seal(SealedGroup("lab")))[2] for _ in range(5)}
    assert len(ids) == 5
    group = SealedGroup("lab")
    before = seal(group)
    group.sender.renew(0.0)
    assert seal(group)[2:10] != before[2:10]


def test_every_flipped_byte_and_truncation_is_refused_and_counted() -> None:
    members = make_members("a", "b", sign=True)
    record = seal(members["a"])
    listener = members["b"]
    for position in range(len(record)):
        forged = bytearray(record)
        forged[position] ^= 1
        assert not open_record(listener, bytes(forged))
    for cut in range(len(record)):
        assert not open_record(listener, record[:cut])
    assert open_record(listener, record) == [MESSAGE]


def test_replays_are_refused_and_reordering_is_not() -> None:
    members = make_members("a", "b")
    records = [seal(members["a"], bytes((number,))) for number in range(20)]
    for record in reversed(records):
        assert open_record(members["b"], record)
    for record in records:
        assert open_record(members["b"], record) == []
    assert members["b"].counts().replayed == 20


@given(st.lists(st.integers(0, 3 * WINDOW), max_size=200))
@settings(max_examples=50)
def test_the_window_accepts_each_number_once(numbers: list[int]) -> None:
    window, taken = ReplayWindow(0), set[int]()
    for number in numbers:
        highest = max(taken, default=-1)
        expected = number not in taken and highest - number < WINDOW
        assert window.is_fresh(number) is expected
        if expected:
            window.take(number)
            taken.add(number)


def test_a_late_joiner_cannot_read_earlier_records() -> None:
    members = make_members("a", "b")
    before = seal(members["a"], b"before")
    members["late"] = SealedGroup("lab")
    members["late"].welcome("a")
    deliver_keys("a", members["a"].welcome("late"), members)
    after = seal(members["a"], b"after")
    assert not open_record(members["late"], before)
    assert open_record(members["late"], after) == [[b"weather", b"after"]]
    assert open_record(members["b"], before)
    assert open_record(members["b"], after) == [[b"weather", b"after"]]


def test_a_removed_member_cannot_read_later_records() -> None:
    members = make_members("a", "b", "gone")
    deliver_keys("a", members["a"].dismiss("gone", 10.0), members)
    record = seal(members["a"], b"among us", 10.0)
    assert open_record(members["b"], record) == [[b"weather", b"among us"]]
    assert open_record(members["gone"], record, 10.0) is None
    assert open_record(members["a"], seal(members["gone"], now=10.0), 10.0) is None


def test_a_silent_member_delays_a_new_epoch_by_a_second_at_most() -> None:
    members = make_members("a", "silent", "gone")
    key_messages = members["a"].dismiss("gone", 10.0)
    assert [name for name, _ in key_messages] == ["silent"]
    assert open_record(members["gone"], seal(members["a"], now=10.0))
    assert open_record(members["gone"], seal(members["a"], now=10.0 + SWITCH_AFTER)) is None


@pytest.mark.promise("multicast-keys")
def test_membership_churn_does_not_delay_a_removal() -> None:
    members = make_members("a", "b", "left", "restless")
    first = members["a"]
    first.dismiss("left", 0.0)
    for tenth in range(1, 10):
        first.welcome("restless")
        first.dismiss("restless", tenth / 10)
    assert first.sender.is_renewing
    record = seal(first, now=SWITCH_AFTER)
    assert not first.sender.is_renewing
    assert open_record(members["left"], record) is open_record(members["restless"], record) is None


def test_consecutive_departures_cause_no_loss_for_remaining_members() -> None:
    members = make_members("a", "b", "silent", *map(str, range(9)))
    assert open_record(members["b"], seal(members["a"])) == [MESSAGE]
    for number in range(9):
        for to, message in members["a"].dismiss(str(number), number / 10):
            if to == "b":
                members[to].take("a", message, number / 10)
    assert members["a"].sender.is_renewing
    for now in (0.9, SWITCH_AFTER):
        assert open_record(members["b"], seal(members["a"], now=now), now) == [MESSAGE]
    assert not members["a"].sender.is_renewing


def test_requesting_keys_does_not_confer_membership() -> None:
    members = make_members("a", "b")
    assert members["a"].take("outsider", members["b"].key_request()) == []
    assert [name for name, _ in members["a"].take("b", members["b"].key_request())] == ["b"]


def test_age_and_volume_begin_a_new_epoch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("covey.security.group.sender.EPOCH_RECORDS", 5)
    group = SealedGroup("lab")
    group.sender._renew_at_number = 5
    ids = [seal(group, now=0.0)[2:10] for _ in range(11)]
    assert [len(set(ids[:5])), len(set(ids[5:10])), len(set(ids))] == [1, 1, 3]
    later = seal(group, now=EPOCH_LIFETIME)[2:10]
    assert later not in ids
    assert group.sender.next_timeout() is not None


def test_record_numbers_never_repeat_under_one_key() -> None:
    members, seen = make_members("a", "b"), set[bytes]()
    for number in range(60):
        seen.add(seal(members["a"], now=float(number))[: HEADER.size])
        if number % 7 == 0:
            deliver_keys("a", members["a"].welcome(f"m{number}"), members)
        if number % 11 == 0:
            deliver_keys("a", members["a"].dismiss(f"m{number - 4}", float(number)), members)
    assert len(seen) == 60


def test_records_wait_for_their_key_until_a_timeout() -> None:
    sender, listener = SealedGroup("lab"), SealedGroup("lab")
    listener.welcome("a")
    key_messages = sender.welcome("b")
    early = seal(sender)
    assert open_record(listener, early, 0.0) is None
    deliver_keys("a", key_messages, {"a": sender, "b": listener})
    assert listener.receiver.retry(1.0) == [MESSAGE]
    for _ in range(MAX_WAITING + 5):
        open_record(listener, seal(SealedGroup("other")) if _ < 3 else b"\x11" * 40, 1.0)
    assert listener.counts().unknown >= 5
    assert listener.receiver.drop_expired(1.0 + KEY_TIMEOUT)
    assert not listener.receiver.waits


def test_missed_generations_are_recovered() -> None:
    members = make_members("a", "b")
    for number in range(LOOK_AHEAD * 4):
        seal(members["a"])
        members["a"].welcome(f"m{number}")
        if number % LOOK_AHEAD == LOOK_AHEAD - 1:
            assert open_record(members["b"], seal(members["a"]))


def test_a_member_cannot_sign_for_another() -> None:
    members = make_members("a", "b", "c", sign=True)
    thief = members["b"].receiver._epochs["a"][-1]
    generation = next(iter(thief.ids.values()))
    header = generation.header(7, is_signed=True)
    forged = generation.seal(header, 7, pack([MESSAGE]) + bytes(64))
    assert open_record(members["c"], forged) == []
    unsigned = generation.seal(generation.header(8, is_signed=False), 8, pack([MESSAGE]))
    assert open_record(members["c"], unsigned) == []
    assert members["c"].counts().forged == 2


@given(st.lists(st.tuples(st.binary(max_size=255), st.binary(max_size=400)), max_size=12))
def test_contents_round_trip(messages: list[tuple[bytes, bytes]]) -> None:
    content = pack(messages)
    assert len(content) == sum(map(packed_size, messages))
    assert unpack(content) == [list(message) for message in messages]


@given(st.binary(max_size=300))
def test_any_content_is_read_or_refused(data: bytes) -> None:
    try:
        assert pack(unpack(data)) == data
    except ProtocolError:
        return


@given(st.binary(max_size=120))
def test_any_record_and_any_key_message_is_read_or_refused(data: bytes) -> None:
    listener = SealedGroup("lab")
    for prefix in (b"", b"CVG\x01", b"CVG\x01\x01\x03lab", b"\x11\x00"):
        assert not open_record(listener, prefix + data)
        try:
            listener.take("x", prefix + data)
        except CoveyError:
            continue


@pytest.mark.parametrize(
    "said", [Key(2, b"epoch678", 1 << 60, bytes(range(32)), bytes(32)), Have(b"12345678"), Want()]
)
def test_key_messages_round_trip(said: Key | Have | Want) -> None:
    message = encode(b"lab", said)
    assert decode(message) == (b"lab", said)
    assert group_of(message) == b"lab"
    for cut in range(len(message)):
        with pytest.raises(ProtocolError):
            decode(message[:cut] if cut else b"")
    assert bytes(range(32)).hex() not in repr(said)


def test_invalid_arguments_are_refused() -> None:
    for name in ("", "x" * 256):
        with pytest.raises(OptionError):
            SealedGroup(name)
    with pytest.raises(OptionError):
        SealedGroup("lab", cipher="ROT13")
    with pytest.raises(OptionError, match="multicast"):
        SealedGroup("lab").new_mechanism({})


def test_a_key_message_for_another_group_is_a_protocol_error() -> None:
    members = make_members("a", "b")
    for message in (SealedGroup("else").key_request(), SealedGroup("else").welcome("b")[0][1], b"", b"\x01"):
        with pytest.raises(ProtocolError):
            members["b"].take("a", message)
    assert open_record(members["b"], seal(members["a"])) == [MESSAGE]


@pytest.mark.promise("multicast-keys")
@pytest.mark.parametrize("speaks", [True, False])
def test_a_removed_member_cannot_send_with_keys_that_it_retained(speaks: bool) -> None:
    members = make_members("a", "b", "gone")
    assert open_record(members["b"], seal(members["a"]), 10.0)
    stolen = members["gone"].receiver._epochs["a"][-1].ids
    for to, message in members["a"].dismiss("gone", 10.0):
        members[to].take("a", message, None if speaks else 10.0)
    late = seal(members["a"], b"late", 10.0)
    assert open_record(members["b"], late, 10.5) == [[b"weather", b"late"]]
    if speaks:
        members["b"].take("a", members["a"].welcome("b")[0][1])
        assert open_record(members["b"], seal(members["a"], now=11.0), 11.0)
    generation = next(iter(stolen.values()))
    forged = generation.seal(generation.header(99, is_signed=False), 99, pack([MESSAGE]))
    assert open_record(members["b"], forged, 11.0 + PREVIOUS_EPOCH_GRACE) == []


@pytest.mark.promise("sealed-groups")
@pytest.mark.parametrize("sign", [False, True])
@pytest.mark.parametrize("is_first", [False, True])
def test_a_member_cannot_silence_another_by_distributing_its_keys(sign: bool, is_first: bool) -> None:
    """Members have each other's keys, so a malicious one can claim them as its own."""
    a, c = SealedGroup("lab", sign=sign), SealedGroup("lab", sign=sign)
    for member in ("a", "b"):
        c.welcome(member)
    ((_, handed),) = a.welcome("c")
    _, key = decode(handed)
    assert isinstance(key, Key)
    bogus_signer = b"b" * 32 if sign else bytes(32)
    stolen = Key(key.cipher, b"of the b", (1 << 64) - 1, key.chain, bogus_signer)
    hand_overs = [("a", handed), ("b", encode(b"lab", stolen))]
    for sender, message in reversed(hand_overs) if is_first else hand_overs:
        c.take(sender, message)
    record = seal(a)
    assert open_record(c, record) == [[b"weather", b"sunny"]]
    assert open_record(c, record) == []
    c.dismiss("b", 0.0)
    assert open_record(c, seal(a)) == [[b"weather", b"sunny"]]


@pytest.mark.parametrize("sign", [False, True])
def test_keys_distributed_by_two_members_open_a_record_once(sign: bool) -> None:
    a, c = SealedGroup("lab", sign=sign), SealedGroup("lab", sign=sign)
    for member in ("a", "b"):
        c.welcome(member)
    ((_, handed),) = a.welcome("c")
    _, key = decode(handed)
    assert isinstance(key, Key)
    for sender, message in (
        ("a", handed),
        ("b", encode(b"lab", Key(key.cipher, b"of the b", 0, key.chain, key.verifying_key))),
    ):
        c.take(sender, message)
    record = seal(a)
    assert open_record(c, record) == [[b"weather", b"sunny"]]
    assert open_record(c, record) == []


@pytest.mark.promise("sealed-groups")
def test_records_from_non_members_are_rejected() -> None:
    members, outsider = make_members("a", "b"), SealedGroup("lab")
    ((_, handed),) = outsider.welcome("b")
    members["b"].take("outsider", handed)
    assert open_record(members["b"], seal(outsider)) == []
    assert members["b"].senders == ("a",)
    assert members["b"].counts().unknown == 1
    members["b"].welcome("outsider")
    assert open_record(members["b"], seal(outsider)) == [MESSAGE]


@pytest.mark.promise("sealed-groups")
@pytest.mark.parametrize("way", ["asks", "is welcomed again"])
def test_a_restarted_member_rejects_replays(way: str) -> None:
    members = make_members("a", "b")
    recorded = [seal(members["a"]) for _ in range(3)]
    assert all(open_record(members["b"], record) for record in recorded)
    members["b"] = SealedGroup("lab")
    members["b"].welcome("a")
    if way == "asks":
        deliver_keys("b", [("a", members["b"].key_request())], members)
    else:
        deliver_keys("a", members["a"].welcome("b"), members)
    assert [open_record(members["b"], record) for record in recorded] == [[], [], []]
    assert members["b"].counts().replayed == 3
    assert open_record(members["b"], seal(members["a"])) == [MESSAGE]


def _names(record: bytes) -> bytes:
    """Return the key id and number of a record."""
    return record[2 : HEADER.size]


@pytest.mark.promise("sealed-groups")
@pytest.mark.integration
@forks_with_threads
def test_a_forked_process_uses_its_own_keys() -> None:
    members = make_members("a", "b")
    seal(members["a"])
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        try:
            record = seal(members["a"], b"from the child")
            ((to, handed),) = members["a"].outgoing()
            os.write(writing, len(handed).to_bytes(2, "big") + handed + record + to.encode())
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    said = os.read(reading, 65536)
    os.close(reading)
    os.close(writing)
    end = 2 + int.from_bytes(said[:2], "big")
    assert said.endswith(b"b")
    own = seal(members["a"])
    assert _names(own)[:8] != _names(said[end:])[:8]
    assert open_record(members["b"], own) == [MESSAGE]
    members["b"].welcome("child")
    members["b"].take("child", said[2:end])
    assert open_record(members["b"], said[end:-1]) == [[b"weather", b"from the child"]]


@pytest.mark.promise("sealed-groups")
@pytest.mark.parametrize("copied", [copy.copy, copy.deepcopy])
def test_a_copy_uses_its_own_keys(copied: Callable[[GroupSender], GroupSender]) -> None:
    members = make_members("a", "b")
    seal(members["a"])
    original = members["a"].sender
    twin = copied(original)
    content = pack([MESSAGE])
    records = [sender.seal(content, 0.0) for sender in (original, twin, original, twin)]
    assert len({_names(record)[:8] for record in records}) == 2
    assert [open_record(members["b"], record) for record in records] == [[MESSAGE], None, [MESSAGE], None]
    whole = copy.deepcopy(members["a"])
    assert _names(seal(whole))[:8] != _names(seal(members["a"]))[:8]


def test_a_sender_skips_its_own_records_without_counting_them() -> None:
    group = SealedGroup("weather")
    first = group.sender.seal(pack([MESSAGE]), 0.0)
    group.sender.renew(0.0)
    second = group.sender.seal(pack([MESSAGE]), 0.0)
    assert [group.receiver.open(record, 0.0) for record in (first, second)] == [[], []]
    assert not group.receiver.waits
    assert group.counts() == SealedGroup("weather").counts()
