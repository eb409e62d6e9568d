"""Reads the multicast feeds that a publisher offers on one connection. This is the I/O side of `FeedReceiver`."""

import asyncio
import socket
from collections import deque
from collections.abc import Callable

from covey.errors import ProtocolError, ResourceError
from covey.messaging.pipe import Pipe
from covey.system.interface_lookup import interface_addresses
from covey.transports.link import Message
from covey.transports.multicast.stripes import StripedReceiver
from covey.transports.stream import StreamLink
from covey.util.logs import get_logger

from ...members.interface import Members
from ..log.frames import Data, Join, Key, Leave, Poll, Repair, Status, encode
from ..log.reader import read_reply
from ..multicast import network, tuning
from ..multicast.receiver import FeedReceiver
from ..multicast.wire import DATAGRAM, MAX_WINDOW

_log = get_logger("covey.mesh.topics.multicast")
_MAX_FOREIGN = 512
"""The maximum number of datagrams from other addresses that are remembered. A few are enough to report a forger."""
_LAST_READS = 5
"""The number of reads that `disconnect` needs to empty the socket. Each read takes at least 512 waiting datagrams, so
four cover `MAX_WINDOW`, and one is spare."""


def _number_in(datagram: bytes, feed: int) -> int:
    """Return the number of a datagram; 0 if it does not belong to the feed."""
    if len(datagram) < DATAGRAM.size:
        return 0
    found, number, _ = DATAGRAM.unpack_from(datagram)
    return number if found == feed else 0


