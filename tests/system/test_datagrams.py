"""Portable datagram and multicast operations."""

import socket
import struct
import time
from collections.abc import Iterator

import pytest

from covey.system import datagrams
from covey.system.datagrams import (
    enable_error_queue,
    enable_runs,
    join_group,
    last_datagram_age,
    receive,
    receive_refusal,
    send_run,
    set_multicast_interface,
    set_receive_buffer,
)
from tests.conftest import missing
from tests.marks import linux_only


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield a connected socket and the socket that receives its datagrams."""
    with (
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as source,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sink,
    ):
        sink.bind(("127.0.0.1", 0))
        source.connect(sink.getsockname())
        source.setblocking(False)
        sink.setblocking(False)
        yield source, sink


def test_one_call_carries_many_datagrams_both_ways(pair: tuple[socket.socket, socket.socket]) -> None:
    source, sink = pair
    if not enable_runs(sink):
        missing("no UDP_GRO in this kernel")
    send_run(source, b"aabbc", 2)
    assert receive(sink) == (b"aabbc", 2, source.getsockname())
    source.send(b"x")
    assert receive(sink)[:2] == (b"x", 0)


@linux_only("only Linux stamps datagrams")
def test_the_kernel_reports_how_long_a_datagram_has_been_queued(
    pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    source, sink = pair
    last_datagram_age(sink)
    source.send(b"x")
    receive(sink)
    now = time.time()
    monkeypatch.setattr(time, "time", lambda: now)
    arrived = now - last_datagram_age(sink)
    for passed, age in ((0.1, 0.1), (9.0, 0.25), (-9.0, 0.0)):
        monkeypatch.setattr(time, "time", lambda passed=passed: arrived + passed)
        assert last_datagram_age(sink) == pytest.approx(age, abs=1e-3)


@linux_only("only Linux has an error queue")
def test_icmp_errors_name_the_rejecting_address(pair: tuple[socket.socket, socket.socket]) -> None:
    source, sink = pair
    where = sink.getsockname()
    enable_error_queue(source)
    assert receive_refusal(source) is None
    sink.close()
    source.send(b"x")
    assert receive_refusal(source) == where
    assert receive_refusal(source) is None


class _SpySocket(socket.socket):
    """Records the options that are set, and refuses buffers above a limit, as macOS does."""

    most = 1 << 20

    def __init__(self, *arguments: int) -> None:
        super().__init__(*arguments)
        self.options: dict[int, object] = {}

    def setsockopt(self, level: int, option: int, value: object) -> None:  # type: ignore[override]
        if option == socket.SO_RCVBUF and isinstance(value, int) and value > self.most:
            raise OSError(55, "No buffer space available")
        self.options[option] = value


@pytest.mark.parametrize(("is_linux", "index"), [(True, struct.pack("@i", 7)), (False, b"")])
def test_an_ipv4_interface_is_given_by_address_and_on_linux_by_index_too(
    monkeypatch: pytest.MonkeyPatch, is_linux: bool, index: bytes
) -> None:
    monkeypatch.setattr(datagrams, "_IS_LINUX", is_linux)
    with _SpySocket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        join_group(sock, "239.1.2.3", "10.0.0.9", 7)
        assert sock.options[socket.IP_ADD_MEMBERSHIP] == bytes((239, 1, 2, 3, 10, 0, 0, 9)) + index
        set_multicast_interface(sock, "10.0.0.9", 7)
        any_group = bytes(4) if is_linux else b""
        assert sock.options[socket.IP_MULTICAST_IF] == any_group + bytes((10, 0, 0, 9)) + index


def test_an_ipv6_interface_is_given_by_index() -> None:
    with _SpySocket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
        join_group(sock, "ff02::1", "fe80::1%eth0", 7)
        wanted = socket.inet_pton(socket.AF_INET6, "ff02::1") + struct.pack("@i", 7)
        assert sock.options[socket.IPV6_JOIN_GROUP] == wanted
        set_multicast_interface(sock, "fe80::1%eth0", 7)
        assert sock.options[socket.IPV6_MULTICAST_IF] == 7


def test_a_receive_buffer_is_as_large_as_the_system_allows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(datagrams, "_IS_LINUX", False)
    with _SpySocket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        set_receive_buffer(sock, 4 << 20)
        assert sock.options[socket.SO_RCVBUF] == 1 << 20


def test_other_systems_receive_one_datagram_per_call(
    pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(datagrams, "_IS_LINUX", False)
    source, sink = pair
    assert not enable_runs(sink)
    source.send(b"one")
    source.send(b"two")
    assert receive(sink) == (b"one", 0, source.getsockname())
    assert receive(sink)[0] == b"two"
    assert last_datagram_age(sink) == 0.0
