"""Drives the protocol cores with arbitrary peer behaviour. Each input byte selects one action."""

import random
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from typing import TypeVar
from uuid import UUID

from covey.discovery.announce import wire as announce
from covey.discovery.gossip import wire as gossip
from covey.discovery.gossip.core import GossipCore
from covey.discovery.ranking import Ranker
from covey.discovery.sighting import Place, Sighting
from covey.endpoint import parse_tcp
from covey.mesh.connections.publishers import topics_endpoint
from covey.mesh.medium import ClusterEndpoints
from covey.mesh.peer import Timings
from covey.mesh.peers.actions import Evidence
from covey.mesh.zre import messages as zre
from covey.mesh.zre.core import ZreCore
from covey.mesh.zre.identity import OwnNode
from covey.transports.pgm import constants
from covey.transports.pgm.events import Delivered
from covey.transports.pgm.packet import decode_header
from covey.transports.pgm.receiver import PgmReceiver
from covey.transports.pgm.sender import Sender
from covey.transports.pgm.settings import ParitySettings, ReceiverSettings, SenderIdentity, SenderSettings
from tests.discovery.announce.air import Air, Speaker

from .pgm import ADDRESS, GROUP, PACKETS, SOURCE, with_checksum
from .target import target

T = TypeVar("T")


class _Choices:
    """Reads choices from the input bytes."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def __bool__(self) -> bool:
        return self._at < len(self._data)

    def number(self, below: int) -> int:
        """Return the next choice, or 0 when the input is exhausted."""
        self._at += 1
        return self._data[self._at - 1] % below if self._at <= len(self._data) else 0

    def one_of(self, options: Sequence[T]) -> T:
        return options[self.number(len(options))]

    def made_of(self, *options: Callable[[], T]) -> T:
        return self.one_of(options)()


_SEEDS = tuple(random.Random(number).randbytes(100) for number in range(20))

ENDPOINTS = (
    *("tcp://10.0.0.8:5", "tcp://10.9.9.9:5", "tcp://10.0.0.08:5", "tcp://127.1:5", "tcp://0x7f.1:5"),
    *("tcp://a..b:5", f"tcp://{'a' * 64}:5", "tcp://-:5", "tcp://.:5", "tcp://a;b:5", "tcp://x:1;y:2"),
    *("tcp://[fe80::1%eth0]:5", "tcp://[fe80::1]:5", "tcp://1.2.3.4%:5", "tcp://::1:5", "tcp://[::1%%]:5"),
    *("tcp://256.1.1.1:5", "tcp://*:5", "tcp://h:99999", "tcp://1.2.3.4:0", "inproc://a", ""),
    *("tipc://{100,1}", "tipc://<1.1.1:5>"),
)
_HEADERS = (
    {},
    {"X-COVEY-MESH": "lab"},
    {"X-COVEY-MESH": "other"},
    {"X-COVEY-MESH": "lab", "X-COVEY-TOPICS": "tcp://1.2.3.4:7"},
    {"X-COVEY-MESH": "lab", "X-COVEY-TOPICS": "tcp://h:" + "1" * 4400},
    {"X-COVEY-MESH": "lab", "X-COVEY-HUB": "0;1.2.3.4:5"},
)


def _zre_message(choose: _Choices) -> zre.Message:
    uuid = UUID(int=1 + choose.number(4))
    return choose.made_of(
        lambda: zre.Hello(
            choose.one_of(ENDPOINTS),
            choose.one_of(((), ("g",), ("g", "h"))),
            choose.number(256),
            choose.one_of(("n", "", "\x1b[2J")),
            choose.one_of(_HEADERS),
            choose.number(3),
            choose.number(3),
        ),
        lambda: choose.one_of((zre.Join("g", 1), zre.Leave("g", 2), zre.Ping(), zre.PingOk())),
        lambda: choose.one_of(
            (zre.Election(zre.ELECT, "g", "x"), zre.Election(zre.LEADER, "g", "x"), zre.Goodbye())
        ),
        lambda: choose.one_of((zre.WhisperMessage(()), zre.WhisperMessage((b"a", b"b")))),
        lambda: choose.one_of((zre.ShoutMessage("g", ()), zre.ShoutMessage("z", (b"a",)))),
        lambda: choose.one_of((zre.IndirectProbe(uuid), zre.IndirectAck(uuid, 5.0))),
    )


@target(*_SEEDS)
def peers_of_a_node(data: bytes) -> None:
    """Sightings, messages and silence from four peers; every resulting endpoint must be usable."""
    choose = _Choices(data)
    cluster = ClusterEndpoints("tipc://{7000, 1}@1.1.1", "tipc://{7001, 1}@1.1.1")
    own = OwnNode(
        *(UUID(int=1), "a", "lab", 7000, lambda _: "10.0.0.1", 7001, {}),
        cluster=choose.one_of((None, cluster)),
        rank=Ranker(()),
    )
    core, now, sequences = ZreCore(own, Timings()), 1000.0, Counter[UUID]()
    core.change_group("g", is_member=True)

    def receive(uuid: UUID) -> None:
        said = _zre_message(choose)
        sequences[uuid] = 1 if isinstance(said, zre.Hello) else sequences[uuid] + choose.one_of((1, 1, 1, 7))
        core.receive([b"\1" + uuid.bytes, *zre.encode(said, sequences[uuid] & 0xFFFF)], now)

    def sight(uuid: UUID) -> None:
        endpoint = choose.one_of((*ENDPOINTS, None))
        sighting = Sighting(uuid, choose.one_of(("beacon", "mdns", "etcd")), endpoint, None)
        if sighting.is_departure:
            core.table.departures.reported(sighting, now, is_protected=False)
        else:
            core.sighting(sighting, now)

    while choose:
        uuid = UUID(int=1 + choose.number(4))
        match choose.number(7):
            case 0:
                sight(uuid)
            case 1:
                core.connector.established(uuid, now)
            case 2:
                core.connector.lost(uuid, now)
            case 3:
                core.evidence(uuid, choose.one_of(tuple(Evidence)), now)
            case _:
                receive(uuid)
        now += choose.one_of((0.0, 0.01, 0.5, 3.0, 40.0))
        core.handle_timeout(now)
        _follow(core)


def _follow(core: ZreCore) -> None:
    """Drain the core's actions and events, and check their endpoints."""
    while (action := core.next_action()) is not None:
        _check_endpoint(getattr(action, "endpoint", ""))
    core.table.events.clear()
    for peer in core.peers():
        _check_endpoint(topics_endpoint(peer) or "")


