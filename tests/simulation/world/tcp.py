"""TCP with Linux's timers: handshakes, retransmission, flow control, keep-alive probes, user timeouts and resets.

Congestion control is a plain AIMD, and a segment may be larger than a packet, as with segmentation offload.
"""

import errno
import socket
from collections import deque
from math import inf
from socket import IPPROTO_TCP, SO_RCVBUF, SOL_SOCKET

from msgspec import Struct

from .network import TCP, Packet, subnet_of
from .sockets import ANY

SYN = "SYN"
SYN_ACK = "SYN-ACK"
DATA = "DATA"
FIN = "FIN"
ACK = "ACK"
PROBE = "PROBE"
RESET = "RESET"

_MSS = 1448
SEGMENT_SIZES = (_MSS, 11 * _MSS, 45 * _MSS, 45 * _MSS)
"""The sizes that large writes are cut into, so that readers see messages in parts."""
_INITIAL_WINDOW = 10 * _MSS
_SMALL_QUEUE = 128 << 10
"""Bytes that a connection may have waiting for its interface, as with Linux's TCP small queues."""
_SYN_TIMEOUT = 1.0
_MIN_TIMEOUT = 0.2
_MAX_TIMEOUT = 120.0
_SYN_RETRIES = 6
_ORPHAN_RETRIES = 8
_GIVE_UP_AFTER = 924.6
_ARP_TIMEOUT = 3.0
_FIN_WAIT = 60.0


class Segment(Struct, frozen=True, gc=False):
    kind: str
    sequence: int
    acknowledged: int
    window: int
    timestamp: float = 0.0
    """When it was sent."""
    echo: float | None = None
    """The timestamp of the segment that it answers (RFC 7323)."""


def receive(host, packet):
    """Hand a segment to its connection or listener, or refuse it."""
    address, port = packet.destination
    if not host.owns(address):
        return
    if (connection := host.connections.get((packet.destination, packet.source))) is not None:
        connection.receive(packet.header, packet.data)
        return
    if packet.header.kind is SYN:
        for sock in host.bound[TCP].get(port, ()):
            if sock.backlog is not None and sock.local[0] in (ANY, address):
                sock.answer(packet)
                return
    if packet.header.kind is not RESET:
        reset = Segment(RESET, 0, 0, 0)
        host.network.send(host, Packet(TCP, packet.destination, packet.source, b"", None, reset))


