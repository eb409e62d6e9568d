"""Fuzz targets for discovery data from nodes, hubs, etcd, name servers and the kernel."""

import json
import struct
from uuid import UUID

from covey.discovery.announce import wire as announce_wire
from covey.discovery.beacon.codec import Beacon, OpenBeacons
from covey.discovery.beacon.codec import decode as decode_beacon
from covey.discovery.beacon.codec import encode as encode_beacon
from covey.discovery.beacon.sealed import SealedBeacons, SignedBeacons
from covey.discovery.etcd import wire as etcd_wire
from covey.discovery.etcd.records import OpenRecords, SealedRecords, SignedRecords, read_content
from covey.discovery.gossip import wire as gossip_wire
from covey.discovery.gossip.wire import OpenTuples, Record, SealedTuples
from covey.discovery.mdns.source import OpenText, SealedText
from covey.discovery.medium import Announcement
from covey.errors import ProtocolError
from covey.security.mesh_seals import AnnouncementSealer, BeaconSealer, RecordSealer, SealedBeacon
from covey.security.secret import Secret
from covey.security.trust.pinned import Pin, PinKeys
from covey.security.trust.signed_seal import MemberAnnouncements, SignedSealer, short_id
from covey.security.trust.signing import Signer
from covey.system import linux_devices, netlink
from covey.transports.tipc.topology import decode_event, encode_subscription

from .keys import ALICE, BOB
from .target import decoder, grows, target

NODE = UUID(int=5 << 100 | 8 << 76 | 7)
ANNOUNCEMENT = Announcement(NODE, 5, ALICE.public_bytes)
SECRET = Secret(b"s" * 32)
_SEQUENCE = 7

# -- meshes with a secret, and with pinned keys

_sealer = BeaconSealer(SECRET, "lab")
_announcement_sealer = AnnouncementSealer(SECRET, "lab")
_sealed_beacons = SealedBeacons(_sealer, _SEQUENCE)
_sealed_records = SealedRecords(RecordSealer(SECRET, "lab", "etcd"), b"t" * 16, b"n" * 16, _SEQUENCE)


class _Papers:
    """Accepts every node as a member."""

    def encoded_certificate(self) -> bytes:
        return b"certificate"

    def refusal_of(self, public_key: bytes, certificate: bytes | None) -> str:
        return ""

    def is_member(self, public_key: bytes) -> bool:
        return True


def _member(keys, other) -> tuple[SignedSealer, MemberAnnouncements]:
    pins = PinKeys(keys, "lab")
    signing_key = Signer.of_member(other).public_bytes
    pins.use({other.public_bytes: Pin(other.public_bytes, "other", signing_key, "other_public")})
    sealer = SignedSealer(pins, Signer.of_member(keys), short_id(keys.public_bytes))
    return sealer, MemberAnnouncements(keys, pins, sealer, _Papers())


_our_sealer, _ours = _member(ALICE, BOB)
_their_sealer, _theirs = _member(BOB, ALICE)
_signed_records = SignedRecords(_our_sealer, b"t" * 16, b"n" * 16, _SEQUENCE)

# -- beacons

decoder(
    "beacon",
    decode_beacon,
    encode_beacon(Beacon(NODE, 5)),
    encode_beacon(Beacon(NODE, 0, ALICE.public_bytes)),
    write=encode_beacon,
    exact=True,
)
decoder("beacons_open", OpenBeacons().decode, encode_beacon(Beacon(NODE, 5)))
decoder("beacons_sealed", _sealed_beacons.decode, _sealed_beacons.encode(ANNOUNCEMENT, departing=False))
decoder(
    "beacons_signed",
    SignedBeacons(_our_sealer, _SEQUENCE).decode,
    SignedBeacons(_their_sealer, _SEQUENCE).encode(Announcement(NODE, 5, BOB.public_bytes), departing=False),
)


@target(SealedBeacon(NODE, 5, ALICE.public_bytes, _SEQUENCE).encode(), bytes(64))
def beacon_of_a_member(data: bytes) -> None:
    """Arbitrary content of the usual size, sealed by a member."""
    content = data[:64].ljust(64, b"\0")
    _sealed_beacons.decode(_sealer.seal(content))
    SignedBeacons(_our_sealer, _SEQUENCE).decode(_their_sealer.seal(content))


# -- announcements

_ADVERTISEMENT = announce_wire.Advertisement(
    "name", 5, 6, "lab", {"a": "b", "c": "d" * 40}, ("g", "h"), 5, 1.5, ALICE.public_bytes, ("service",)
)
_advertisement = announce_wire.encode_advertisement(_ADVERTISEMENT)
assert _advertisement is not None
_NOTICE = announce_wire.encode_notice((1, 0), NODE.bytes, 7, (b"t" * 8, b"e" * 8), _advertisement)
decoder("announcement", announce_wire.decode_notice, _NOTICE)
decoder(
    "advertisement",
    announce_wire.decode_advertisement,
    _advertisement,
    write=lambda advertisement: announce_wire.encode_advertisement(advertisement, 1 << 20),
)
decoder(
    "word",
    announce_wire.decode_reference,
    announce_wire.encode_reference(NODE.bytes, 1500),
    write=lambda reference: announce_wire.encode_reference(*reference),
)
decoder("announcement_open", announce_wire.OpenSealing().open, announce_wire.OpenSealing().seal(_NOTICE))
decoder("announcement_sealed", _announcement_sealer.open, _announcement_sealer.seal(_NOTICE))
_PRIVATE = _theirs.seal_to(ALICE.public_bytes, b"body")
assert _PRIVATE is not None
assert _ours.open(_PRIVATE) == b"body"
decoder("announcement_signed", _ours.open_from, _theirs.seal(b"body"), _PRIVATE)

