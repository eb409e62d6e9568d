"""What all simulated sockets share: descriptors, options and binding. Their methods are those of `socket.socket`."""

import errno
import os
import socket
import struct
from functools import cache
from socket import AF_INET, AF_UNIX, SO_RCVBUF, SO_SNDBUF, SOL_SOCKET

from .network import is_for_many

ANY = "0.0.0.0"
UNIX = "unix"
"""Unix sockets use the code for TCP and UDP, with this as their address and their name as the port."""

_FIRST_DESCRIPTOR = 1 << 24
"""Far above real descriptors, so that a system call which gets one by mistake fails."""
_SO_RCVBUFFORCE = 33
_RTM_NEWADDR = 20
_HOST_NAMES = {"": ANY, "localhost": "127.0.0.1", "<broadcast>": "255.255.255.255"}
_family_of = cache(socket.AddressFamily)
_kind_of = cache(socket.SocketKind)


def failure(code):
    return OSError(code, os.strerror(code))


class Socket:
    protocol = None

    def __init__(self, process, family, kind, proto=0):
        self.process = process
        self.host = process.host
        self.loop = process.host.loop
        self.family = _family_of(family)
        self.type = _kind_of(kind)
        self.proto = proto
        self.reader = None
        self.writer = None
        self.local = None
        self.remote = None
        self.options = {}
        self.error = 0
        self.is_closed = False
        self._is_bound = False
        self.descriptor = _FIRST_DESCRIPTOR + next(self.loop.numbers)
        self.loop.sockets[self.descriptor] = self
        process.sockets[self] = None

    def __repr__(self):
        return f"<{type(self).__name__} of {self.process.name}, {self.local} to {self.remote}>"

    def __hash__(self):
        return self.descriptor

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def is_readable(self):
        raise NotImplementedError

    def is_writable(self):
        return True

    def wake(self):
        self.loop.changed[self.descriptor] = self

    def release(self):
        """Free what the kernel holds for this socket. The descriptor stays valid until it is closed."""
        self.process.sockets.pop(self, None)
        self._unbind()

    def _unbind(self):
        if self._is_bound:
            self._is_bound = False
            bound = self.host.bound[self.protocol]
            bound[self.local[1]].remove(self)
            if not bound[self.local[1]]:
                del bound[self.local[1]]

    def close(self):
        if not self.is_closed:
            self.is_closed = True
            self.reader = None
            self.writer = None
            del self.loop.sockets[self.descriptor]
            self.release()

    def fileno(self):
        return -1 if self.is_closed else self.descriptor

    def detach(self):
        return self.descriptor

    def setblocking(self, _):
        """Do nothing: simulated sockets never block."""

    settimeout = set_inheritable = setblocking

    def gettimeout(self):
        return 0.0

    def ioctl(self, request):
        raise failure(errno.ENOTTY)

    # Options

    def setsockopt(self, level, name, value):
        self._check_open()
        if level == SOL_SOCKET and name == _SO_RCVBUFFORCE:
            if not self.host.is_root:
                raise failure(errno.EPERM)
            name = SO_RCVBUF
            value = 2 * value
        elif level == SOL_SOCKET and name in (SO_RCVBUF, SO_SNDBUF):
            value = max(2 * min(value, self.host.max_buffer_size), 4096)
        self.options[level, name] = value

    def getsockopt(self, level, name, size=0):
        self._check_open()
        if level == SOL_SOCKET:
            if name == socket.SO_ERROR:
                error = self.error
                self.error = 0
                return error
            if name in (SO_RCVBUF, SO_SNDBUF):
                return self.buffer_size(name)
        return self.options.get((level, name), 0)

    def buffer_size(self, name):
        return self.options.get((SOL_SOCKET, name), 212_992)

    # Addresses

    def bind(self, address):
        self.bind_end(*self._parse(address))

    def bind_end(self, host, port):
        if self.local is not None:
            raise failure(errno.EINVAL)
        if host != ANY and not self.host.owns(host) and not is_for_many(host):
            raise failure(errno.EADDRNOTAVAIL)
        port = port or self.host.free_port(self.protocol)
        for other in self.host.bound[self.protocol].get(port, ()):
            if (host == other.local[0] or ANY in (host, other.local[0])) and not self._may_share_port(other):
                raise failure(errno.EADDRINUSE)
        self.local = (host, port)
        self._is_bound = True
        self.host.bound[self.protocol].setdefault(port, []).append(self)

    def getsockname(self):
        self._check_open()
        return self._present(self.local or (ANY, 0))

    def _may_share_port(self, other):
        shared = (SOL_SOCKET, socket.SO_REUSEADDR), (SOL_SOCKET, socket.SO_REUSEPORT)
        return any(self.options.get(option) and other.options.get(option) for option in shared)

    def _parse(self, address):
        if self.family == AF_UNIX:
            return UNIX, os.fsencode(address)
        return _HOST_NAMES.get(address[0], address[0]), address[1]

    def _present(self, end):
        if self.family == AF_INET:
            return end
        return end[1] if isinstance(end[1], bytes) else ""

    def _check_open(self):
        if self.is_closed:
            raise failure(errno.EBADF)

    def _raise_pending_error(self):
        error = self.error
        self.error = 0
        raise failure(error)


class NetlinkSocket(Socket):
    """Reports that interfaces have changed. It answers no requests."""

    _has_news = False

    def bind(self, _):
        self.host.interface_watchers.append(self)

    def release(self):
        super().release()
        if self in self.host.interface_watchers:
            self.host.interface_watchers.remove(self)

    def notify(self):
        self._has_news = True
        self.wake()

    def is_readable(self):
        return self._has_news

    def recv(self, _):
        if not self._has_news:
            raise failure(errno.EAGAIN)
        self._has_news = False
        return struct.pack("=IHHII8x", 24, _RTM_NEWADDR, 0, 0, 0)

    def sendto(self, *_):
        raise failure(errno.EOPNOTSUPP)