class FeedListener:
    """Listens to one feed of a publisher at a time, and sends the reports for it.

    Args:
        pipe: the connection.
        host: is notified of forged datagrams.
        deliver: called whenever anything has arrived, with the complete frames and the piece of each.
        is_blocked: returns whether the application has no room for more messages.

    Attributes:
        received: the number of bytes received by multicast.
    """

    def __init__(
        self,
        pipe: Pipe,
        host: Members,
        deliver: Callable[[list[tuple[Data, bytes]]], None],
        is_blocked: Callable[[], bool],
    ) -> None:
        self._pipe = pipe
        self._host = host
        self._deliver = deliver
        self._is_blocked = is_blocked
        self._source = network.peer_host(pipe)
        self._foreign: deque[tuple[str, int]] = deque(maxlen=_MAX_FOREIGN)
        """The source and number of each datagram of the feed that came from another address than the publisher's. The
        publisher may have changed its address, so such a datagram counts as forged only when one with a higher number
        comes from the old address."""
        self._receiver: FeedReceiver | None = None
        self._subscription = 0
        """The ID of the subscription that the feed is for."""
        self._socket: StripedReceiver | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.received = 0
        self._is_report_scheduled = False
        self._needs_room = False
        """Whether this publisher has sent a message that exceeded the window."""

    @property
    def is_receiving(self) -> bool:
        """Whether a message has been partly received."""
        return self._receiver is not None and self._receiver.is_receiving

    # -- the connection

    def handle_frame(self, frame: Join | Key | Repair | Leave) -> None:
        """Handle a frame that controls the feed. Raises ProtocolError, struct.error or ValueError if it is invalid."""
        if isinstance(frame, Join):
            self._join(frame)
        elif self._receiver is None:
            raise ProtocolError("a frame for multicast came without a feed")
        elif isinstance(frame, Key):
            self._receiver.handle_key(frame)
        elif isinstance(frame, Repair):
            self._receiver.handle_repair(frame)
        else:
            self._leave()
        self._pass_on()

    def handle_poll(self, poll: Poll) -> None:
        """Send a report if a poll names the feed's subscription, so that the publisher learns what has arrived."""
        if self._receiver is not None and self._subscription in poll.subscriptions:
            self._read_socket()
            self._receiver.handle_poll()
            self._pass_on()

    def disconnect(self) -> None:
        """Deliver the last datagrams and close the socket, because the connection is gone."""
        for _ in range(_LAST_READS):
            self._read()
        self._leave()

    def _join(self, join: Join) -> None:
        if self._receiver is None:
            self._foreign.clear()
            self._receiver = FeedReceiver(join)
            self._subscription = join.id
        elif self._receiver.receiver_id != join.receiver_id:
            raise ProtocolError("a feed was offered before the previous one had ended")
        # Read the waiting datagrams of the former group first, because closing the socket would discard them.
        self._read_socket()
        if self._receiver.is_listening:
            self._close_socket()
            self._listen(self._receiver, join.group)

    def _leave(self) -> None:
        self._close_socket()
        self._receiver = None

    def _pass_on(self) -> None:
        """Deliver the frames that are complete, and report if that is due."""
        receiver = self._receiver
        if receiver is None:
            return
        if receiver.has_report and not self._is_report_scheduled:
            self._is_report_scheduled = True
            asyncio.get_running_loop().call_soon(self._report)
        if receiver.status is Status.FORGED and self._socket is not None:
            self._close_socket()
            self._host.on_forged_datagram(self._source)
        self._deliver([*map(self._read_data, receiver.take_frames())])

    def _read_data(self, message: Message) -> tuple[Data, bytes]:
        head, piece = (message, None) if isinstance(message, bytes) else message
        frame = read_reply(head)
        if not isinstance(frame, Data):
            raise ProtocolError("a feed has a frame that is no batch")
        (after,) = frame.after.values()
        frame.after = {self._subscription: after}
        return frame, frame.piece if piece is None else piece

    def _report(self) -> None:
        """Send a report. This is deferred so that pending data on the connection is read first.

        A publisher may have left while this process was stalled. Its kernel would answer a report with a reset, and
        discard its last frames. Reading the publisher's `Leave` frame first ends the feed, so that no report is sent.
        """
        self._is_report_scheduled = False
        if self._receiver is not None and (report := self._receiver.take_report()) is not None:
            self._pipe.write(encode(report))
            self._pipe.flush()

    # -- the socket

    def _listen(self, receiver: FeedReceiver, group: int) -> None:
        try:
            if (link := network.shared_link(self._pipe, interface_addresses())) is None:
                raise ResourceError(self._pipe.address, "it is not on a multicast-capable link")
            self._socket = network.open_receiver(link, group, self._on_readable)
        except (ResourceError, OSError) as error:
            _log.info("receiving topics from %s over TCP: %s", self._pipe.address, error)
            receiver.give_up(Status.CANNOT_JOIN)
        else:
            self._set_window(receiver, self._socket)

    def _set_window(self, receiver: FeedReceiver, sockets: StripedReceiver) -> None:
        if self._needs_room:
            sockets.widen(tuning.WIDE_WINDOW)
        # Leave 1/32 of the socket's buffer for heartbeats and probes. Linux's default buffer still holds four full
        # records.
        receiver.window = min(sockets.capacity * 31 // 32, MAX_WINDOW)

    def _on_readable(self, _sock: socket.socket) -> None:
        if self._is_blocked():
            self._pause(tuning.BLOCKED_DELAY)
            return
        is_trickling = self._read()
        receiver = self._receiver
        if not is_trickling or receiver is None:
            return
        # Each further datagram of the record would wake this process. Pause briefly so that they accumulate, provided
        # that the window has room for them.
        if receiver.is_in_record and receiver.window >= tuning.MIN_COALESCING_WINDOW:
            self._pause(tuning.COALESCE_DELAY)

    def _read(self) -> bool:
        """Deliver what `_read_socket` brings, and return its result. An invalid frame closes the connection."""
        try:
            is_trickling = self._read_socket()
            self._pass_on()
        except Exception as error:
            self._close_socket()
            if isinstance(self._pipe.link, StreamLink):
                self._pipe.link.pause_reading()
                self._pipe.link.fail_soon(error)
            return False
        return is_trickling

    def _read_socket(self) -> bool:
        """Pass waiting datagrams to the receiver. Return whether they arrive one by one, without receive offload."""
        if self._socket is None or (receiver := self._receiver) is None:
            return False
        arrivals, is_drained = self._socket.read()
        segment = 0
        for data, segment, sender in arrivals:
            address = sender[0]
            # A link-local address may have a zone, which `_source` lacks.
            if address == self._source or address.partition("%")[0] == self._source:
                receiver.receive_datagrams(data, segment)
                if self._foreign:
                    self._report_forgeries(_number_in(data, receiver.feed))
            elif number := _number_in(data, receiver.feed):
                # Cap the number at the end of the window, which a publisher cannot pass. A forger could otherwise claim
                # a number so high that `_report_forgeries` never reaches it.
                self._foreign.append((address, min(number, receiver.heard + MAX_WINDOW)))
            self.received += len(data)
        if not self._needs_room and receiver.exceeds_window:
            self._needs_room = True
            self._set_window(receiver, self._socket)
        return is_drained and not segment

    def _report_forgeries(self, genuine: int) -> None:
        """Report as forged the foreign datagrams before the number `genuine`, which the publisher has sent."""
        while self._foreign:
            source, number = self._foreign[0]
            if number >= genuine:
                break
            self._foreign.popleft()
            self._host.on_forged_datagram(source)

    def _pause(self, seconds: float) -> None:
        if self._socket is not None:
            self._socket.pause()
            self._timer = asyncio.get_running_loop().call_later(seconds, self._socket.resume)

    def _close_socket(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._socket is not None:
            self._socket.close()
            self._socket = None
