"""Stream sockets: the system calls on top of `tcp.Connection`."""

import errno
import os
import socket
import struct
from collections import deque
from socket import IPPROTO_TCP, SO_SNDBUF, SOL_SOCKET

from .network import TCP
from .sockets import ANY, UNIX, Socket, failure
from .tcp import Connection

_TIOCOUTQ = 0x5411
_NOTSENT_LOWAT = IPPROTO_TCP, 25
_NO_LINGER = struct.pack("ii", 1, 0)
_TCP_INFO = struct.Struct("=2xBB20xI28xI8xI")
"""Retransmissions, probes, unacknowledged segments, milliseconds since the last acknowledgement, and the round trip."""


class StreamSocket(Socket):
    protocol = TCP

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.connection = None
        self.backlog = None
        self._backlog_size = 0
        self._peer_pid = 0

    def release(self):
        super().release()
        if self.connection is not None:
            self.connection.close(abort=self.options.get((SOL_SOCKET, socket.SO_LINGER)) == _NO_LINGER)
        backlog = self.backlog
        self.backlog = None
        for sock in backlog or ():
            sock.abort()

    def abort(self):
        self.options[SOL_SOCKET, socket.SO_LINGER] = _NO_LINGER
        self.close()

    def buffer_size(self, name):
        return self.options.get((SOL_SOCKET, name), self.host.tcp_buffer_size)

    def setsockopt(self, level, name, value):
        if level == IPPROTO_TCP and self.family == socket.AF_UNIX:
            raise failure(errno.EOPNOTSUPP)
        super().setsockopt(level, name, value)
        if self.connection is not None:
            # The timer is set later, because the other keep-alive options usually follow.
            self.loop.schedule(self.loop.now, self.connection.set_timer)
            self.wake()

    def getsockopt(self, level, name, size=0):
        if (level, name) == (SOL_SOCKET, socket.SO_ACCEPTCONN):
            return int(self.backlog is not None)
        if (level, name) == (SOL_SOCKET, socket.SO_PEERCRED):
            return struct.pack("@3i", self._peer_pid, os.getuid(), os.getgid())
        if level == IPPROTO_TCP and self.family == socket.AF_UNIX:
            raise failure(errno.EOPNOTSUPP)
        if (level, name) == (IPPROTO_TCP, socket.TCP_INFO) and (connection := self.connection) is not None:
            self._check_open()
            retransmissions = connection.retries if connection.in_flight else 0
            silence = int(1000 * (self.loop.now - connection.heard_at))
            counts = min(retransmissions, 255), min(connection.probes, 255), len(connection.in_flight)
            return _TCP_INFO.pack(*counts, silence, int(1e6 * connection.round_trip))[:size]
        return super().getsockopt(level, name, size)

    def ioctl(self, request):
        if request != _TIOCOUTQ or self.connection is None:
            raise failure(errno.ENOTTY)
        return struct.pack("@i", self.connection.queued_size)

    def _may_share_port(self, other):
        return other.backlog is None and super()._may_share_port(other)

    # Connecting

    def listen(self, backlog=128):
        if self.local is None:
            self.bind_end(ANY, 0)
        for other in self.host.bound[TCP][self.local[1]]:
            overlaps = self.local[0] == other.local[0] or ANY in (self.local[0], other.local[0])
            if other is not self and other.backlog is not None and overlaps:
                raise failure(errno.EADDRINUSE)
        self.backlog = self.backlog or deque()
        self._backlog_size = backlog

    def answer(self, packet):
        """Answer a SYN, unless the backlog is full."""
        if len(self.backlog) > self._backlog_size:
            return
        sock = StreamSocket(self.process, self.family, self.type, self.proto)
        del self.process.sockets[sock]  # It is the kernel's until it is accepted.
        sock.options = dict(self.options)
        sock.local = packet.destination
        sock.remote = packet.source
        sock._peer_pid = packet.process.pid
        sock.connection = Connection(sock, sock.local, sock.remote)
        sock.connection.open(self._queue, packet.header)

    def _queue(self, sock):
        if self.backlog is None:
            sock.abort()
        else:
            self.backlog.append(sock)
            self.wake()

    def accept(self):
        self._check_open()
        if not self.backlog:
            raise failure(errno.EAGAIN)
        sock = self.backlog.popleft()
        self.process.sockets[sock] = None
        return sock, self._present(sock.remote)

    def connect(self, address):
        self._check_open()
        host, port = self._parse(address)
        self.remote = "127.0.0.1" if host == ANY else host, port
        if host == UNIX:
            if port not in self.host.bound[TCP]:
                raise failure(errno.ECONNREFUSED)
            self._peer_pid = self.host.bound[TCP][port][0].process.pid
        if (source := self.host.source_for(self.remote[0])) is None:
            raise failure(errno.ENETUNREACH)
        while self.local is None:
            self.bind_end(source, 0)
            if (self.local, self.remote) in self.host.connections:
                self._unbind()
                self.local = None
        if self.local[0] == ANY:
            self.local = source, self.local[1]
        self.connection = Connection(self, self.local, self.remote)
        self.connection.open()
        raise failure(errno.EINPROGRESS)

    def connect_ex(self, address):
        try:
            self.connect(address)
        except OSError as error:
            return error.errno

    def getpeername(self):
        self._check_connected()
        return self._present(self.remote)

    def shutdown(self, how):
        self._check_connected()
        if how != socket.SHUT_RD:
            self.connection.shut_down()

    def _check_connected(self):
        self._check_open()
        if self.connection is None or not self.connection.is_established or self.connection.is_over:
            raise failure(errno.ENOTCONN)

    # Data

    def is_readable(self):
        if (connection := self.connection) is None:
            return bool(self.backlog)
        return bool(connection.received or connection.has_received_fin or connection.is_over)

    def is_writable(self):
        if (connection := self.connection) is None:
            return False
        if connection.is_over:
            return True
        has_room = 3 * connection.queued_size <= 2 * self.buffer_size(SO_SNDBUF)
        return connection.is_established and has_room and not self._has_enough_unsent()

    def _has_enough_unsent(self):
        return 0 < self.options.get(_NOTSENT_LOWAT, 0) <= len(self.connection.unsent)

    def send(self, data, flags=0):
        self._check_open()
        connection = self.connection
        if self.error:
            self._raise_pending_error()
        if connection is None or connection.is_over or connection.is_shut_down:
            raise failure(errno.EPIPE)
        room = self.buffer_size(SO_SNDBUF) - connection.queued_size
        if room <= 0 or not connection.is_established or self._has_enough_unsent():
            raise failure(errno.EAGAIN)
        if limit := self.options.get(_NOTSENT_LOWAT):
            room = min(room, limit + 65536)
        part = memoryview(data).cast("B")[:room]
        connection.write(part)
        return len(part)

    def sendmsg(self, buffers, ancillary=(), flags=0):
        return self.send(b"".join(buffers))

    def recv(self, size, flags=0):
        self._check_open()
        if (connection := self.connection) is None:
            raise failure(errno.ENOTCONN)
        if not connection.received:
            if self.error and not connection.has_received_fin:
                self._raise_pending_error()
            if connection.has_received_fin or connection.is_over:
                return b""
            raise BlockingIOError(errno.EAGAIN, "no data is waiting")
        data = bytes(connection.received[:size])
        if not flags or not flags & socket.MSG_PEEK:
            del connection.received[:size]
            connection.has_read()
        return data

    def recv_into(self, buffer, size=0, flags=0):
        data = self.recv(min(size or len(buffer), len(buffer)), flags)
        buffer[: len(data)] = data
        return len(data)