# -- gossip

decoder(
    "gossip",
    gossip_wire.decode,
    gossip_wire.encode(gossip_wire.Publish("KEY", "tcp://1.2.3.4:5", 5)),
    gossip_wire.encode(gossip_wire.ControlMessage.HELLO),
    write=gossip_wire.encode,
    exact=True,
)


@target(
    *(
        "\n".join(codec.encode(ANNOUNCEMENT, "1.2.3.4")).encode()
        for codec in (OpenTuples(), SealedTuples(_sealed_beacons, "t"))
    )
)
def gossip_tuple(data: bytes) -> None:
    """A key and a value, on separate lines."""
    key, _, value = data.decode("utf-8", "surrogateescape").partition("\n")
    SealedTuples(_sealed_beacons, "t").decode(key, value)
    found = OpenTuples().decode(key, value)
    if isinstance(found, Record):
        assert found.uuid.hex == key.lower(), "one node has several keys"


# -- etcd

_ANSWERS = (
    {"kvs": [{"key": "YQ==", "value": "Yg=="}], "header": {"revision": "5"}, "more": True},
    {
        "result": {
            "events": [{"type": "DELETE", "kv": {"key": "YQ=="}}],
            "canceled": True,
            "compact_revision": "5",
        }
    },
    {"result": {"TTL": "5", "ID": "5"}},
    {"ID": "5", "TTL": "5"},
    {"error": {"message": "no"}},
)
decoder("etcd_object", etcd_wire.decode_object, *(json.dumps(answer).encode() for answer in _ANSWERS))


@target(*(json.dumps(answer).encode() for answer in _ANSWERS))
def etcd_answer(data: bytes) -> None:
    try:
        answer = etcd_wire.decode_object(data)
    except ProtocolError:
        return
    for read in (
        etcd_wire.decode_page,
        etcd_wire.decode_watch_message,
        etcd_wire.decode_lease,
        etcd_wire.decode_ttl,
    ):
        try:
            read(answer)
        except ProtocolError:
            pass


_open_records = OpenRecords("lab")
_KEY = _open_records.key_of(ANNOUNCEMENT)
decoder(
    "etcd_record",
    lambda value: _open_records.decode(_KEY, value),
    _open_records.encode(ANNOUNCEMENT, "1.2.3.4"),
)
_SEALED_KEY = _sealed_records.key_of(ANNOUNCEMENT)
_SEALED_VALUE = _sealed_records.encode(ANNOUNCEMENT, "1.2.3.4")
decoder("etcd_record_sealed", lambda value: _sealed_records.decode(_SEALED_KEY, value), _SEALED_VALUE)
_content = RecordSealer(SECRET, "lab", "etcd").open(_SEALED_VALUE, _SEALED_KEY)
assert _content is not None
decoder("etcd_record_content", read_content, _content)


@target(_content)
def etcd_record_of_a_member(data: bytes) -> None:
    _signed_records.decode(_SEALED_KEY, _their_sealer.seal(data, _SEALED_KEY))


# -- mDNS


def _lines(properties: dict[str, bytes]) -> bytes:
    return b"\n".join(key.encode() + b"=" + value for key, value in properties.items())


@target(*(_lines(codec.encode(ANNOUNCEMENT)[1]) for codec in (OpenText("lab"), SealedText(_sealed_beacons))))
def mdns_text(data: bytes) -> None:
    """One property per line."""
    pairs = (line.partition(b"=") for line in data.split(b"\n"))
    properties = {key.decode("ascii", "replace"): value for key, _, value in pairs}
    for codec in (OpenText(), OpenText("lab"), SealedText(_sealed_beacons)):
        for port in (0, 5):
            codec.decode(port, properties)


# -- the kernel


def _netlink(kind: int, body: bytes) -> bytes:
    return struct.pack("=IHHII", 16 + len(body), kind, 0, 0, 0) + body


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), kind) + value


def _notifications(data: bytes) -> list[object]:
    """Decode a datagram of the kernel.

    Raises:
        ProtocolError: it is malformed.
    """
    return [linux_devices.decode(kind, body) for kind, body in netlink.messages(data)]


_LINK = _netlink(16, struct.pack("=BxHiII", 0, 1, 2, 3, 4) + _attribute(3, b"eth\0"))
_ADDRESS = _netlink(20, struct.pack("=BBBBI", 2, 24, 0, 0, 2) + _attribute(1, b"\1\2\3\4"))
decoder("netlink", _notifications, _LINK, _ADDRESS + _LINK)
decoder(
    "netlink_tipc",
    lambda data: list(netlink.messages(data)),
    _LINK,
    documentation=netlink.messages,
)
decoder("netlink_tipc_attributes", netlink.attributes, _attribute(3, b"eth\0") + _attribute(1, b"1234"))


decoder("tipc_topology", decode_event, struct.pack("=5I", 1, 2, 3, 4, 5) + encode_subscription(100))

grows("netlink messages", _notifications, lambda size: _LINK * (size // len(_LINK)))
grows(
    "netlink attributes",
    _notifications,
    lambda size: _netlink(16, bytes(16) + _attribute(3, b"") * (size // 4)),
)
grows(
    "etcd entries",
    lambda data: etcd_wire.decode_page(json.loads(data)),
    lambda size: json.dumps({"kvs": [{"key": "YQ==", "value": "YQ=="}] * (size // 36)}),
)
grows("etcd record, brackets", lambda data: etcd_wire.decode_object(data), lambda size: b"[" * size)
