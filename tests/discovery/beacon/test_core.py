import random
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.listener import AnnouncementListener
from covey.discovery.announce.wire import Advertisement, OpenSealing
from covey.discovery.beacon.codec import Beacon, BeaconCodec, OpenBeacons, encode
from covey.discovery.beacon.core import BeaconCore
from covey.discovery.beacon.pace import BeaconSettings
from covey.discovery.beacon.routes import BeaconRoute, Mode
from covey.discovery.medium import Announcement
from covey.discovery.record import Discard
from covey.discovery.sighting import Place, Sighting
from covey.system.interface_record import Flag, Interface
from tests.properties import max_examples

LAN = Flag.UP | Flag.BROADCAST | Flag.MULTICAST
ETH0 = BeaconRoute(Mode.BROADCAST, Interface("eth0", 2, LAN, 1, 4, "10.0.0.1", 24), "10.0.0.255")
ETH1 = BeaconRoute(Mode.BROADCAST, Interface("eth1", 3, LAN, 1, 4, "10.1.0.1", 24), "10.1.0.255")
GROUP = BeaconRoute(Mode.MULTICAST_V4, ETH0.interface, "239.255.56.70")
ME, YOU = UUID(int=1), UUID(int=2)
KEY = bytes(range(32))
QUIET = BeaconSettings(burst=())


class CountedBeacons:
    """A stand-in for a sealed codec: `uuid port sequence` in cleartext, with an increasing sequence."""

    def __init__(self) -> None:
        self.sequence = 0

    def encode(self, announcement: Announcement, *, departing: bool) -> bytes:
        self.sequence += 1
        port = 0 if departing else announcement.port
        return f"{announcement.uuid.int} {port} {self.sequence}".encode()

    def decode(self, datagram: bytes) -> Beacon | Discard:
        try:
            uuid, port, sequence = map(int, datagram.split())
        except ValueError:
            return Discard.FOREIGN
        return Beacon(UUID(int=uuid), port, KEY, sequence)


def started(
    codec: BeaconCodec | None = None, settings: BeaconSettings = QUIET, uuid: UUID = ME, now: float = 0.0
) -> BeaconCore:
    core = BeaconCore(Announcement(uuid, 4000), codec or OpenBeacons(), settings)
    core.start([ETH0], now)
    core.datagrams_to_send()
    return core


def hear(core: BeaconCore, datagram: bytes, now: float = 1.0, source: str = "10.0.0.2") -> Sighting | None:
    return core.receive_datagram(datagram, Place(source, 0, "eth0", 0), now)


def test_announces_on_every_route_the_moment_it_starts() -> None:
    core = BeaconCore(Announcement(ME, 4000), OpenBeacons())
    core.start([ETH0, ETH1], 5.0)
    datagram = encode(Beacon(ME, 4000))
    assert core.datagrams_to_send() == [(ETH0, datagram), (ETH1, datagram)]
    assert core.datagrams_to_send() == []
    assert core.statistics().sent == 2


def test_each_route_gets_a_sealed_datagram_of_its_own() -> None:
    core = BeaconCore(Announcement(ME, 4000), CountedBeacons())
    core.start([ETH0, ETH1], 5.0)
    first, second = (datagram for _, datagram in core.datagrams_to_send())
    assert first != second


def test_reports_where_a_node_is() -> None:
    sighting = hear(started(), encode(Beacon(YOU, 5000)))
    assert sighting == Sighting(YOU, "beacon", "tcp://10.0.0.2:5000", interface="eth0", source="10.0.0.2")


def test_a_key_in_an_open_beacon_is_a_claim_and_in_a_sealed_one_proven() -> None:
    claimed = hear(started(), encode(Beacon(YOU, 5000, KEY)))
    assert claimed is not None
    assert (claimed.public_key, claimed.claimed_key) == (None, KEY)
    proven = hear(started(CountedBeacons()), b"2 5000 1")
    assert proven is not None
    assert (proven.public_key, proven.claimed_key) == (KEY, None)


def test_reports_goodbye_with_its_source() -> None:
    sighting = hear(started(), encode(Beacon(YOU, 0)))
    assert sighting is not None
    assert sighting.is_departure
    assert sighting.source == "10.0.0.2"


def test_ignores_its_own_echo() -> None:
    core = started()
    assert hear(core, encode(Beacon(ME, 4000))) is None
    assert (core.statistics().own, core.statistics().known) == (1, 0)