def _check_endpoint(endpoint: str) -> None:
    """The resolver accepts the host name, whether or not it exists."""
    if endpoint.startswith("tcp://"):
        address = parse_tcp(endpoint, for_bind=False)
        try:
            socket.getaddrinfo(address.host, address.port, flags=socket.AI_NUMERICHOST)  # does no DNS lookup
        except OSError:
            assert not address.is_numeric or "%" in address.host


@target(*_SEEDS)
def peers_that_announce(data: bytes) -> None:
    """Complete and truncated announcements from arbitrary senders and addresses."""
    choose, air = _Choices(data), Air(1)
    own, other = Speaker(air, 1), Speaker(air, 2, mesh=choose.one_of(("lab", "x")))
    air.announce(own)
    air.settle()
    while choose:
        advertisement = announce.Advertisement(
            "x",
            choose.one_of((1, 7000)),
            0,
            choose.one_of(("lab", "x", "")),
            {},
            choose.one_of(((), ("g", "g"))),
            choose.number(3),
            choose.one_of((0.0, 1.0, 5000.0)),
        )
        subject = choose.one_of((own.uuid, other.uuid))
        content = choose.one_of(
            (
                announce.encode_advertisement(advertisement) or b"",
                announce.encode_reference(subject.bytes, 500),
            )
        )
        notice = announce.encode_notice(
            (choose.number(5), choose.number(8)),
            choose.one_of((own.uuid, other.uuid, UUID(int=5))).bytes,
            choose.one_of((0, 1, 1_000_001, 2**64 - 1)),
            (b"12345678", choose.one_of((bytes(8), b"12345678"))),
            content[: len(content) - choose.one_of((0, 0, 0, 1, 20))],
        )
        place = choose.one_of((other.place, own.place, Place("10.9.9.9", 5, "", 0)))
        own.hear(announce.OpenSealing().seal(notice), place)
        if choose.number(4) == 0:
            air.announce(other)
        air.pass_time(choose.one_of((0.0, 0.0, 0.1, 1.0)))


