"""Announcers on a simulated link with a manual clock, packet loss and capture."""

import random
from collections.abc import Callable
from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.listener import AnnouncementListener
from covey.discovery.announce.open_announcer import OpenAnnouncer
from covey.discovery.announce.wire import (
    Advertisement,
    AnnouncementSealing,
    OpenSealing,
    Suspicion,
)
from covey.discovery.sighting import Place, new_uuid

__all__ = ["Air", "Speaker"]


class Speaker(AnnouncementListener):
    """One announcer and what it heard."""

    def __init__(
        self,
        air: Air,
        number: int,
        *,
        sealing: AnnouncementSealing | None = None,
        mesh: str = "lab",
        is_open: bool = True,
    ) -> None:
        self.air = air
        self.place = Place(f"10.0.0.{number}", 40000 + number, "eth0", 2)
        self.uuid = new_uuid(air.rng.randbytes)
        kind = OpenAnnouncer if is_open else Announcer
        self.announcer = kind(self.uuid, sealing or OpenSealing(), self, 1_000_000, air.rng.randbytes)
        self.announcer.update(Advertisement(f"n{number}", 7000, 7001, mesh))
        self.peers: dict[UUID, Advertisement] = {}
        self.signs = self.relocations = 0
        self.places: dict[UUID, Place] = {}
        self.indirect: list[tuple[object, ...]] = []
        self.calls: list[tuple[UUID, bytes, int]] = []
        self.reports: list[tuple[UUID, UUID, Suspicion]] = []
        self.welcome = True
        air.speakers.append(self)

    def met(self, uuid: UUID, advertisement: Advertisement, place: Place, *, partial: bool) -> bool:
        if self.welcome:
            self.peers[uuid] = advertisement
            self.places[uuid] = place
        return self.welcome

    def moved(self, uuid: UUID, advertisement: Advertisement, place: Place) -> None:
        self.places[uuid] = place

    def heard(self, uuid: UUID, advertisement: Advertisement | None, *, partial: bool) -> None:
        self.signs += 1
        if advertisement is not None:
            self.peers[uuid] = advertisement

    def relocated(self) -> None:
        self.relocations += 1

    def handle_indirect_probe(self, member: UUID, uuid: UUID) -> None:
        self.indirect.append(("probe", uuid))

    def handle_indirect_ack(self, member: UUID, uuid: UUID, age: float) -> None:
        self.indirect.append(("ack", uuid, age))

    def reported(self, reporter: UUID, uuid: UUID, suspicion: Suspicion) -> None:
        self.reports.append((reporter, uuid, suspicion))

    def dropped_by(self, uuid: UUID) -> None:
        pass

    def rejoined(self) -> None:
        pass

    def timed(self, uuid: UUID, seconds: float) -> None:
        pass

    def dial_back_requested(self, caller: UUID, request) -> None:
        self.calls.append((caller, request))

    def hear(self, datagram: bytes, place: Place) -> None:
        self.announcer.receive(datagram, place, self.air.now)


class Air:
    """Broadcasts reach everyone; replies go to the port that they are addressed to."""

    def __init__(self, seed: int = 1) -> None:
        self.rng = random.Random(seed)
        self.now = 100.0
        self.speakers: list[Speaker] = []
        self.recorded: list[tuple[bytes, Place]] = []
        self.lost: Callable[[bytes], bool] = lambda _: False

    def announce(self, speaker: Speaker) -> bytes:
        datagram = speaker.announcer.announcement(self.now)
        for other in self.speakers:
            if other is not speaker:
                self._carry(datagram, speaker.place, other)
        return datagram

    def settle(self) -> int:
        """Deliver replies until there are none left, and return their number."""
        carried = 0
        while True:
            going = [
                (speaker, *outgoing)
                for speaker in self.speakers
                for outgoing in speaker.announcer.datagrams_to_send()
            ]
            if not going:
                return carried
            for sender, place, datagram in going:
                carried += 1
                for other in self.speakers:
                    if (other.place.host, other.place.port) == (place.host, place.port):
                        self._carry(datagram, sender.place, other)

    def pass_time(self, seconds: float) -> None:
        """Advance the clock in steps, running retransmissions."""
        end = self.now + seconds
        while self.now < end:
            self.now += 0.05
            for speaker in self.speakers:
                if speaker.announcer.next_timeout() <= self.now:
                    speaker.announcer.handle_timeout(self.now)
            self.settle()

    def _carry(self, datagram: bytes, place: Place, to: Speaker) -> None:
        self.recorded.append((datagram, place))
        if not self.lost(datagram):
            to.hear(datagram, place)