def test_answers_a_newcomer_immediately_but_not_a_known_node() -> None:
    core = started()
    hear(core, encode(Beacon(YOU, 5000)), now=0.5)
    assert core.next_timeout() == 0.5
    core.handle_timeout(0.5)
    assert len(core.datagrams_to_send()) == 1
    hear(core, encode(Beacon(YOU, 5000)), now=0.6)
    assert core.next_timeout() == 1.5
    assert core.statistics().answered == 1


def test_a_node_that_said_goodbye_is_a_newcomer_when_it_returns() -> None:
    core = started()
    for now, port in ((0.2, 5000), (0.3, 0), (0.5, 5000)):
        hear(core, encode(Beacon(YOU, port)), now)
        core.handle_timeout(now)
    assert core.statistics().answered == 2


def test_a_node_silent_for_long_is_a_newcomer_again() -> None:
    core = started()
    hear(core, encode(Beacon(YOU, 5000)), now=0.5)
    core.handle_timeout(0.5)
    core.handle_timeout(11.0)
    assert core.statistics().known == 0


def test_says_goodbye_more_than_once_and_falls_silent() -> None:
    core = started()
    core.leave()
    assert core.datagrams_to_send() == [(ETH0, encode(Beacon(ME, 0)))] * 2
    hear(core, encode(Beacon(YOU, 5000)))
    core.handle_timeout(100.0)
    assert core.datagrams_to_send() == []


def test_changed_interfaces_are_announced_immediately() -> None:
    core = started()
    core.start([ETH1], 0.7)
    assert [route for route, _ in core.datagrams_to_send()] == [ETH1]


def test_after_the_first_beacon_the_modes_rotate() -> None:
    core = BeaconCore(Announcement(ME, 4000), OpenBeacons())
    core.start([ETH0, GROUP], 0.0)
    rounds = [[route for route, _ in core.datagrams_to_send()]]
    for now in (0.1, 0.3, 1.3):
        core.handle_timeout(now)
        rounds.append([route for route, _ in core.datagrams_to_send()])
    assert rounds == [[ETH0, GROUP], [ETH0], [GROUP], [ETH0]]


def test_a_newcomer_is_answered_in_the_mode_that_it_used() -> None:
    core = BeaconCore(Announcement(ME, 4000), OpenBeacons(), QUIET)
    core.start([ETH0, GROUP], 0.0)
    core.datagrams_to_send()
    core.receive_datagram(encode(Beacon(YOU, 5000)), Place("10.0.0.2", 0, "eth0", 0), 0.5, Mode.MULTICAST_V4)
    core.receive_datagram(encode(Beacon(YOU, 5000)), Place("10.0.0.2", 0, "eth0", 0), 0.5, Mode.BROADCAST)
    core.handle_timeout(0.5)
    assert [route for route, _ in core.datagrams_to_send()] == [GROUP]


def test_a_link_local_source_is_an_endpoint_with_its_zone() -> None:
    sighting = started().receive_datagram(
        encode(Beacon(YOU, 5000)), Place("fe80::2", 0, "eth0", 0), 0.5, Mode.MULTICAST_V6
    )
    assert sighting is not None
    assert sighting.endpoint == "tcp://[fe80::2%eth0]:5000"


def test_replayed_and_overtaken_beacons_are_ignored_and_counted() -> None:
    core = started(CountedBeacons())
    assert hear(core, b"2 5000 7") is not None
    assert hear(core, b"2 5000 7", source="10.6.6.6") is None
    assert hear(core, b"2 5000 3") is None
    assert core.statistics().replayed == 2


def test_a_replayed_goodbye_is_ignored() -> None:
    core = started(CountedBeacons())
    hear(core, b"2 5000 7")
    hear(core, b"2 0 8")
    assert hear(core, b"2 5000 9") is not None
    assert hear(core, b"2 0 8") is None
    assert core.statistics().known == 1


def test_old_beacons_do_not_revive_a_departed_node() -> None:
    core = started(CountedBeacons())
    hear(core, b"2 5000 7")
    hear(core, b"2 0 8")
    assert hear(core, b"2 5000 7") is None


def test_counts_what_it_cannot_read() -> None:
    core = started()
    for datagram in (b"ZRE\x09", b"GET / HTTP/1.1", b""):
        assert hear(core, datagram) is None
    statistics = core.statistics()
    assert (statistics.received, statistics.malformed, statistics.foreign) == (3, 1, 2)


def test_refused_datagrams_count_as_errors() -> None:
    core = started()
    core.send_failed()
    assert (core.statistics().sent, core.statistics().send_errors) == (0, 1)


