import os
import socket
import tempfile
import threading

import pytest

from covey.system import unix_sockets
from covey.system.interface_record import Interface
from covey.transports.multicast import siblings
from covey.transports.multicast.siblings import SiblingSocket
from covey.transports.pgm.constants import NAK, ODATA
from covey.transports.pgm.packet import Data, Nak, PacketHeader, encode_packet
from tests.marks import not_on_windows

HERE = "127.0.0.1"
FIRST, SECOND = b"abcdef\x01\x02", b"ghijkl\x03\x04"


def nak_for(tsi: bytes) -> bytes:
    header = PacketHeader(5555, int.from_bytes(tsi[6:], "big"), NAK, tsi[:6])
    return encode_packet(header, Nak(1, bytes(4), bytes(4)))


@not_on_windows("NAKs are forwarded only where there are Unix datagram sockets")
def test_a_nak_for_another_session_is_forwarded() -> None:
    first, second = SiblingSocket(FIRST, 5555, HERE), SiblingSocket(SECOND, 5555, HERE)
    assert not first.forward(nak_for(FIRST), "10.0.0.1 7")
    assert first.forward(nak_for(SECOND), "10.0.0.1 7")
    assert second.receive() == (nak_for(SECOND), "10.0.0.1 7")
    assert second.receive() is None
    first.close()
    second.close()


@pytest.mark.parametrize(("address", "everywhere"), [("127.0.0.1", "0.0.0.0"), ("fe80::1%eth0", "::")])
@not_on_windows("NAKs are forwarded only where there are Unix datagram sockets")
def test_a_nak_for_a_foreign_session_is_forwarded_to_wildcard_listeners(
    address: str, everywhere: str
) -> None:
    family = socket.AF_INET6 if ":" in everywhere else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as libzmq:
        libzmq.bind((everywhere, 0))
        libzmq.settimeout(60)
        alone = SiblingSocket(FIRST, libzmq.getsockname()[1], address)
        assert alone.forward(nak_for(SECOND), "10.0.0.1 7")
        assert libzmq.recv(100) == nak_for(SECOND)
        alone.close()


def test_where_the_loopback_has_one_address_naks_go_to_another_interface(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rows = [Interface("lo0", 1, 0, 0, 4, "127.0.0.1"), Interface("en0", 4, 0, 0, 4, "10.0.0.5")]
    monkeypatch.setattr(siblings, "SPARE_LOOPBACK", "")
    monkeypatch.setattr(siblings, "interface_addresses", lambda: rows)
    assert [siblings._other_address(row.address) for row in rows] == ["10.0.0.5", "127.0.0.1"]
    del rows[1]
    assert siblings._other_address("127.0.0.1") == ""


def test_a_forwarded_nak_never_returns_to_the_forwarder() -> None:
    with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as own:
        own.bind(("::1", 0))
        own.setblocking(False)
        alone = SiblingSocket(FIRST, own.getsockname()[1], "::1")
        assert alone.forward(nak_for(SECOND), "::1 7")
        with pytest.raises(BlockingIOError):
            own.recv(100)
        alone.close()


def test_the_same_session_on_another_port_is_distinct() -> None:
    first, second = SiblingSocket(FIRST, 5555, HERE), SiblingSocket(SECOND, 5556, HERE)
    assert first.forward(nak_for(SECOND), "x")
    assert second.receive() is None
    first.close()
    second.close()


def test_downstream_packets_are_left_to_the_core() -> None:
    alone = SiblingSocket(FIRST, 5555, HERE)
    assert not alone.forward(b"short", "x")
    assert not alone.forward(encode_packet(PacketHeader(1, 2, ODATA, b"zzzzzz"), Data(1, 1)), "x")
    alone.close()


@not_on_windows("NAKs are forwarded only where there are Unix datagram sockets")
def test_an_empty_forwarded_datagram_is_harmless() -> None:
    first, second = SiblingSocket(FIRST, 5555, HERE), SiblingSocket(SECOND, 5555, HERE)
    first.sock.sendto(b"", second._name(SECOND))
    assert second.receive() == (b"", "")
    first.sock.sendto(b"\xffabc", second._name(SECOND))
    assert second.receive() == (b"", "abc")
    first.close()
    second.close()


@not_on_windows("NAKs are forwarded only where there are Unix datagram sockets")
def test_without_abstract_names_socket_files_are_used_and_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(unix_sockets, "HAS_ABSTRACT_NAMES", False)
    folder = tempfile.mkdtemp()  # pytest's paths are too long
    monkeypatch.setattr(tempfile, "tempdir", folder)
    first, second = SiblingSocket(FIRST, 5555, HERE), SiblingSocket(SECOND, 5555, HERE)
    assert first.forward(nak_for(SECOND), "10.0.0.1 7")
    assert second.receive() == (nak_for(SECOND), "10.0.0.1 7")
    second.close()
    assert first.forward(nak_for(SECOND), "10.0.0.1 7")
    first.close()
    for thread in threading.enumerate():
        if thread.name == "covey socket cleanup":
            thread.join()
    os.rmdir(folder)


def test_without_unix_sockets_nothing_is_forwarded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(siblings, "HAS_UNIX_SOCKETS", False)
    alone = SiblingSocket(FIRST, 5555, HERE)
    assert not alone.forward(nak_for(FIRST), "10.0.0.1 7")
    assert alone.forward(nak_for(SECOND), "10.0.0.1 7")
    assert alone.receive() is None
    alone.close()
