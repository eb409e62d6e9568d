"""Reads the multicast feeds that a publisher offers on one connection. This is the I/O side of `FeedReceiver`."""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
from collections import deque
from collections.abc import Callable, Iterator

from covey.errors import ProtocolError, ResourceError
from covey.messaging.pipe import Pipe
from covey.system.interfaces import interface_addresses
from covey.transports.link import Message
from covey.transports.multicast.stripes import StripedReceiver

from ..feed_frames import kind_of, new_decoder
from ..host import TopicHost
from ..multicast import network, tuning
from ..multicast.receiver import FeedReceiver
from ..multicast.wire import DATAGRAM, MAX_WINDOW, MOVE, Status
from ..wire import Kind

_log = logging.getLogger("covey.mesh.topics.multicast")
_MAX_FOREIGN = 512
"""How many datagrams from other addresses are remembered."""
_LAST_READS = 5
"""The read steps that empty a full window."""
_URGENT = frozenset((Kind.KEY, Kind.REPAIR, Kind.POLL, Kind.MUTE))
"""These frames overtake queued ones, as an offer does, and so always refer to the newest feed."""


def _number_in(datagram: bytes, feed: int) -> int:
    """Return the number of a datagram; 0 if it does not belong to the feed."""
    if len(datagram) < DATAGRAM.size:
        return 0
    found, number, _ = DATAGRAM.unpack_from(datagram)
    return number if found == feed else 0