def test_forged_nodes_neither_exhaust_memory_nor_silence_us() -> None:
    core = started()
    for _ in range(2):
        hear(core, encode(Beacon(YOU, 5000)))
    for number in range(10_000):
        hear(core, encode(Beacon(UUID(int=10 + number), 5000)), now=1.0, source=f"10.0.{number % 256}.9")
        core.handle_timeout(1.0)
        core.datagrams_to_send()
    statistics = core.statistics()
    assert statistics.known == 1025
    assert statistics.answered <= 2
    assert statistics.interval == 1.0


@pytest.mark.integration
@given(st.lists(st.binary(max_size=60), max_size=20))
@max_examples(200)
def test_survives_garbage(datagrams: list[bytes]) -> None:
    core = started()
    for datagram in datagrams:
        hear(core, datagram)
    assert core.statistics().received == len(datagrams)


class Segment:
    """Cores on one simulated Ethernet: every datagram reaches everyone 1 ms later, or is lost."""

    def __init__(self, loss: float = 0.0, settings: BeaconSettings = BeaconSettings()) -> None:  # noqa: B008
        self.random = random.Random(7)
        self.loss = loss
        self.settings = settings
        self.cores: dict[UUID, BeaconCore] = {}
        self.sightings: dict[UUID, set[UUID]] = {}
        self.flying: list[tuple[float, UUID, bytes]] = []
        self.sent = 0

    def join(self, number: int, now: float) -> None:
        uuid = UUID(int=number + 1)
        self.cores[uuid] = BeaconCore(Announcement(uuid, 4000), OpenBeacons(), self.settings)
        self.sightings[uuid] = set()
        self.cores[uuid].start([ETH0], now)
        self.collect(now)

    def collect(self, now: float) -> None:
        for uuid, core in self.cores.items():
            for _, datagram in core.datagrams_to_send():
                self.sent += 1
                self.flying.append((now + 0.001, uuid, datagram))

    def run(self, now: float, until: float) -> None:
        while True:
            timeouts = [core.next_timeout() for core in self.cores.values()]
            now = max(now, min([*timeouts, *(arrival for arrival, _, _ in self.flying)]))
            if now > until:
                return
            arrived = [entry for entry in self.flying if entry[0] <= now]
            self.flying = [entry for entry in self.flying if entry[0] > now]
            for _, sender, datagram in arrived:
                self.deliver(sender, datagram, now)
            for core in self.cores.values():
                core.handle_timeout(now)
            self.collect(now)

    def deliver(self, sender: UUID, datagram: bytes, now: float) -> None:
        for uuid, core in self.cores.items():
            if self.random.random() < self.loss:
                continue
            sighting = core.receive_datagram(datagram, Place(f"10.0.0.{sender.int}", 0, "eth0", 0), now)
            if sighting is not None:
                self.sightings[uuid].add(sighting.uuid)

    @property
    def is_complete(self) -> bool:
        return all(len(seen) == len(self.cores) - 1 for seen in self.sightings.values())


def test_a_newcomer_and_existing_nodes_find_each_other_within_a_round_trip() -> None:
    segment = Segment()
    for number in range(20):
        segment.join(number, 0.0)
    segment.run(0.0, 10.5)
    segment.join(20, 10.5)
    segment.run(10.5, 10.505)
    assert segment.is_complete


def test_simultaneous_starts_cause_no_storm() -> None:
    segment = Segment()
    for number in range(60):
        segment.join(number, number / 1000)
    segment.run(0.06, 0.5)
    assert segment.is_complete
    assert segment.sent <= 60 * 6


def test_all_nodes_are_found_despite_one_third_loss() -> None:
    segment = Segment(loss=0.33)
    for number in range(20):
        segment.join(number, 0.0)
    segment.run(0.0, 3.4)
    assert segment.is_complete


@pytest.mark.integration
def test_a_crowded_segment_keeps_its_rate() -> None:
    segment = Segment()
    for number in range(100):
        segment.join(number, 0.0)
    segment.run(0.0, 8.0)
    before = segment.sent
    segment.run(8.0, 28.0)
    assert 20 * 25 / 1.1 <= segment.sent - before <= 20 * 25


class Deaf(AnnouncementListener):
    """An `AnnouncementListener` that ignores everything."""

    def met(self, uuid: UUID, advertisement: Advertisement, place: Place, *, partial: bool) -> bool:
        return True

    def moved(self, uuid: UUID, advertisement: Advertisement, place: Place) -> None: ...

    def relocated(self) -> None: ...

    def heard(self, uuid: UUID, advertisement: Advertisement | None, *, partial: bool) -> None: ...

    def handle_indirect_probe(self, member: UUID, uuid: UUID) -> None: ...

    def handle_indirect_ack(self, member: UUID, uuid: UUID, age: float) -> None: ...


