"""TCP connections through a SOCKS5 proxy (RFC 1928; user and password: RFC 1929).

::

    greeting   05 methods(1) method...          reply  05 method
    password   01 ulen user plen password       reply  01 status
    request    05 01 00 type address port(2)    reply  05 reply 00 type address port(2)
"""

import asyncio
import ipaddress
import socket

_VERSION = 5
_CONNECT = 1
_NO_AUTHENTICATION = 0
_PASSWORD = 2
_IPV4 = 1
_NAME = 3
_IPV6 = 4
_MAX_FIELD_LENGTH = 255
_REPLY_TEXTS = {
    1: "general failure",
    2: "not allowed by its rules",
    3: "network unreachable",
    4: "host unreachable",
    5: "connection refused",
    6: "time to live expired",
    7: "command not supported",
    8: "address type not supported",
}


class ProxyRefused(OSError):
    """The proxy did not establish the connection; the message gives the reason."""


async def connect_through(
    sock: socket.socket, host: str, port: int, *, username: str = "", password: str = ""
) -> None:
    """Ask the proxy at the other end of a connected socket to connect to a host, given by name or address.

    Raises:
        ProxyRefused: the proxy refuses or cannot connect.
        OSError: the connection to the proxy failed.
    """
    method = _PASSWORD if username else _NO_AUTHENTICATION
    await _send(sock, bytes((_VERSION, 1, method)))
    version, chosen = await _receive(sock, 2)
    if version != _VERSION:
        raise ProxyRefused("the proxy does not speak SOCKS5")
    if chosen != method:
        raise ProxyRefused("the proxy requires another authentication method")
    if method == _PASSWORD:
        try:
            user = username.encode()
            secret = password.encode()
        except UnicodeEncodeError:
            raise ProxyRefused("the proxy user name and password must be valid Unicode text") from None
        if max(len(user), len(secret)) > _MAX_FIELD_LENGTH:
            raise ProxyRefused(
                f"the proxy user name and password must have at most {_MAX_FIELD_LENGTH} bytes each"
            )
        await _send(sock, bytes((1, len(user))) + user + bytes((len(secret),)) + secret)
        _, status = await _receive(sock, 2)
        if status != 0:
            raise ProxyRefused("the proxy rejected the user name or password")
    await _send(sock, bytes((_VERSION, _CONNECT, 0)) + _destination(host) + port.to_bytes(2))
    await _receive_reply(sock)


def _destination(host: str) -> bytes:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        try:
            name = host.encode("idna")
        except UnicodeError:
            raise ProxyRefused(f"{host!r} is not a host name") from None
        if len(name) > _MAX_FIELD_LENGTH:
            raise ProxyRefused(
                f"a host name must have at most {_MAX_FIELD_LENGTH} bytes, not {len(name)}"
            ) from None
        return bytes((_NAME, len(name))) + name
    return bytes((_IPV4 if address.version == 4 else _IPV6,)) + address.packed


async def _receive_reply(sock: socket.socket) -> None:
    version, reply, _, kind = await _receive(sock, 4)
    if version != _VERSION:
        raise ProxyRefused("the proxy does not speak SOCKS5")
    if reply != 0:
        raise ProxyRefused(f"the proxy could not connect: {_REPLY_TEXTS.get(reply, f'reply {reply}')}")
    if kind == _IPV4:
        size = 4
    elif kind == _IPV6:
        size = 16
    elif kind == _NAME:
        (size,) = await _receive(sock, 1)
    else:
        raise ProxyRefused(f"the proxy's reply has the unknown address type {kind}")
    await _receive(sock, size + 2)  # Skip the address and the port.


async def _send(sock: socket.socket, data: bytes) -> None:
    await asyncio.get_running_loop().sock_sendall(sock, data)


async def _receive(sock: socket.socket, count: int) -> bytes:
    """Read exactly `count` bytes. Anything after them belongs to the peer and must stay in the kernel buffer."""
    data = b""
    while len(data) < count:
        more = await asyncio.get_running_loop().sock_recv(sock, count - len(data))
        if not more:
            raise ProxyRefused("the proxy closed the connection")
        data += more
    return data
