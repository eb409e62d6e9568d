"""Measures loss, round trips and the path MTU with UDP echoes.

A datagram has `MAGIC`, eight bytes that identify its series, its number and time, and padding. It is returned
unchanged, so there is no amplification.
"""

import asyncio
import errno
import os
import socket
import struct
import time
from collections import Counter

from covey.system import datagrams
from covey.system.datagrams import forbid_fragments
from covey.system.sockets import open_socket
from covey.transports.udp.sockets import socket_address

from .facts import ProbeResults
from .protocol import MAGIC

_SERIES_SIZE = 8
_MAX_DATAGRAM = 65535
_ECHO_INTERVAL = 0.02
"""Seconds between datagrams of a series."""
_MAX_SERIES = 256
_STAMP_OFFSET = len(MAGIC) + _SERIES_SIZE
_STAMP = struct.Struct("!HQ")
"""A datagram's number in its series, and the monotonic nanoseconds at which it was sent."""


class EchoServer:
    """Echoes datagrams that begin with `MAGIC`, and counts those of each series.

    Args:
        udp: a bound, non-blocking socket, which the caller closes.
    """

    def __init__(self, udp: socket.socket) -> None:
        self._udp = udp
        self.arrived: Counter[bytes] = Counter()
        """Datagram counts for the most recent series, by name."""

    async def answer(self) -> None:
        """Echo until cancelled."""
        loop = asyncio.get_running_loop()
        forbid_fragments(self._udp)
        while True:
            try:
                data, sender = await loop.sock_recvfrom(self._udp, _MAX_DATAGRAM)
                if data.startswith(MAGIC):
                    self._count(data[len(MAGIC) : _STAMP_OFFSET])
                    await loop.sock_sendto(self._udp, data, sender)
            except OSError:
                continue  # The other end counts it as lost.

    def _count(self, series: bytes) -> None:
        if series not in self.arrived and len(self.arrived) >= _MAX_SERIES:
            del self.arrived[next(iter(self.arrived))]
        self.arrived[series] += 1


async def send_echo_requests(target: tuple[str, int], size: int, count: int, timeout: float) -> ProbeResults:
    """Send datagrams and wait for their echoes.

    Args:
        target: numeric address, with its zone if it has one, and port.
        size: the size of each datagram in bytes, without headers.
        timeout: seconds to wait after the last one.
    """
    loop = asyncio.get_running_loop()
    family = socket.AF_INET6 if ":" in target[0] else socket.AF_INET
    name = os.urandom(_SERIES_SIZE)
    round_trips: dict[int, float] = {}
    with open_socket(family, socket.SOCK_DGRAM) as udp:
        forbid_fragments(udp)
        try:
            udp.connect(socket_address(*target))
        except OSError:
            return ProbeResults(count, 0)
        listening = loop.create_task(_collect(udp, name, round_trips, count), name="echoes")
        try:
            for number in range(count):
                stamp = _STAMP.pack(number, time.monotonic_ns())
                await _send(udp, (MAGIC + name + stamp).ljust(size, b"\0"))
                await asyncio.sleep(_ECHO_INTERVAL)
            await asyncio.wait([listening], timeout=timeout)
        finally:
            listening.cancel()
            await asyncio.wait([listening])
    return ProbeResults(count, len(round_trips), name.hex(), tuple(round_trips.values()))


def path_mtu(host: str, port: int) -> int:
    """Return the path MTU that routers have reported; 0 if unknown."""
    with open_socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as udp:
        try:
            udp.connect(socket_address(host, port))
        except OSError:
            return 0
        return datagrams.path_mtu(udp)


async def _send(udp: socket.socket, datagram: bytes) -> None:
    try:
        await asyncio.get_running_loop().sock_sendall(udp, datagram)
    except OSError as error:  # A datagram that is refused, unroutable or too long counts as lost.
        if error.errno == errno.EBADF:
            raise


async def _collect(udp: socket.socket, name: bytes, round_trips: dict[int, float], count: int) -> None:
    while len(round_trips) < count:
        try:
            data = await asyncio.get_running_loop().sock_recv(udp, _MAX_DATAGRAM)
        except OSError:
            await asyncio.sleep(_ECHO_INTERVAL)
            continue
        if len(data) >= _STAMP_OFFSET + _STAMP.size and data.startswith(MAGIC + name):
            number, sent = _STAMP.unpack_from(data, _STAMP_OFFSET)
            if number < count:
                round_trips.setdefault(number, (time.monotonic_ns() - sent) / 1e9)
