"""TIPC multicast: to a communication group, or to a service range.

A *communication group* (`tipc://{type,instance}`) loses nothing while its links are up: each member grants its senders
a window, so that the slowest member sets the pace, and messages from one sender arrive in order. The kernel reports
that a member joined before its first message, and that it left after its last. All members must read, even senders,
which discard what they read.

A *service range* (`tipc://{type,lower,upper}`) is similar to multicast over `udp://`: every socket that is bound
to an instance in the range gets a copy. Links lose nothing, but a receiver whose buffer is full misses messages,
which is not reported.

Datagrams carry RADIO's messages in the format of `udp://` (RFC 48), with TIPC's larger limit.

Source: linux/tipc.h (TIPC_GROUP_JOIN), and the section on group messaging of the TIPC programmer's guide.
"""

import asyncio
import errno
import os
import socket
import sys
from collections import deque
from collections.abc import Callable
from struct import Struct

from covey.errors import EndpointError, OptionError, ProtocolError, ResourceError
from covey.transports.group_link import BaseGroupLink
from covey.transports.link import (
    AppearedReport,
    DiscardedReport,
    LinkOwner,
    LinkReport,
    LinkReporter,
    LinkSettings,
    MalformedReport,
    Message,
    VanishedReport,
)
from covey.transports.radio_datagram import decode_datagram as decode
from covey.transports.radio_datagram import encode_datagram
from covey.transports.transport import GroupLink, StreamOptions
from covey.util.logs import get_logger
from covey.util.values import Value

from .address import (
    SCOPE_CLUSTER,
    SCOPE_NODE,
    Scope,
    ServiceAddress,
    ServiceRange,
    from_tuple,
    parse,
)
from .sockets import TipcSocket, open_socket

MAX_DATAGRAM = 66000
"""TIPC_MAX_USER_MSG_SIZE from linux/tipc.h."""
MAX_GROUP = 255


def encode(group: bytes, body: bytes) -> bytes:
    """Encode a datagram. Raises OptionError if the name exceeds 255 bytes, or the datagram exceeds 66000."""
    if len(group) > MAX_GROUP:
        raise OptionError("group", f"must have at most {MAX_GROUP} bytes; got {len(group)}")
    if 1 + len(group) + len(body) > MAX_DATAGRAM:
        raise OptionError("data", f"must have, with its group, at most {MAX_DATAGRAM - 1} bytes over tipc://")
    return encode_datagram(group, body)


SOL_TIPC = 271
GROUP_JOIN = 135
GROUP_MEMBER_EVENTS = 2
MEMBERSHIP_EVENT = socket.MSG_OOB
MEMBER_LEFT = 0x80  # MSG_EOR, which Python lacks on some systems
MAX_READS_PER_ITERATION = 128
MAX_SENDS_PER_ITERATION = 256

_GROUP_REQUEST = Struct("=4I")  # type, instance, scope, flags

_log = get_logger(__name__)


class MulticastStatistics(Value):
    """Counters of one multicast socket, in messages."""

    sent: int = 0
    received: int = 0
    malformed: int = 0
    unheard: int = 0
    """Messages sent while there was no receiver."""
    waits: int = 0
    """How often sending had to wait for the slowest member."""


def parse_multicast(endpoint: str) -> ServiceAddress | ServiceRange:
    """Parse the endpoint of a communication group or of a service range. Raises EndpointError if it is neither."""
    address = parse(endpoint)
    if isinstance(address, ServiceAddress | ServiceRange):
        return address
    raise EndpointError(endpoint, "multicast needs a group {type,instance} or a range {type,lower,upper}")