class Connection:
    """One end of a connection. It outlives its socket while it has data to deliver."""

    def __init__(self, sock, local, remote):
        self.sock = sock
        self.is_established = False
        self.is_over = False
        self.has_received_fin = False
        self.is_shut_down = False
        self.received = bytearray()
        self.unsent = bytearray()
        self.retries = 0
        self.probes = 0
        self.in_flight = deque()
        """The kind, sequence number and data of each unacknowledged segment."""
        self.heard_at = sock.loop.now
        self._host = sock.host
        self._loop = sock.loop
        self._ends = (local, remote)
        self._on_established = None
        self._syn_sent_at = None
        self._is_orphan = False
        self._has_sent_fin = False
        self._next = 0
        self._acknowledged = 0
        self._expected = 0
        self._early = {}
        self._leaving = deque()
        """The departure time and sequence number of each segment that waits for the interface."""
        self._is_throttled = False
        self._peer_limit = 0
        self._advertised = 0
        self._congestion_window = _INITIAL_WINDOW
        self._threshold = inf
        self._recovering_until = 0
        self._undo = None
        """The time of an unanswered retransmission timeout, and the congestion window and threshold before it."""
        self.round_trip = 0.0
        self._waiting_since = self._loop.now
        self._opened_at = self._loop.now
        self._probed_at = self._loop.now
        self._retransmit_at = inf
        self._timer_at = inf
        self._host.connections[self._ends] = self

    @property
    def queued_size(self):
        """The bytes that were written and are not acknowledged yet."""
        return len(self.unsent) + self._next - self._acknowledged

    def open(self, on_established=None, syn=None):
        """Send SYN; or answer one, with a callback for the end of the handshake."""
        self._on_established = on_established
        self._syn_sent_at = syn and syn.timestamp
        self._send(SYN_ACK if syn else SYN, echo=self._syn_sent_at)
        self._retransmit_at = self._loop.now + _SYN_TIMEOUT
        self.set_timer()

    def write(self, data):
        self.unsent += data
        self._send_more()

    def has_read(self):
        """Tell the peer if the window has opened again."""
        size = self.sock.buffer_size(SO_RCVBUF)
        if (
            not self.is_over
            and self._advertised - self._expected < size // 4
            and len(self.received) <= size // 2
        ):
            self._send(ACK)

    def shut_down(self):
        self.is_shut_down = True
        self._send_more()

    def close(self, abort):
        self._is_orphan = True
        if self.is_over:
            return
        if not self.is_established:
            self.discard()
        elif abort or self.received:
            self._send(RESET)
            self.discard()
        else:
            self.shut_down()
            self._end_if_finished()
            self.set_timer()

    def discard(self, error=0):
        if not self.is_over:
            self.is_over = True
            del self._host.connections[self._ends]
            self.unsent.clear()
            self.in_flight.clear()
            self._acknowledged = self._next
            self.sock.error = error
            self.sock.wake()

    # Sending

    def _send(self, kind, sequence=0, data=b"", echo=None):
        host = self._host
        sock = self.sock
        local, remote = self._ends
        if not host.owns(local[0]):
            return self._loop.now
        if (window := sock.buffer_size(SO_RCVBUF) - len(self.received)) < 0:
            window = 0
        self._advertised = self._expected + window
        header = Segment(kind, sequence, self._expected, window, self._loop.now, echo)
        return host.network.send(host, Packet(TCP, local, remote, data, sock.process, header))

    def _send_more(self):
        unsent = self.unsent
        if self.is_over or not self.is_established:
            return
        if self.retries and self.in_flight:  # After a timeout, Linux's window holds only the retransmission.
            return
        while unsent:
            limit = min(self._peer_limit, self._acknowledged + self._congestion_window)
            size = min(len(unsent), limit - self._next)
            if size <= 0 or self._throttle():
                break
            if size > _MSS:
                size = min(size, self._host.random.choice(self._host.segment_sizes))
            self._send_new(DATA, bytes(unsent[:size]))
            del unsent[:size]
        if self.is_shut_down and not unsent and not self._has_sent_fin:
            self._has_sent_fin = True
            self._send_new(FIN, b"")
        if self._retransmit_at == inf and (self.in_flight or unsent):
            self._waiting_since = self._loop.now
            self._restart_retransmission()

    def _send_new(self, kind, data):
        sequence = self._next
        self.in_flight.append((kind, sequence, data))
        self._next += len(data) or 1
        left_at = self._send(kind, sequence, data)
        if left_at > self._loop.now:
            self._leaving.append((left_at, sequence))

    def _throttle(self):
        leaving = self._leaving
        while leaving and leaving[0][0] <= self._loop.now:
            leaving.popleft()
        if not leaving or self._next - leaving[0][1] < _SMALL_QUEUE:
            return False
        if not self._is_throttled:
            self._is_throttled = True
            self._loop.schedule(leaving[0][0], self._unthrottle)
        return True

    def _unthrottle(self):
        self._is_throttled = False
        self._send_more()

    # Receiving

    def receive(self, header, data):
        kind = header.kind
        if kind is RESET:
            refused = errno.ECONNRESET if self.is_established else errno.ECONNREFUSED
            self.discard(errno.EPIPE if self.has_received_fin else refused)
            return
        if kind is SYN:
            self._syn_sent_at = header.timestamp
            self._send(ACK if self.is_established else SYN_ACK, echo=header.timestamp)
            return
        self.heard_at = self._loop.now
        self.probes = 0
        if not self.is_established and not self._establish(header):
            return
        if (limit := header.acknowledged + header.window) > self._peer_limit:
            self._peer_limit = limit
        # Linux resets a closed socket's connection for new data, but not for a duplicate.
        if kind is DATA and self._is_orphan and header.sequence + len(data) > self._expected:
            self._send(RESET)
            self.discard()
            return
        if kind is DATA or kind is FIN:
            self._store(header.sequence, data)
        if kind is not ACK:
            # The sequence number stands in for a selective acknowledgement.
            self._send(ACK, bool(self._early), echo=header.timestamp)
        if self._undo and header.acknowledged > self._acknowledged:
            self._undo_if_spurious(header.timestamp if header.echo is None else header.echo)
        self._handle_acknowledgement(header.acknowledged, has_gap=kind is ACK and header.sequence)
        self._end_if_finished()

    def _establish(self, header):
        if self._on_established is None and header.kind is not SYN_ACK:
            self._send(RESET)  # The peer still has an earlier connection between these ports.
            return False
        self.is_established = True
        # With timestamps, Linux also times a handshake that it has repeated, as on every path slower than a second.
        if header.echo is not None:
            self.round_trip = self._loop.now - header.echo
        elif not self.retries:
            self.round_trip = self._loop.now - self._opened_at
        self.retries = 0
        self._retransmit_at = inf
        self.set_timer()
        self.sock.wake()
        if self._on_established is not None:
            self._on_established(self.sock)
        return not self.is_over

    def _store(self, sequence, data):
        if sequence >= self._expected:
            self._early[sequence] = data
        while (data := self._early.pop(self._expected, None)) is not None:
            self.received += data
            self._expected += len(data) or 1
            self.has_received_fin = not data
            self.sock.wake()

    def _undo_if_spurious(self, echo):
        """End the recovery if a segment was only delayed, as Linux does (RFC 3522)."""
        timed_out_at, *before = self._undo
        self._undo = None
        if echo < timed_out_at:
            self._congestion_window, self._threshold = before
            self._recovering_until = 0

    def _handle_acknowledgement(self, acknowledged, has_gap):
        in_flight = self.in_flight
        if (progress := acknowledged - self._acknowledged) > 0:
            self._acknowledged = acknowledged
            self.retries = 0
            self._retransmit_at = inf
            while in_flight and in_flight[0][1] < acknowledged:
                kind, sequence, data = in_flight.popleft()
                # A fault can truncate a segment, so that only its start is acknowledged.
                if rest := data[acknowledged - sequence :]:
                    in_flight.appendleft((kind, acknowledged, rest))
            window = self._congestion_window
            self._congestion_window += progress if window < self._threshold else _MSS * progress // window
            if self.sock.writer is not None:
                self.sock.wake()
            if acknowledged < self._recovering_until:
                self._send(*in_flight[0])
        elif has_gap and in_flight and acknowledged >= self._recovering_until:
            self._retransmit()
        if not in_flight and self._peer_limit > self._next:
            self.retries = 0
            self._retransmit_at = inf
        if in_flight or self.unsent or self.is_shut_down:
            self._send_more()

    def _end_if_finished(self):
        if self.has_received_fin and self._has_sent_fin and not self.in_flight:
            self.discard()

    # Timers

    def _option(self, name, default):
        return self.sock.options.get((IPPROTO_TCP, name)) or default

    def _restart_retransmission(self):
        timeout = min((_MIN_TIMEOUT + self.round_trip) * 2 ** min(self.retries, 10), _MAX_TIMEOUT)
        # Linux does not retransmit a segment that is still waiting for the interface.
        for left_at, sequence in self._leaving:
            if sequence >= self._acknowledged:
                timeout += max(0.0, left_at - self._loop.now)
                break
        self._retransmit_at = min(self._loop.now + timeout, max(self._give_up_at(), self._loop.now + 1e-3))
        if self._retransmit_at < self._timer_at:
            self.set_timer()

    def _give_up_at(self):
        # Since Linux 5.11, the user timeout also ends a connection whose peer answers but keeps its window closed.
        limit = self._option(socket.TCP_USER_TIMEOUT, 0) / 1000
        if limit or self.in_flight:
            return self._waiting_since + (limit or _GIVE_UP_AFTER)
        return self.heard_at + _GIVE_UP_AFTER

    def _idle_deadline(self):
        if self._is_orphan:
            return self.heard_at + _FIN_WAIT
        if not self.sock.options.get((SOL_SOCKET, socket.SO_KEEPALIVE)):
            return inf
        idle = self._option(socket.TCP_KEEPIDLE, 7200)
        interval = self._option(socket.TCP_KEEPINTVL, 75)
        return self._probed_at + interval if self.probes else self.heard_at + idle

    def _deadline(self):
        return self._retransmit_at if self._retransmit_at < inf else self._idle_deadline()

    def set_timer(self):
        if not self.is_over and (deadline := self._deadline()) < self._timer_at:
            self._timer_at = deadline
            self._loop.schedule(deadline, self._expire, deadline)

    def _expire(self, deadline):
        if self.is_over or deadline != self._timer_at:
            return
        self._timer_at = inf
        if self._deadline() <= self._loop.now:
            if not self.is_established:
                self._repeat_handshake()
            elif self._retransmit_at < inf:
                self._handle_timeout()
            else:
                self._keep_alive()
        self.set_timer()

    def _repeat_handshake(self):
        address = self._ends[1][0]
        waited = self._loop.now - self._opened_at
        interface, neighbour = self._host.next_hop(address)
        is_on_link = interface is not None and interface.link.subnet == subnet_of(address)
        is_present = neighbour and neighbour.is_plugged and interface.is_plugged
        if is_on_link and not is_present and waited >= _ARP_TIMEOUT:
            self.discard(errno.EHOSTUNREACH)
        elif self.retries >= _SYN_RETRIES or waited >= self._option(socket.TCP_USER_TIMEOUT, inf) / 1000:
            self.discard(errno.ETIMEDOUT)
        else:
            self.retries += 1
            self._retransmit_at = self._loop.now + _SYN_TIMEOUT * 2**self.retries
            self._send(SYN_ACK if self._on_established else SYN, echo=self._syn_sent_at)

    def _handle_timeout(self):
        if self._loop.now >= self._give_up_at() or (self._is_orphan and self.retries >= _ORPHAN_RETRIES):
            self.discard(errno.ETIMEDOUT)
            return
        self.retries += 1
        if self.in_flight:
            self._undo = self._undo or (self._loop.now, self._congestion_window, self._threshold)
            self._retransmit()
        else:
            self._probe()
        self._restart_retransmission()

    def _retransmit(self):
        self._threshold = self._congestion_window = max(self._congestion_window // 2, _INITIAL_WINDOW)
        self._recovering_until = self._next
        self._send(*self.in_flight[0])

    def _keep_alive(self):
        if limit := self._option(socket.TCP_USER_TIMEOUT, 0):
            is_dead = self.probes and self._loop.now - self.heard_at >= limit / 1000
        else:
            is_dead = self.probes >= self._option(socket.TCP_KEEPCNT, 9)
        if is_dead or self._is_orphan:
            self._send(RESET)
            self.discard(errno.ETIMEDOUT)
        else:
            self._probe()

    def _probe(self):
        self.probes += 1
        self._probed_at = self._loop.now
        self._send(PROBE)
