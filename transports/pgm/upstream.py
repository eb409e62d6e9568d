"""Builds the packets that a receiver sends to a source: NAKs, SPM requests, poll responses and reports."""

from collections.abc import Sequence

from msgspec import Struct

from . import constants as c
from .events import SourceId
from .options import FlowReport, NakList, PacketOption, ParitySeen
from .packet import Ack, Nak, PacketHeader, Poll, Polr, Spmr, encode_packet, pack_address, unpack_address
from .receive_window import ReceiveWindow


class Upstream(Struct):
    """One packet and its destination: an address without port, or None for the group (with a TTL of 1)."""

    data: bytes
    destination: str | None
    route: int = 0
    """Index of the source port, modulo the number of ports. An unanswered request is retried from another port.

    Several libzmq sockets on one host share their port, and the kernel selects one for a NAK by the sending port, so
    retries from the same port would always reach the wrong one.
    """


class UpstreamWriter:
    """Builds the packets for one source. See `ReceiverSettings` for `flow_packets`."""

    def __init__(self, source: SourceId, destination_port: int, group: bytes, flow_packets: int) -> None:
        self._source = source
        self._port = destination_port
        self._group = group
        self._destination = source.address
        self._nla = pack_address(source.address)
        self._route = 0
        self._is_confirmed = True
        self._flow_packets = flow_packets
        self._reported = (0, 0)
        self.wants_reports = False
        """Whether the source's SPMs request reports, as only covey's senders do."""

    def learn(self, nla: bytes) -> None:
        """Send to `nla` from now on; for a link-local address, keep the scope of the received packets.

        An address of another family is ignored, because our sockets cannot reach it.
        """
        if nla != self._nla and len(nla) == len(self._nla):
            self._nla = nla
            self._destination = unpack_address(nla)

    def confirmed(self) -> None:
        """Record that the source confirmed a request."""
        self._is_confirmed = True

    def repeat(self) -> None:
        """Record that a request must be repeated: use another route, unless other requests were confirmed since."""
        if not self._is_confirmed:
            self._route += 1

    def _header(self, kind: int, flags: int = 0) -> PacketHeader:
        return PacketHeader(self._port, self._source.port, kind, self._source.gsi, flags)

    def naks(self, sequences: Sequence[int], seen: Sequence[int] = (), tag: int = 0) -> list[Upstream]:
        """Return as few NAKs as possible that cover all `sequences`.

        If `seen` gives the parity packet count for each group (see `ParitySeen`), they are parity NAKs that
        carry our `tag`.
        """
        if sequences:
            self._is_confirmed = False
        result: list[Upstream] = []
        for begin in range(0, len(sequences), c.MAX_NAK_LIST + 1):
            end = begin + c.MAX_NAK_LIST + 1
            first, *others = [sequence & c.SEQUENCE_MASK for sequence in sequences[begin:end]]
            options = []
            flags = 0
            if others:
                options.append(NakList(tuple(others)).to_option())
                flags |= c.OPTIONS_NETWORK
            if seen:
                options.append(ParitySeen(tag, tuple(seen[begin:end])).to_option())
                flags |= c.OPTIONS_PARITY
            nak = Nak(first, self._nla, self._group, tuple(options))
            packet = encode_packet(self._header(c.NAK, flags), nak)
            result.append(Upstream(packet, self._destination, self._route))
        return result

    def spmr(self) -> list[Upstream]:
        """Return an SPM request for the source, and a copy for the group that suppresses other receivers' requests."""
        packet = encode_packet(self._header(c.SPMR), Spmr())
        return [Upstream(packet, None), Upstream(packet, self._destination)]

    def polr(self, poll: Poll) -> Upstream:
        """Return the answer to a POLL."""
        packet = encode_packet(self._header(c.POLR), Polr(poll.sequence, poll.round))
        same = poll.nla == self._nla or len(poll.nla) != len(self._nla)
        return Upstream(packet, self._destination if same else unpack_address(poll.nla))

    def report_is_due(self, window: ReceiveWindow) -> bool:
        """Whether we have made enough progress to send another report."""
        if not self.wants_reports:
            return False
        step = max(self._flow_packets // 4, 1)
        lead, expected = self._reported
        return window.lead - lead >= step or window.expected - expected >= step

    def report(self, window: ReceiveWindow, *, leaving: bool = False) -> Upstream:
        """Return a report of our progress; `leaving` tells the source not to wait for us any more."""
        self._reported = (window.lead, window.expected)
        room = 0 if leaving else self._flow_packets
        report = FlowReport(window.expected & c.SEQUENCE_MASK, room).to_option()
        options = (report, PacketOption(c.OPT_FIN)) if leaving else (report,)
        ack = Ack(window.lead & c.SEQUENCE_MASK, 1, options)
        return Upstream(encode_packet(self._header(c.ACK), ack), self._destination)