@target(*_SEEDS)
def peers_that_gossip(data: bytes) -> None:
    """Hubs and clients; the number of tuples stays within its limit."""
    choose, core, now = _Choices(data), GossipCore(tuples=10), 5.0
    while choose:
        number = choose.number(3)
        client = bytes((number,))
        publish = gossip.Publish(chr(65 + choose.number(20)), "x", choose.one_of((0, 1, 5000, 2**32 - 1)))
        said = choose.one_of(
            (
                publish,
                publish,
                gossip.Interest(
                    choose.one_of((False, True)), (bytes(16),) * choose.number(3), gossip.key_digest("A")
                ),
                gossip.ControlMessage.HELLO,
                gossip.ControlMessage.PING,
                gossip.ControlMessage.PONG,
                gossip.ControlMessage.INVALID,
            )
        )
        frame = choose.one_of((gossip.encode(said), gossip.encode(said)[:-1]))
        match choose.number(7):
            case 0:
                core.remote_connected(number, now, client * 16, accepts_interest=number > 0)
            case 1:
                core.remote_disconnected(number)
            case 2:
                core.clients.remove(client)
            case 3:
                core.remote_message(number, frame, now)
            case _:
                core.client_message(client, frame, now)
        now += choose.one_of((0.0, 0.5, 30.0))
        core.handle_timeout(now)
        core.frames_to_send()
        assert len(core.store.entries) <= 10
        while core.next_news() is not None:
            pass


_UPSTREAM = tuple(packet for packet in PACKETS if decode_header(packet).type in constants.UPSTREAM_TYPES)


@target(*_SEEDS)
def peers_in_a_multicast_group(data: bytes) -> None:
    """A sender and a receiver, with loss and forged control packets: only the sender's data is delivered."""
    choose, now = _Choices(data), 100.0
    session = SenderIdentity(SOURCE, 2000, 7500, ADDRESS, GROUP)
    parity = choose.one_of((None, ParitySettings(group_size=8)))
    sender = Sender(session, SenderSettings(flow=False, parity=parity), now)
    receiver = PgmReceiver(7500, GROUP, ReceiverSettings(), random.Random(1).randbytes)
    sent: list[bytes] = []
    delivered: list[object] = []
    while choose:
        if fresh := [b"%d" % len(sent) + bytes(choose.one_of((0, 3000)))][: choose.number(2)]:
            sender.put(fresh)
            sent += fresh
        while (out := sender.next_datagrams(now)) is not None:
            for at in range(0, len(out.data), out.segment):
                if choose.number(10):
                    receiver.receive_datagram(out.data[at : at + out.segment], "10.0.0.1", now)
        forged = bytearray(choose.one_of(_UPSTREAM))
        forged[16 + choose.number(len(forged) - 16 or 1) :][:1] = bytes((choose.number(256),))
        sender.receive_datagram(with_checksum(bytes(forged)), "10.0.0.7", now)
        while (event := receiver.next_event()) is not None:
            if isinstance(event, Delivered):
                delivered += event.messages
        for up in receiver.datagrams_to_send():
            sender.receive_datagram(up.data, "10.0.0.9", now)
        now += choose.one_of((0.001, 0.02, 0.2))
        sender.handle_timer(now)
        receiver.handle_timer(now)
    left = iter(sent)
    assert all(message in left for message in delivered), "a message that was not sent, or in another order"
