"""The links of `udp://`. Each wake-up handles many datagrams; one system call sends a run of equal-sized ones."""

import asyncio
import ipaddress
import socket
from abc import abstractmethod
from collections import deque
from typing import Any, Final

from msgspec.structs import replace

from covey.endpoint import parse_number
from covey.errors import ProtocolError, UsageError
from covey.system.datagrams import SENDS_RUNS, receive
from covey.transports.group_link import BaseGroupLink
from covey.transports.link import LinkOwner, LinkReporter, MalformedReport, Message
from covey.transports.radio_datagram import decode_datagram, encode_datagram
from covey.transports.transport import StreamOptions
from covey.util.values import Value

from .address import UdpAddress
from .sockets import open_receiver, open_sender, open_unicast_sender, socket_address


class UdpStatistics(Value):
    """Datagram counters for one link."""

    sent: int = 0
    refused: int = 0
    """Datagrams that the system refused: a firewall, no route, or a closed port."""
    received: int = 0
    malformed: int = 0


MAX_DATAGRAM: Final = 8192
"""Size of libzmq's buffers: the maximum size of a RADIO datagram, including the group's length byte and name."""
MAX_BODY: Final = 65_507
"""Maximum size in bytes of a DGRAM message: the limit of UDP over IPv4."""
_MAX_READS_PER_ITERATION: Final = 256
"""Reads after which a link yields to the event loop, so that a flood cannot starve other tasks."""
_MAX_MESSAGES_PER_ITERATION: Final = 4096
"""The same limit in messages, because one read may return a whole run of datagrams (UDP_GRO)."""
_MAX_CALLS_PER_ITERATION: Final = 1024
"""Sends after which a RADIO yields to the event loop, because the kernel may never make it wait.

Messages of varying sizes need one each. With fewer than a socket queues between two flushes, its queue would overflow.
"""
_MAX_SEGMENTS: Final = 64
"""Maximum datagrams in a run. Older versions of Linux refuse more (UDP_MAX_SEGMENTS)."""
_MAX_SEND_SIZE: Final = 65_000
"""Maximum bytes in a run. The kernel takes it as one packet, which must fit in 64 KiB with its headers."""
_HEADERS: Final = 48
"""Bytes of the IPv6 and UDP headers, which count towards `multicast_maxtpdu`."""


class UdpReader(BaseGroupLink):
    """Reads datagrams from a bound socket and passes them to its owner; calls `report` for invalid ones."""

    _max_size = 0
    """Maximum size in bytes of a message to send; 0 if the link cannot send."""

    def __init__(
        self,
        endpoint: str,
        address: UdpAddress,
        options: StreamOptions,
        owner: LinkOwner,
        report: LinkReporter | None,
    ) -> None:
        self._receiver = open_receiver(
            endpoint, address, options, self._on_readable, sends=self._max_size > 0
        )
        if not address.is_multicast:
            host, port = self._receiver.sockets[0].getsockname()[:2]
            address = replace(address, host=host.partition("%")[0], port=port)
        super().__init__(str(address), owner)
        self._report = report
        self._max_body_size = options.max_frame_size
        self._sent = 0
        self._refused = 0
        self._received = 0
        self._malformed = 0

    def start(self) -> None:
        """Notify the owner that the link is ready."""
        self._notify_ready(self._max_size)

    def close(self) -> None:
        """Close immediately."""
        self._closed = True
        self._receiver.close()

    def statistics(self) -> UdpStatistics:
        """Return a snapshot of the counters."""
        return UdpStatistics(self._sent, self._refused, self._received, self._malformed)

    @abstractmethod
    def _read_datagram(self, datagram: bytes, source: Any) -> list[bytes] | None:
        """Return the message in a datagram, or None if it is malformed."""

    def _on_readable(self, sock: socket.socket) -> None:
        messages: list[Message] = []
        malformed = 0
        room = min(self._owner.link_capacity(), _MAX_MESSAGES_PER_ITERATION)
        for _ in range(_MAX_READS_PER_ITERATION):
            if len(messages) >= room:
                break
            try:
                data, size, source = receive(sock)
            except OSError:
                break
            datagrams = [data[at : at + size] for at in range(0, len(data), size)] if size else [data]
            for datagram in datagrams:
                message = self._read_datagram(datagram, source)
                if message is None or len(message[1]) > self._max_body_size:
                    malformed += 1
                else:
                    messages.append(message)
        self._received += len(messages)
        if malformed:
            self._malformed += malformed
            if self._report is not None:
                self._report(self.address, MalformedReport(malformed))
        if messages and not self._closed:
            self._owner.link_messages(self, messages)
        if not self._closed and self._owner.link_capacity() <= 0:
            self.pause_reading()

    def pause_reading(self) -> None:
        """Stop reading: datagrams stay in the kernel, which drops them when its buffer is full."""
        self._receiver.pause()

    def resume_reading(self) -> None:
        """Resume reading."""
        self._receiver.resume()


class UdpDishLink(UdpReader):
    """Receives from a port or a group; messages are `[group, body]`."""

    def _read_datagram(self, datagram: bytes, source: Any) -> list[bytes] | None:
        if len(datagram) > MAX_DATAGRAM:
            return None
        try:
            return list(decode_datagram(datagram))
        except ProtocolError:
            return None


