"""Fuzz targets for user input: endpoints, patterns, options, and requests to the agent's page."""

import ast
import re

import click
from prometheus_client.exposition import choose_encoder

from covey.endpoint import parse_tcp
from covey.errors import OptionError
from covey.options import Option, OptionHolder
from covey.security.trust.patterns import Patterns
from covey.tools.durations import Duration
from covey.tools.web.page_connections import is_loopback
from covey.transports import socks5
from covey.transports.multicast.endpoint import parse_multicast
from covey.transports.tipc import address as tipc
from covey.transports.udp.address import parse_udp
from covey.transports.udp.links import read_address

from .target import decoder, grows, target

for _is_bound, _name in ((True, "bound"), (False, "connected")):
    decoder(
        f"endpoint_tcp_{_name}",
        lambda text, is_bound=_is_bound: parse_tcp(text, for_bind=is_bound),  # type: ignore[misc]
        b"tcp://1.2.3.4:5",
        b"tcp://*:*" if _is_bound else b"tcp://eth0:0;[::1]:5",
        b"tcp://[fe80::1%eth0]:5",
        b"tcp://robot-1.local:5",
        text=True,
        write=lambda address: f"tcp://{address.source};{address}" if address.source else f"tcp://{address}",
        documentation=parse_tcp,
    )
    decoder(
        f"endpoint_udp_{_name}",
        lambda text, is_bound=_is_bound: parse_udp(text, for_bind=is_bound),  # type: ignore[misc]
        b"udp://eth0;239.1.1.1:5",
        b"udp://[::1]:5",
        b"udp://*:5",
        text=True,
        write=str,
        documentation=parse_udp,
    )
decoder(
    "endpoint_multicast",
    parse_multicast,
    b"epgm://eth0;239.1.1.1,239.1.1.2;239.1.1.3:5",
    b"epgm://[ff02::1]:5",
    text=True,
    write=lambda address: f"epgm://{address}",
)
for _parse in (tipc.parse, tipc.parse_for_bind, tipc.parse_for_connect):
    decoder(
        f"endpoint_tipc_{_parse.__name__}",
        _parse,
        b"tipc://{100,1,5}@node",
        b"tipc://<1.1.1:5>",
        b"tipc://{100,1}@1.1.1",
        b"tipc://<*>",
        text=True,
        write=str,
    )
decoder("datagram_address", read_address, b"1.2.3.4:5", b"[::1]:5\0")


# -- a SOCKS5 proxy


class _Proxy(bytearray):
    """A connection whose input has all arrived."""


async def _send(sock: _Proxy, data: bytes) -> None:
    pass


async def _receive(sock: _Proxy, count: int) -> bytes:
    if len(sock) < count:
        raise socks5.ProxyRefused("closed")
    data = bytes(sock[:count])
    del sock[:count]
    return data


@target(b"host\n\5\0\5\0\0\1\1\2\3\4\0\5", b"host\n\5\2\1\0\5\0\0\3\1a\0\5")
def socks5_proxy(data: bytes) -> None:
    """A host name, and the proxy's reply."""
    host, _, answer = data.partition(b"\n")
    sending, receiving = socks5._send, socks5._receive
    socks5._send, socks5._receive = _send, _receive  # type: ignore[assignment]
    try:
        for user in ("", "user"):
            name = host.decode("utf-8", "surrogateescape")
            connecting = socks5.connect_through(_Proxy(answer), name, 5, username=user, password=name)  # type: ignore[arg-type]
            try:
                connecting.send(None)
            except StopIteration, socks5.ProxyRefused:
                pass
    finally:
        socks5._send, socks5._receive = sending, receiving


# -- patterns, options, durations, HTTP


@target(b"a/*\na/b", b"a/**\na/b/c", b"*a*b**\nxaxb")
def patterns(data: bytes) -> None:
    """A pattern and a text: the match must agree with a regular expression."""
    pattern, _, text = data.partition(b"\n")
    given = pattern.decode("latin-1")
    if given.count("*") > 6 or not given.isascii():
        return
    parts = re.findall(r"\*+|[^*]+", given)
    meant = "".join(
        (".*" if len(part) > 1 else "[^/]*") if part[0] == "*" else re.escape(part) for part in parts
    )
    found = Patterns((given,))
    matches = re.fullmatch(meant.encode(), text, re.DOTALL) is not None
    assert found.allows(text) == matches
    if matches:
        assert all(found.overlaps(text[:size]) for size in range(len(text)))


class _Options(OptionHolder):
    number = Option(5, "x", low=-1, high=100)
    flag = Option(False, "x")
    octets = Option(b"", "x", high=5)
    text = Option("", "x")
    table: Option[dict[str, bytes]] = Option({}, "x", high=3)


@target(b"number\n5", b"flag\nTrue", b"octets\nb'1'", b"table\n{'a': b'b'}", b"text\n'a'")
def options(data: bytes) -> None:
    """A name and a value."""
    name, _, value = data.decode("latin-1").partition("\n")
    try:
        given = ast.literal_eval(value)
    except Exception:  # no value
        given = value
    try:
        _Options(**{name: given})
    except OptionError:
        pass


@target(b"90d", b"12h", b"0s")
def duration(data: bytes) -> None:
    try:
        seconds = Duration().convert(data.decode("utf-8", "surrogateescape"), None, None)
    except click.BadParameter:
        return
    assert seconds > 0


@target(
    b"localhost\ntext/plain;version=0.0.4",
    b"[::1]\napplication/openmetrics-text; version=1.0.0;q=0.5, */*;q=0.1",
)
def agent_request(data: bytes) -> None:
    """A browser's Host and Accept headers."""
    host, _, accept = data.decode("latin-1").partition("\n")
    is_loopback(host)
    choose_encoder(accept)


def _parse_tcp(text: str) -> object:
    return parse_tcp.__wrapped__(text, for_bind=False)


grows("tcp endpoint, colons", _parse_tcp, lambda size: "tcp://" + "a:" * (size // 2) + "5")
grows("tcp endpoint, dots", _parse_tcp, lambda size: "tcp://" + "1." * (size // 2) + ":5")
grows(
    "udp endpoint",
    lambda text: parse_udp(text, for_bind=False),
    lambda size: "udp://" + "a:" * (size // 2) + "5",
)
grows("multicast endpoint", parse_multicast, lambda size: "epgm://" + "239.1.1.1," * (size // 10) + ":5")
grows("tipc endpoint, blanks", tipc.parse, lambda size: "tipc://{" + " " * size + "5,")
grows("tipc endpoint, @", tipc.parse, lambda size: "tipc://" + "@" * size)
grows("host name for a proxy", socks5._destination, lambda size: "ä" * size)
grows("patterns", lambda given: Patterns(given).allows(b"a" * 1024), lambda size: ("*a" * (size // 2) + "b",))