def announcing_core(*, is_open: bool = True) -> BeaconCore:
    announcer = Announcer(ME, OpenSealing(), Deaf(), 1, lambda size: b"r" * size)
    announcer.is_open = is_open
    announcer.update(Advertisement("me", 4000, 4001, "lab"))
    return BeaconCore(Announcement(ME, 4000, announcer=announcer), OpenBeacons(), BeaconSettings(burst=()))


def kinds(core: BeaconCore) -> list[bytes]:
    return [datagram[:3] for _, datagram in core.datagrams_to_send()]


def test_an_announcement_accompanies_each_beacon_and_carries_the_interval() -> None:
    core = announcing_core()
    core.start([ETH0], 0.0)
    assert kinds(core) == [b"CVA", b"ZRE"]
    core.handle_timeout(1.0)
    assert kinds(core) == [b"CVA", b"ZRE"]
    core.leave()
    assert kinds(core) == [b"ZRE", b"ZRE"]


@pytest.mark.parametrize("routes", [[ETH0], [ETH0, GROUP]], ids=["broadcast", "rotating modes"])
def test_each_wake_up_broadcasts_one_of_three_evenly_spaced_announcements(routes: list[BeaconRoute]) -> None:
    core = announcing_core()
    core.start(routes, 0.0)
    core.datagrams_to_send()
    wake_ups = []
    for _ in range(12):
        now = core.next_timeout()
        wake_ups.append(now)
        core.handle_timeout(now)
        announced_on = [route for route, datagram in core.datagrams_to_send() if datagram.startswith(b"CVA")]
        is_regular = len(wake_ups) % 3 == 1
        assert [route for route in announced_on if route != GROUP] == [
            ETH0 if is_regular else ETH0.for_fillers()
        ]
    assert wake_ups == pytest.approx([1 + number / 3 for number in range(12)])


def test_each_interface_carries_a_plain_beacon_before_zyre_misses_it() -> None:
    only_ipv6 = BeaconRoute(Mode.MULTICAST_V6, Interface("eth1", 3, LAN, 1, 6, "fe80::1", 64), "ff02::1")
    core = announcing_core()
    core.start([ETH0, GROUP, only_ipv6], 0.0)
    core.datagrams_to_send()
    sent = []
    for second in range(1, 14):
        core.handle_timeout(second)
        sent += [(route, second) for route, datagram in core.datagrams_to_send() if datagram[:3] == b"ZRE"]
    assert sent == [(route, second) for second in (1, 5, 9, 13) for route in (ETH0.for_fillers(), only_ipv6)]


@pytest.mark.parametrize(("needs_beacons", "seconds"), [(False, [1, 5]), (True, [1, 2, 3, 4, 5])])
def test_sealed_beacons_are_omitted_at_startup_and_are_rare_unless_members_need_them(
    monkeypatch: pytest.MonkeyPatch, needs_beacons: bool, seconds: list[int]
) -> None:
    monkeypatch.setattr(Announcer, "needs_beacons", needs_beacons)
    core = announcing_core(is_open=False)
    core.start([ETH0], 0.0)
    assert kinds(core) == [b"CVA"]
    for second in range(1, 6):
        core.handle_timeout(second)
        assert (b"ZRE" in kinds(core)) == (second in seconds)


def test_in_a_large_mesh_few_beacons_accompany_the_announcements() -> None:
    core = announcing_core()
    core.start([ETH0], 0.0)
    core.datagrams_to_send()
    crowd = [encode(Beacon(UUID(int=1000 + number), 4000)) for number in range(60)]
    now, sent = 0.1, []
    for _ in range(20):
        for outsider in crowd:
            hear(core, outsider, now)
        now = max(now, core.next_timeout())
        core.handle_timeout(now)
        sent += kinds(core)
    assert sent.count(b"CVA") > 15
    assert sent.count(b"ZRE") <= sent.count(b"CVA") / 2


def test_unknown_nodes_are_rate_limited_per_address_without_affecting_others() -> None:
    core = BeaconCore(Announcement(UUID(int=1), 4000), OpenBeacons())
    heard = 0
    for number in range(3000):
        datagram = encode(Beacon(UUID(int=100 + number), 4000))
        heard += (
            core.receive_datagram(datagram, Place("10.0.0.9", 0, "eth0", 0), 100.0 + number / 1000)
            is not None
        )
    assert heard == pytest.approx(500 + 300, abs=2)
    assert core.statistics().rationed == 3000 - heard
    for now in (103.0, 103.5):
        datagram = encode(Beacon(UUID(int=2), 4000))
        assert core.receive_datagram(datagram, Place("10.0.0.2", 0, "eth0", 0), now) is not None