class TipcGroupLink(BaseGroupLink):
    """One socket that sends to a group or a range, and with `receives` also receives from it.

    A `ServiceAddress` joins the communication group of that type as that instance (members may share an
    instance). A `ServiceRange` sends to or binds the range.
    """

    def __init__(
        self,
        address: ServiceAddress | ServiceRange,
        owner: LinkOwner,
        report: LinkReporter | None = None,
        *,
        receives: bool,
        max_size: int = MAX_DATAGRAM,
    ) -> None:
        super().__init__(str(address), owner)
        self._address = address
        self._report = report
        self._receives = receives
        self._max_size = max_size
        self._buffer = bytearray(MAX_DATAGRAM)
        self._socket: TipcSocket | None = None
        self._paused = False
        self._arrived: list[Message] = []
        self._blocked = False
        self._writable: asyncio.Future[None] | None = None
        self._sent = 0
        self._received = 0
        self._malformed = 0
        self._unheard = 0
        self._waits = 0

    # -- lifecycle

    def start(self) -> None:
        """Join or bind, and notify the owner that it may send. Raises ResourceError if that fails."""
        self._loop = asyncio.get_running_loop()
        sock = open_socket(socket.SOCK_RDM)
        try:
            if isinstance(self._address, ServiceAddress):
                sock.setsockopt(SOL_TIPC, GROUP_JOIN, _group_request(self._address))
            elif self._receives:
                sock.bind(self._address.to_tuple())
        except OSError as error:
            sock.close()
            reason = os.strerror(error.errno or 0)
            raise ResourceError(self.address, reason, error.errno) from error
        self._socket = sock
        self._loop.add_reader(sock, self._read)
        self._notify_ready(MAX_DATAGRAM - 1, waits=isinstance(self._address, ServiceAddress))

    def close(self) -> None:
        """Leave immediately; pending writability callbacks run and find the socket closed."""
        if self._socket is None:
            return
        self._loop.remove_reader(self._socket)
        self._loop.remove_writer(self._socket)
        self._socket.close()
        self._socket = None
        self._wake()

    def statistics(self) -> MulticastStatistics:
        """Return a snapshot of the counters."""
        return MulticastStatistics(self._sent, self._received, self._malformed, self._unheard, self._waits)

    # -- sending

    def send_nowait(self, group: bytes, body: bytes) -> bool:
        """Send to all members; return False if the slowest member's window, or a link, is full.

        Raises OptionError if the message is too large, and ResourceError if the socket is closed or sending fails.
        """
        datagram = encode(group, body)
        if self._socket is None:
            raise ResourceError(self.address, "the multicast socket is closed", errno.EBADF)
        try:
            if isinstance(self._address, ServiceAddress):
                self._socket.send(datagram)
            else:
                self._socket.sendto(datagram, self._address.to_tuple())
        except BlockingIOError, InterruptedError:
            return False
        except OSError as error:
            if error.errno != errno.EHOSTUNREACH:
                raise ResourceError(self.address, os.strerror(error.errno or 0), error.errno) from error
            self._unheard += 1
            if self._sent:  # There has been a receiver, which may only be cut off.
                self._notify(DiscardedReport(1, "every member of the group has left or is unreachable"))
        else:
            self._sent += 1
        return True

    def call_when_writable(self, call: Callable[[], None]) -> None:
        """Call `call` once, after `send_nowait` has returned False: when there is room, or the socket was closed."""
        assert self._socket is not None
        self._waits += 1
        if self._writable is None:
            self._writable = self._loop.create_future()
            self._loop.add_writer(self._socket, self._wake)
        self._writable.add_done_callback(lambda _: call())

    def _wake(self) -> None:
        if self._writable is not None:
            if self._socket is not None:
                self._loop.remove_writer(self._socket)
            self._writable.set_result(None)
            self._writable = None

    def transmit(self, outbox: deque[Message]) -> None:
        """Send until `outbox` is empty or the slowest member has no room."""
        if self._blocked or self._socket is None:
            return
        for _ in range(MAX_SENDS_PER_ITERATION):
            if not outbox:
                return
            group, body = outbox[0]
            try:
                taken = self.send_nowait(group, body)  # type: ignore[arg-type]
            except ResourceError:
                taken = True  # It was refused permanently, so continue with the next message.
            if not taken:
                self._blocked = True
                self.call_when_writable(self._unblocked)
                return
            outbox.popleft()
        if outbox:
            self._blocked = True
            self._loop.call_soon(self._unblocked)

    def _unblocked(self) -> None:
        self._blocked = False
        if self._socket is not None:
            self._owner.link_drained(self)

    # -- receiving

    def pause_reading(self) -> None:
        """Stop reading until `resume_reading`; a group's senders wait for us meanwhile."""
        if not self._paused and self._socket is not None:
            self._paused = True
            self._loop.remove_reader(self._socket)

    def resume_reading(self) -> None:
        """Resume reading."""
        if self._paused and self._socket is not None:
            self._paused = False
            self._loop.add_reader(self._socket, self._read)

    def _read(self) -> None:
        if sys.platform == "win32":
            return
        view = memoryview(self._buffer)
        for _ in range(MAX_READS_PER_ITERATION):
            if self._socket is None or self._paused:
                return
            try:
                size, _, flags, sender = self._socket.recvmsg_into([view])
            except BlockingIOError, InterruptedError:
                return
            except OSError as error:
                _log.warning("tipc: %s: cannot read: %s", self.address, error)
                return
            if flags & MEMBERSHIP_EVENT and flags & MEMBER_LEFT:
                self._wake()  # The member that left may have been the one blocking us.
                self._notify(VanishedReport(str(from_tuple(sender)), "left, died or is unreachable"))
            elif flags & MEMBERSHIP_EVENT:  # On joining, all existing members are reported.
                self._notify(AppearedReport(str(from_tuple(sender))))
            elif size and self._receives:
                self._handle_datagram(view[:size])

    def _notify(self, report: LinkReport) -> None:
        if self._report is not None:
            self._report(self.address, report)

    def _handle_datagram(self, datagram: memoryview) -> None:
        """Decode a message, and add it to the batch that is delivered in the next event loop iteration."""
        try:
            group, body = decode(datagram)
        except ProtocolError:
            self._malformed += 1
            return
        if len(body) > self._max_size:
            self._malformed += 1
            self._notify(MalformedReport(1))
            return
        self._received += 1
        if not self._arrived:
            self._loop.call_soon(self._deliver)
        self._arrived.append([group, body])
        if self._owner.link_capacity() - len(self._arrived) <= 0:
            self.pause_reading()

    def _deliver(self) -> None:
        arrived = self._arrived
        self._arrived = []
        if self._socket is not None:
            self._owner.link_messages(self, arrived)
            if self._owner.link_capacity() > 0:
                self.resume_reading()  # The owner stored fewer than arrived: it drops other groups' messages.


