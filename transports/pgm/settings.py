"""The settings of senders and receivers. Times are in seconds, sizes in bytes, rates in bytes per second."""

from collections.abc import Callable

from covey.util.values import Value


class SenderIdentity(Value):
    """The identity of a sender in its packets: its transport session and addresses."""

    gsi: bytes
    """Global source identifier, 6 bytes."""
    source_port: int
    """With the GSI, the session's identity."""
    destination_port: int
    """The endpoint's port."""
    nla: bytes
    """Packed unicast address of the sender, to which NAKs are sent."""
    group: bytes
    """Packed address of the group."""

    @classmethod
    def generate(
        cls, destination_port: int, nla: bytes, group: bytes, random_bytes: Callable[[int], bytes]
    ) -> SenderIdentity:
        """Return a session with a random identity."""
        port = int.from_bytes(random_bytes(2), "big") % 0xFFFF + 1
        return cls(random_bytes(6), port, destination_port, nla, group)


class ParitySettings(Value):
    """Reed-Solomon parity of a sender (RFC 3208 section 11)."""

    group_size: int = 64
    """k, the number of data packets per transmission group: a power of two from 2 to 128."""
    proactive: int = 0
    """Parity packets sent after every full group without a request."""
    on_demand: bool = True
    """Whether receivers may request parity instead of single packets."""


class SenderSettings(Value):
    """The settings of one sender."""

    tsdu: int = 1428
    """Size of a TSDU. libzmq uses 1428 with an MTU of 1500 over UDP and IPv4."""
    segments: int = 45
    """Datagrams passed to the socket in one call, if the kernel splits them (UDP_SEGMENT); 1 to 64."""
    rate: float | None = None
    """Limit for original data, and separately for repairs, including IP and UDP headers; None for no limit."""
    window_octets: int = 32 * 1024 * 1024
    """Maximum number of bytes retained for repairs."""
    window_seconds: float = 10.0
    """How long packets are retained for repairs (libzmq's RECOVERY_IVL)."""
    linger: float = 0.003
    """Hold-off before a packet is repaired again, since all receivers get the first repair."""
    flow: bool = True
    """Whether to wait for receivers that send reports; libzmq's do not."""
    flow_timeout: float = 1.5
    """Time after which the sender stops waiting for a receiver that makes no progress."""
    parity: ParitySettings | None = None
    join_offer: bool = False
    """Whether to tell late joiners that they may request all packets in the window (OPT_JOIN)."""


class ReceiverSettings(Value):
    """The settings of one receiver, for all its sources."""

    max_message: int = 2**31 - 1
    """Maximum size in bytes of one message. After a larger one, decoding resumes at the next message boundary."""
    max_sources: int = 256
    """Maximum number of concurrent sessions."""
    window_packets: int = 65_536
    """Window width: the maximum number of packets buffered per source while one is missing."""
    window_octets: int = 64 * 1024 * 1024
    """Maximum number of bytes buffered per source while a packet is missing."""
    total_octets: int = 128 * 1024 * 1024
    """Maximum bytes buffered for all sources. Above it, the largest consumers abandon missing packets first."""
    source_timeout: float = 300.0
    """Idle timeout after which a source is removed (libzmq: 300)."""
    data_retries: int = 100
    """How many times a packet is requested again if its repair was confirmed but does not arrive."""
    give_up: float = 10.0
    """Time after which a missing packet is declared lost (libzmq's RECOVERY_IVL)."""
    join_history: bool = False
    """Whether a late joiner requests the earlier packets that a source offers with OPT_JOIN."""
    flow_packets: int = 128
    """Number of packets that the socket buffer is guaranteed to hold, as advertised to senders."""
