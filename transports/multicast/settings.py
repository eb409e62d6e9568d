"""Converts a socket's options, which have ZeroMQ's names and units, to PGM settings."""

from typing import Final

from covey.errors import OptionError
from covey.transports.pgm.constants import DATA_RESERVE, IPV4_HEADER, IPV6_HEADER, UDP_HEADER
from covey.transports.pgm.settings import ParitySettings, ReceiverSettings, SenderSettings
from covey.transports.transport import StreamOptions

_MAX_SEND_SIZE: Final = 65_507
_MIN_TSDU: Final = 16
_MAX_PACKET_SIZE: Final = 65_535
_MAX_SEGMENTS: Final = 64
_MAX_MESSAGE: Final = 2**31 - 1
_MIN_WINDOW: Final = 1 << 20
_MAX_WINDOW: Final = 64 << 20
_UNLIMITED_WINDOW: Final = 32 << 20
_DATAGRAM_COST: Final = 2400
"""Receive buffer space that one full datagram occupies, including kernel overhead."""
_BUFFER_SHARE: Final = 0.75


def sender_settings(options: StreamOptions, *, is_ipv6: bool, raw: bool) -> SenderSettings:
    """Return the settings of a sender, with TSDUs of the same size as libzmq's.

    Raises:
        OptionError: packets of `multicast_maxtpdu` bytes are too small for data, or too large to be sent.
    """
    headers = (IPV6_HEADER if is_ipv6 else IPV4_HEADER) + (0 if raw else UDP_HEADER)
    tsdu = options.multicast_maxtpdu - headers - DATA_RESERVE
    if tsdu < _MIN_TSDU or options.multicast_maxtpdu > _MAX_PACKET_SIZE:
        minimum = headers + DATA_RESERVE + _MIN_TSDU
        given = options.multicast_maxtpdu
        raise OptionError(
            "multicast_maxtpdu", f"must be from {minimum} to {_MAX_PACKET_SIZE} here; got {given}"
        )
    rate = options.rate * 125.0 if options.rate > 0 else None  # 1 kbit/s is 125 bytes per second.
    seconds = options.recovery_ivl / 1000
    window = min(max(int(rate * seconds), _MIN_WINDOW), _MAX_WINDOW) if rate else _UNLIMITED_WINDOW
    packet = tsdu + DATA_RESERVE
    parity = None
    if options.parity_group:
        parity = ParitySettings(group_size=options.parity_group, proactive=options.parity_packets)
    segments = 1 if raw or parity else max(1, min(_MAX_SEGMENTS, _MAX_SEND_SIZE // packet))
    return SenderSettings(
        tsdu=tsdu,
        segments=segments,
        rate=rate,
        window_octets=window,
        window_seconds=seconds,
        parity=parity,
        join_offer=options.join_history,
    )


def check_parity(options: StreamOptions) -> None:
    """Validate the parity options. Raises OptionError if they are invalid or inconsistent."""
    size = options.parity_group
    if size & (size - 1) or size == 1:
        raise OptionError("parity_group", f"must be a power of two from 2 to 128, or 0; got {size}")
    if options.parity_packets and not size:
        raise OptionError("parity_packets", "needs parity_group, the size of the groups")


def receiver_settings(options: StreamOptions, receive_buffer: int) -> ReceiverSettings:
    """Return the settings of a receiver whose socket has `receive_buffer` bytes."""
    return ReceiverSettings(
        max_message=options.maxmsgsize if options.maxmsgsize >= 0 else _MAX_MESSAGE,
        give_up=options.recovery_ivl / 1000,
        join_history=options.join_history,
        flow_packets=max(int(receive_buffer * _BUFFER_SHARE / _DATAGRAM_COST), 16),
    )
