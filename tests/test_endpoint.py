"""Endpoints of `tcp://`, and numbers in all endpoints."""

import socket

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.endpoint import TcpAddress, host_in, parse_number, parse_tcp
from covey.errors import EndpointError, UsageError
from covey.transports.multicast.endpoint import parse_multicast
from covey.transports.tipc.address import parse as parse_tipc
from covey.transports.udp.address import parse_udp
from covey.transports.udp.links import read_address

MANY_DIGITS = "1" * 4301
"""More digits than `int` accepts."""


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("10.0.0.8:5", "10.0.0.8:5"),
        ("127.1:5", "127.0.0.1:5"),
        ("2130706433:5", "127.0.0.1:5"),
        ("127.0.0.010:5", "127.0.0.8:5"),
        ("0x7F.0.0.1:5", "127.0.0.1:5"),
        ("[10.0.0.8]:5", "10.0.0.8:5"),
        ("10.0.0.8:05555", "10.0.0.8:5555"),
        ("::1:5", "[::1]:5"),
        ("[FE80::0:1%eth0]:5", "[fe80::1%eth0]:5"),
        ("[::FFFF:10.0.0.8]:5", "[::ffff:10.0.0.8]:5"),
        ("Robot-1.local:5", "Robot-1.local:5"),
        ("my_host.:5", "my_host.:5"),
        ("web.1:5", "web.1:5"),
        ("xn--bcher-kva.example:5", "xn--bcher-kva.example:5"),
        (f"{'a' * 63}:5", f"{'a' * 63}:5"),
    ],
)
def test_an_address_is_parsed_as_in_libzmq_and_written_canonically(text: str, address: str) -> None:
    parsed = parse_tcp(f"tcp://{text}", for_bind=False)
    assert str(parsed) == address
    assert parse_tcp(f"tcp://{parsed}", for_bind=False) == parsed


@pytest.mark.parametrize(
    "host",
    [
        "10.0.0.08",
        "10.0.0.256",
        "1.2.3.4.5",
        "256.1",
        "1.2.3.4.",
        "0x",
        "a..b",
        ".a",
        "-a",
        "a*b",
        "a" * 64,
        "a." * 127 + "a",
        "bücher.example",
        "١٢٧.0.0.1",
        "a b",
        "[::1",
        "[::g]",
        "[::1%]",
        "[::1%a%b]",
        "a%eth0",
        "\0",
    ],
)
def test_an_invalid_host_is_refused(host: str) -> None:
    for for_bind in (True, False):
        with pytest.raises(EndpointError, match="is not a host name or address"):
            parse_tcp(f"tcp://{host}:5", for_bind=for_bind)


@pytest.mark.parametrize("port", ["٣", "+5", " 5", "5 ", "5x", "0x10", "-1", "65536", "", "²", MANY_DIGITS])
def test_an_invalid_port_is_refused(port: str) -> None:
    with pytest.raises(EndpointError):
        parse_tcp(f"tcp://h:{port}", for_bind=True)


@pytest.mark.parametrize("endpoint", ["udp://h:5", "TCP://h:5", "tcp:h:5", "tcp://h:" + "0" * 2000 + "5"])
def test_an_invalid_tcp_endpoint_is_refused(endpoint: str) -> None:
    with pytest.raises(EndpointError):
        parse_tcp(endpoint, for_bind=False)


def test_long_numbers_are_refused_in_every_kind_of_endpoint() -> None:
    with pytest.raises(EndpointError):
        parse_udp(f"udp://1.2.3.4:{MANY_DIGITS}", for_bind=False)
    with pytest.raises(EndpointError):
        parse_multicast(f"epgm://239.1.1.1:{MANY_DIGITS}")
    for text in ("{%s,1}", "{100,%s}", "{100,1,%s}", "{100,1}@1.1.%s", "<1.1.1:%s>", "<%s.1.1:1>"):
        with pytest.raises(EndpointError):
            parse_tipc("tipc://" + text % MANY_DIGITS)
    with pytest.raises(UsageError):
        read_address(b"1.2.3.4:" + MANY_DIGITS.encode())


@given(st.text("0123456789.xXaf", min_size=1, max_size=16))
def test_ipv4_parsing_matches_inet_aton(host: str) -> None:
    try:
        address = parse_tcp(f"tcp://{host}:5", for_bind=False)
    except EndpointError:
        with pytest.raises(OSError, match="illegal IP address"):
            socket.inet_aton(host)
        return
    if address.is_numeric:
        assert socket.inet_aton(host) == socket.inet_pton(socket.AF_INET, address.host)
    else:
        with pytest.raises(OSError, match="illegal IP address"):
            socket.inet_aton(host)


@given(st.ip_addresses().map(str), st.integers(1, 65535))
def test_system_addresses_round_trip(host: str, port: int) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    host = socket.inet_ntop(family, socket.inet_pton(family, host))
    address = TcpAddress(host, port)
    assert address.is_numeric
    assert str(parse_tcp(f"tcp://{address}", for_bind=False)) == str(address)


@pytest.mark.parametrize("host", ["10.0.0.8", "robot-1.lan", "2001:db8::1", "fe80::1%eth0"])
def test_the_host_in_an_endpoint_has_no_brackets_and_keeps_its_zone(host: str) -> None:
    assert host_in(f"tcp://{TcpAddress(host, 5670)}") == host


def test_a_number_is_ascii_digits_up_to_a_limit() -> None:
    assert [parse_number(text, 255) for text in ("0", "007", "255", "256", "", "-1", "٣", "1_0")] == [
        0, 7, 255, None, None, None, None, None,
    ]  # fmt: skip
    assert parse_number("0" * 10_000 + "7", 255) == 7