class FeedReader:
    """Merges the feeds of one connection into its frames. It listens to one feed at a time.

    Args:
        pipe: the connection.
        host: is notified of forged datagrams.
        deliver: called when datagrams have arrived. It must call `merge`, and handle the result.
        is_blocked: returns whether the application has no room for more messages.

    Attributes:
        received: the number of bytes received by multicast.
    """

    def __init__(
        self, pipe: Pipe, host: TopicHost, deliver: Callable[[], None], is_blocked: Callable[[], bool]
    ) -> None:
        self._pipe = pipe
        self._host = host
        self._deliver = deliver
        self._is_blocked = is_blocked
        self._source = network.peer_host(pipe)
        self._foreign: deque[tuple[str, int]] = deque(maxlen=_MAX_FOREIGN)
        """The source and number of each datagram of the feed that came from another address. That may be the
        publisher's new one, so a datagram counts as forged only when a later one comes from the old address."""
        self._receiver: FeedReceiver | None = None
        self._previous: FeedReceiver | None = None
        """The previous feed, if the new offer arrived before its end. It gets all frames that are not urgent."""
        self._parts = new_decoder()
        self._socket: StripedReceiver | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.received = 0
        self._is_connected = True
        self._is_trickling = False
        """Whether datagrams arrive one by one: the last read emptied the socket, and had no receive offload."""
        self._is_report_scheduled = False
        self._needs_room = False
        """Whether this publisher has sent a message that exceeded the window."""
        self._reads_due = 0
        """How many times `merge` must read the socket. Reading happens there, because a feed may hold invalid
        frames."""

    @property
    def is_receiving(self) -> bool:
        """Whether a message has been partly received."""
        return self._receiver is not None and self._receiver.is_receiving

    def merge(self, frames: list[Message]) -> list[Message]:
        """Add frames from the connection, and return the frames of both streams that are ready for delivery.

        Raises:
            ProtocolError, struct.error, IndexError, ValueError: a frame is invalid.
        """
        ready: list[Message] = []
        while self._reads_due:
            self._reads_due -= 1
            self._is_trickling = self._read_socket()
        for frame in self._join_parts(frames):
            kind = kind_of(frame)
            if kind == Kind.OFFER and isinstance(frame, bytes):
                if self._receiver is not None:
                    ready += self._take(self._receiver)
                self._join(frame)
            elif self._receiver is None:
                ready.append(frame)
            elif kind == Kind.BYPASS:
                # It does not wait for the feed, but must not overtake the frames that are ready.
                ready += [*self._take(self._receiver), frame]
            elif kind == Kind.MOVE and isinstance(frame, bytes):
                _, group = MOVE.unpack_from(frame)
                self._move(self._receiver, group)
            elif self._previous is not None and kind not in _URGENT:
                self._previous.receive_frame(frame)
                ready += self._previous.take_frames()
                if self._previous.is_stopped:
                    self._previous = None
            else:
                if kind == Kind.POLL:
                    self._read_socket()  # The publisher treats the answer as final proof of what has arrived.
                self._receiver.receive_frame(frame)
                if self._receiver.is_stopped:
                    ready += self._take(self._receiver)
                    self._receiver = None
        if self._receiver is not None:
            ready += self._take(self._receiver)
        return ready

    def _join_parts(self, frames: list[Message]) -> Iterator[Message]:
        """Yield the frames, with PART frames replaced by those that they complete."""
        for frame in frames:
            if isinstance(frame, bytes) or kind_of(frame) != Kind.PART:
                yield frame
                continue
            completed: list[Message] = []
            self._parts.feed(frame[1], completed, sys.maxsize)
            yield from completed

    def _take(self, receiver: FeedReceiver) -> list[Message]:
        frames = receiver.take_frames()
        if receiver.has_report and not self._is_report_scheduled:
            self._is_report_scheduled = True
            asyncio.get_running_loop().call_soon(self._report)
        if not receiver.is_listening and self._socket is not None:
            self.close()
            if receiver.status is Status.FORGED:
                self._host.on_forged_datagram(self._source)
        return frames

    def _report(self) -> None:
        """Send a report. This is deferred so that pending data on the connection is read first.

        A publisher may have left while this process was stalled. Its kernel would answer a report with a reset, and
        discard the rest of the feed. The MUTE frame that waits on the connection prevents that.
        """
        self._is_report_scheduled = False
        if not self._is_connected or self._receiver is None:
            return
        if report := self._receiver.take_report():
            self._pipe.write(report)
            self._pipe.flush()

    def _join(self, offer: bytes) -> None:
        if self._previous is not None:
            raise ProtocolError("a feed was offered before two earlier ones had ended")
        if self._receiver is not None:
            self._previous = self._receiver
            self._previous.stop_listening()
            self.close()
        self._foreign.clear()
        self._receiver = FeedReceiver(offer)
        self._listen(self._receiver, self._receiver.feed)

    def _move(self, receiver: FeedReceiver, group: int) -> None:
        self._read_socket()  # Closing the socket would discard the datagrams of the old group.
        if receiver.is_listening:
            self.close()
            self._listen(receiver, group)

    def _listen(self, receiver: FeedReceiver, group: int) -> None:
        try:
            if (link := network.shared_link(self._pipe, interface_addresses())) is None:
                raise ResourceError(self._pipe.address, "it is not on a multicast-capable link")
            self._socket = network.open_receiver(link, group, self._on_readable)
        except (ResourceError, OSError) as error:
            _log.info("receiving topics from %s over TCP: %s", self._pipe.address, error)
            receiver.leave(Status.CANNOT_JOIN)
        else:
            self._set_window(receiver, self._socket)

    def _set_window(self, receiver: FeedReceiver, sockets: StripedReceiver) -> None:
        if self._needs_room:
            sockets.widen(tuning.WIDE_WINDOW)
        # The rest is for heartbeats and probes. Linux's default buffer then holds four full records.
        receiver.window = min(sockets.capacity * 31 // 32, MAX_WINDOW)

    def _on_readable(self, _sock: socket.socket) -> None:
        if self._is_blocked():
            self._pause(tuning.BLOCKED_DELAY)
            return
        self._reads_due = 1
        self._deliver()
        receiver = self._receiver
        if not self._is_trickling or receiver is None:
            return
        # Each datagram of the record would wake this process, so they accumulate if the window has room for that.
        if receiver.is_in_record and receiver.window >= tuning.MIN_COALESCING_WINDOW:
            self._pause(tuning.COALESCE_DELAY)

    def _read_socket(self) -> bool:
        """Pass waiting datagrams to the receiver. Return whether the socket was drained without receive offload."""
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
                # A publisher cannot get further ahead than the window, but a forger can claim any number.
                self._foreign.append((address, min(number, receiver.heard + MAX_WINDOW)))
            self.received += len(data)
        if not self._needs_room and receiver.exceeds_window:
            self._needs_room = True
            self._set_window(receiver, self._socket)
        return is_drained and not segment

    def _report_forgeries(self, genuine: int) -> None:
        """Report the foreign datagrams before a number that has come from the publisher's address."""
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

    def close(self) -> None:
        """Leave the multicast group."""
        if self._timer is not None:
            self._timer.cancel()
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def disconnect(self) -> None:
        """Deliver the last datagrams and close the socket, because the connection is gone."""
        self._is_connected = False
        self._reads_due = _LAST_READS
        self._deliver()
        self.close()
