import socket
from contextlib import closing

import pytest

from covey.errors import CoveyError
from covey.transports.transport import StreamOptions
from covey.transports.udp.address import parse_udp
from covey.transports.udp.sockets import open_receiver, socket_address
from tests.marks import not_under_wine


@pytest.mark.parametrize("endpoint", ["udp://127.0.0.1:*", "udp://lo;239.192.1.7:5599"])
async def test_a_socket_that_sends_as_well_has_the_options_of_multicast(endpoint: str) -> None:
    options = StreamOptions(multicast_hops=7, multicast_loop=False)
    address = parse_udp(endpoint, for_bind=True)
    with closing(open_receiver(endpoint, address, options, print, sends=True)) as receiver:
        (sock,) = receiver.sockets
        assert sock.getsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL) == 7
        assert sock.getsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP) == 0
        interface = socket.inet_ntoa(sock.getsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, 4))
        assert interface == ("127.0.0.1" if ";" in endpoint else "0.0.0.0")


@pytest.mark.parametrize(
    ("endpoint", "reason"),
    [
        ("udp://kitchen:5555", "'kitchen' is neither an address nor an interface"),
        ("udp://10.0.0.300:5555", "'10.0.0.300' is neither an address nor an interface"),
        pytest.param(
            "udp://192.0.2.1:5555",
            "no interface of this machine has that address",
            marks=not_under_wine("Wine binds a UDP socket to any address"),
        ),
    ],
)
def test_an_unbindable_host_is_refused_without_a_dns_lookup(endpoint: str, reason: str) -> None:
    with pytest.raises(CoveyError, match=reason):
        open_receiver(endpoint, parse_udp(endpoint, for_bind=True), StreamOptions(), print)


@pytest.mark.lan
def test_a_link_local_address_keeps_its_scope() -> None:
    index = socket.if_nametoindex("lo")
    assert socket_address("fe80::1%lo", 5) == ("fe80::1", 5, 0, index)
    assert socket_address("fe80::1%7", 5) == ("fe80::1", 5, 0, 7)
    assert socket_address("fe80::1", 5) == ("fe80::1", 5)
    with pytest.raises(OSError, match=r"interface|No such device"):
        socket_address("fe80::1%nothing0", 5)


async def test_a_unicast_receiver_has_the_buffer_of_a_group():
    sizes = set()
    for endpoint in ("udp://127.0.0.1:*", "udp://127.0.0.1;239.192.1.1:5593"):
        receiver = open_receiver(
            endpoint, parse_udp(endpoint, for_bind=True), StreamOptions(), lambda _: None
        )
        sizes.add(receiver.sockets[0].getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF))
        receiver.close()
    assert len(sizes) == 1