def _group_request(address: ServiceAddress) -> bytes:
    scope = SCOPE_NODE if address.scope is Scope.NODE else SCOPE_CLUSTER
    return _GROUP_REQUEST.pack(address.type, address.instance, scope, GROUP_MEMBER_EVENTS)


class TipcGroupTransport:
    """RADIO and DISH on `tipc://{...}`; bind and connect are equivalent. Implements `GroupTransport`."""

    def check(self, endpoint: str, socket_type: str, *, for_bind: bool) -> str:
        """Return the canonical endpoint. Raises EndpointError if it is malformed or the socket type is wrong."""
        if socket_type not in ("RADIO", "DISH"):
            raise EndpointError(
                endpoint, f"multicast over tipc:// is for RADIO and DISH, not for {socket_type}"
            )
        return str(parse_multicast(endpoint))

    def open(
        self,
        endpoint: str,
        settings: LinkSettings,
        options: StreamOptions,
        owner: LinkOwner,
        *,
        for_bind: bool,
    ) -> GroupLink:
        """Return a started link. Raises ResourceError if the kernel has no TIPC, or refuses."""
        receives = settings.connection.socket_type == "DISH"
        link = TipcGroupLink(
            parse_multicast(endpoint),
            owner,
            settings.report,
            receives=receives,
            max_size=options.max_frame_size,
        )
        link.start()
        return link