def read_address(raw: bytes) -> tuple[str, int]:
    """Return host and port of `1.2.3.4:5` or `[::1]:5`, with or without the NUL that libzmq appends.

    Raises:
        UsageError: the address is in any other form.
    """
    host, _, port_text = raw.rstrip(b"\0").decode("latin-1").rpartition(":")
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    try:
        ipaddress.ip_address(bare)
    except ValueError:
        raise UsageError(
            f"the first frame must be an address such as 192.0.2.1:5555; got {raw[:80]!r}"
        ) from None
    port = parse_number(port_text, 65535)
    if not port:
        raise UsageError(f"the first frame must be an address with a port; got {raw[:80]!r}")
    return bare, port


class UdpDgramLink(UdpReader):
    """Sends and receives `[address, body]` on one port."""

    _max_size = MAX_BODY

    def __init__(
        self,
        endpoint: str,
        address: UdpAddress,
        options: StreamOptions,
        owner: LinkOwner,
        report: LinkReporter | None,
    ) -> None:
        super().__init__(endpoint, address, options, owner, report)
        sender = open_unicast_sender(address, options) if address.is_multicast else None
        self._unicast = sender or self._receiver

    def close(self) -> None:
        """Close immediately."""
        self._unicast.close()
        super().close()

    def _read_datagram(self, datagram: bytes, source: Any) -> list[bytes] | None:
        host, port = source[:2]
        scope_id = source[3] if len(source) == 4 else 0  # Only an IPv6 address has four fields.
        if scope_id and "%" not in host:
            host = f"{host}%{scope_id}"  # A link-local address needs its interface, for replies.
        address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        return [address.encode(), datagram]

    def transmit(self, outbox: deque[Message]) -> None:
        """Send until `outbox` is empty or the kernel accepts no more."""
        while outbox and not self._closed:
            where, body = outbox[0]
            host, port = read_address(where)  # type: ignore[arg-type]
            path = self._unicast
            if path is not self._receiver and ipaddress.ip_address(host).is_multicast:
                path = self._receiver
            try:
                path.sockets[0].sendto(body, socket_address(host, port))  # type: ignore[arg-type]
            except BlockingIOError, InterruptedError:
                path.when_writable(lambda: self._owner.link_drained(self))
                return
            except OSError:
                self._refused += 1
            else:
                self._sent += 1
            outbox.popleft()


class UdpRadioLink(BaseGroupLink):
    """Sends to one host or group. Datagrams that fit in `multicast_maxtpdu` may be sent in batches (UDP_SEGMENT)."""

    def __init__(self, endpoint: str, address: UdpAddress, options: StreamOptions, owner: LinkOwner) -> None:
        super().__init__(endpoint, owner)
        self._max_size_in_run = options.multicast_maxtpdu - _HEADERS if SENDS_RUNS else 0
        self._sender = open_sender(endpoint, address, options, self._continue_sending)
        self._loop = asyncio.get_running_loop()
        self._sent = 0
        self._is_waiting = False
        """Whether sending waits for `_continue_sending`, because the kernel is full or the link has yielded."""

    def start(self) -> None:
        """Notify the owner that it may send."""
        self._notify_ready(MAX_DATAGRAM - 1)

    def close(self) -> None:
        """Close immediately."""
        self._closed = True
        self._sender.close()

    @property
    def in_flight(self) -> int:
        """Messages that the kernel has not accepted yet."""
        return self._sender.waiting

    def transmit(self, outbox: deque[Message]) -> None:
        """Send until `outbox` is empty, the kernel accepts no more, or it is time to yield to the event loop."""
        for _ in range(_MAX_CALLS_PER_ITERATION):
            if self._is_waiting or self._closed or not outbox:
                return
            run = self._take_run(outbox)
            self._sent += len(run)
            is_accepted = self._sender.send(b"".join(run), len(run[0]))
            if not is_accepted:
                self._is_waiting = True
        if outbox and not self._is_waiting:
            self._is_waiting = True
            self._loop.call_soon(self._continue_sending)

    def _take_run(self, outbox: deque[Message]) -> list[bytes]:
        """Dequeue the first message and any that follow it with the same size."""
        first = encode_datagram(*outbox.popleft())
        run = [first]
        size = len(first)
        limit = min(_MAX_SEGMENTS, _MAX_SEND_SIZE // size) if size <= self._max_size_in_run else 1
        while outbox and len(run) < limit:
            group, body = outbox[0]
            # A datagram begins with one byte for the length of the group's name.
            if 1 + len(group) + len(body) != size:  # type: ignore[arg-type]
                break
            outbox.popleft()
            run.append(encode_datagram(group, body))  # type: ignore[arg-type]
        return run

    def _continue_sending(self) -> None:
        self._is_waiting = False
        if not self._closed:
            self._owner.link_drained(self)

    def statistics(self) -> UdpStatistics:
        """Return a snapshot of the counters."""
        refused = self._sender.refused
        sent = self._sent - refused - self._sender.waiting
        return UdpStatistics(sent, refused)
