"""Runs a command of covey as if the kernel had only the portable socket options, like WSL 1 and gVisor.

python without_options.py ERRNO ARGUMENTS...
"""

import os
import socket
import sys

PORTABLE = {
    socket.SOL_SOCKET: "SO_BROADCAST SO_ERROR SO_KEEPALIVE SO_PEERCRED SO_RCVBUF SO_REUSEADDR SO_SNDBUF",
    socket.IPPROTO_TCP: "TCP_NODELAY",
    socket.IPPROTO_IP: "IP_ADD_MEMBERSHIP IP_DROP_MEMBERSHIP IP_MULTICAST_IF IP_MULTICAST_LOOP IP_MULTICAST_TTL",
    socket.IPPROTO_IPV6: "IPV6_JOIN_GROUP IPV6_LEAVE_GROUP IPV6_MULTICAST_HOPS IPV6_MULTICAST_IF IPV6_MULTICAST_LOOP "
    "IPV6_V6ONLY",
}
KNOWN = {(level, getattr(socket, name)) for level in PORTABLE for name in PORTABLE[level].split()}


def refusing(method, number):
    def call(sock, level, option, *rest):
        if (level, option) not in KNOWN:
            raise OSError(number, os.strerror(number))
        return method(sock, level, option, *rest)

    return call


if __name__ == "__main__":
    error = int(sys.argv.pop(1))
    socket.socket.setsockopt = refusing(socket.socket.setsockopt, error)
    socket.socket.getsockopt = refusing(socket.socket.getsockopt, error)
    from covey.__main__ import main

    sys.exit(main())
