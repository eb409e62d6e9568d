"""The events and statistics of senders and receivers."""

import enum

from msgspec import Struct

from covey.util.values import Value

from .framing import Message


class SourceId(Value):
    """One session of one sender; a restarted sender has a new one."""

    address: str
    """The address that its packets come from, without port."""
    gsi: bytes
    """Global source identifier, 6 bytes."""
    port: int
    """The session's source port inside PGM."""

    def __str__(self) -> str:
        return f"{self.address} {self.gsi.hex()}.{self.port}"


class Departure(enum.Enum):
    """Why a source left."""

    FIN = "fin"
    """It closed, and all its packets were delivered or declared lost."""
    RST = "rst"
    """It ended without completing the stream."""
    TIMEOUT = "timeout"
    """It was silent for too long."""
    EVICTED = "evicted"
    """It was evicted to make room for a new source."""


class Delivered(Struct):
    """Messages from one source, in the order sent."""

    source: SourceId
    messages: list[Message]

    def __repr__(self) -> str:
        return f"Delivered({self.source!s}, {len(self.messages)} messages)"


class LostPackets(Value):
    """Packets that could not be repaired; delivery continues at the next message boundary after them."""

    source: SourceId
    first: int
    """Sequence number of the first lost packet, as on the wire."""
    count: int


class SourceJoined(Value):
    """The first packet from a source arrived."""

    source: SourceId


class SourceLeft(Value):
    """A source has left."""

    source: SourceId
    reason: Departure


Event = Delivered | LostPackets | SourceJoined | SourceLeft


class SenderStatistics(Value):
    """The counters of one sender."""

    packets: int
    """ODATA packets sent."""
    octets: int
    """Total size of those packets in bytes, PGM headers included."""
    rate: float
    """ODATA bytes per second, over the last second or more; 0.0 soon after the last one."""
    messages: int
    naks: int
    """NAK packets addressed to this sender."""
    requested: int
    """Data and parity packets requested by those NAKs."""
    confirmations: int
    """NCF packets sent."""
    repairs: int
    """RDATA packets sent, parity included."""
    repair_octets: int
    parity: int
    """Parity packets sent, proactive ones included."""
    unrepairable: int
    """Requested sequences that were no longer in the window."""
    spms: int
    window_packets: int
    window_octets: int
    waiting_octets: int
    """Stream bytes not sent yet."""
    receivers: int
    """Receivers that send reports."""
    receivers_given_up: int
    malformed: int
    """Packets that were malformed."""
    refused: int = 0
    """Datagrams that the system refused: no route, a firewall, or an address that this machine no longer has."""


class SourceStatistics(Value):
    """A receiver's counters for one source."""

    source: SourceId
    packets: int
    """Data packets accepted, including repairs."""
    octets: int
    rate: float
    """Bytes per second, over the last second or more; 0.0 soon after the last packet."""
    duplicates: int
    naks: int
    requested: int
    repairs: int
    """Missing packets replaced by RDATA or parity."""
    recovered: int
    """How many of those repairs used parity."""
    lost: int
    """Packets that could not be repaired."""
    resyncs: int
    """How often the stream was invalid and decoding resumed at a message boundary."""
    round_trip: float
    """Smoothed time from NAK to repair in seconds; 0.0 until measured."""
    missing: int
    """Missing packets that are currently being requested."""
    window_packets: int
    """Packets buffered while waiting for a missing one."""


class ReceiverStatistics(Value):
    """The counters of a receiver."""

    datagrams: int
    malformed: int
    """Packets that could not be decoded."""
    ignored: int
    """Packets that are not for a receiver, or belong to no session that it follows."""
    sources: tuple[SourceStatistics, ...]
    window_octets: int = 0
    """Bytes currently buffered for all sources while waiting for missing packets, including parity."""
    shed: int = 0
    """Bytes released early because the total buffer limit was exceeded. The packets missing before them were lost."""
