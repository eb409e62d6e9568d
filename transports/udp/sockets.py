"""Opens and configures the OS sockets for `udp://`."""

from __future__ import annotations

import socket

from msgspec.structs import replace

from covey.errors import EndpointError, ResourceError
from covey.system.datagrams import allow_large_datagrams
from covey.system.interface import Interface
from covey.system.interfaces import interface_addresses, zone_number
from covey.system.sockets import bind_port, open_socket
from covey.transports.lookup import numeric_family
from covey.transports.multicast.endpoint import resolve_interface
from covey.transports.multicast.sockets import open_group_socket, open_sending_socket, set_multicast
from covey.transports.tcp import refusal
from covey.transports.transport import StreamOptions

from .address import UdpAddress


def open_sending(endpoint: str, address: UdpAddress, options: StreamOptions) -> socket.socket:
    """Return a non-blocking socket connected to a host or a group.

    Raises EndpointError: no interface matches. Raises ResourceError if a system call fails.
    """
    if address.is_multicast:
        interface = resolve_interface(endpoint, address.interface, address.host, address.port)
        return open_sending_socket(endpoint, interface, address.host, address.port, options, raw=False)
    sock = _open(endpoint, address.host)
    try:
        sock.connect(socket_address(address.host, address.port))
        if options.sndbuf >= 0:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, options.sndbuf)
    except OSError as error:
        sock.close()
        raise ResourceError.of(endpoint, error) from error
    return sock


def open_receiving(
    endpoint: str, address: UdpAddress, options: StreamOptions, *, sends: bool = False
) -> tuple[socket.socket, UdpAddress]:
    """Return a bound, non-blocking socket and the address with its port; raises as `open_sending`.

    With `sends`, the socket is also set up for sending, including to groups.
    """
    if address.is_multicast:
        interface = resolve_interface(endpoint, address.interface, address.host, address.port)
        sock = open_group_socket(endpoint, interface, address.host, address.port, options, raw=False)
        if sends:
            _let_send(sock, interface, options)
        return sock, address
    host = _bindable(endpoint, address.host, ipv6=options.ipv6)
    sock = _open(endpoint, host)
    try:
        bind_port(sock, socket_address(host, address.port))
        if options.rcvbuf >= 0:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, options.rcvbuf)
        if sends:
            _let_send(sock, None, options)
    except OSError as error:
        sock.close()
        raise refusal(endpoint, error) from error
    return sock, replace(address, host=host.partition("%")[0], port=sock.getsockname()[1])


def socket_address(host: str, port: int) -> tuple[str, int] | tuple[str, int, int, int]:
    """Return Python's socket address, with the scope of a link-local address as a number.

    Raises:
        OSError: no interface has the scope's name.
    """
    bare, _, zone = host.partition("%")
    return (bare, port, 0, zone_number(zone)) if zone else (host, port)


def _let_send(sock: socket.socket, interface: Interface | None, options: StreamOptions) -> None:
    set_multicast(sock, interface, options)
    if options.sndbuf >= 0:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, options.sndbuf)
    else:
        allow_large_datagrams(sock)


def _open(endpoint: str, host: str) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return open_socket(family, socket.SOCK_DGRAM)
    except OSError as error:
        raise ResourceError.of(endpoint, error) from error


def _bindable(endpoint: str, host: str, *, ipv6: bool) -> str:
    """Return the numeric address to bind for an address, `*` or the name of an interface."""
    if host == "*":
        return "::" if ipv6 else "0.0.0.0"
    if numeric_family(host):
        return host
    if interface_addresses(host):
        return resolve_interface(endpoint, host, "ff02::1" if ipv6 else "224.0.0.1", 1).scoped
    raise EndpointError(endpoint, f"{host!r} is neither an address nor an interface of this machine")
