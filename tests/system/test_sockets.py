"""Options and calls of sockets that are different, or missing, on some systems."""

import errno
import runpy
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from covey.system import sockets
from covey.system.sockets import (
    is_unacknowledged,
    keep_alive,
    kernel_round_trip,
    knows_tipc,
    open_socket,
    set_option,
    unacknowledged,
)
from tests.marks import linux_only


@pytest.fixture
def tcp_pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield both ends of a TCP connection."""
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as one,
        server.accept()[0] as other,
    ):
        one.setblocking(False)
        yield one, other


@linux_only("only Linux has TCP_INFO")
def test_a_host_that_acknowledges_data_counts_as_alive_even_if_nobody_reads(
    tcp_pair: tuple[socket.socket, socket.socket],
) -> None:
    with suppress(BlockingIOError):
        while tcp_pair[0].send(bytes(1 << 16)):
            continue
    assert unacknowledged(tcp_pair[0]) > 0
    assert not is_unacknowledged(tcp_pair[0])


@linux_only("only Linux has TCP_INFO")
@pytest.mark.parametrize(
    ("probes", "segments", "milliseconds", "is_silent"),
    [(1, 0, 1300, False), (1, 0, 2000, True), (2, 0, 1300, True), (1, 1, 1300, True), (0, 0, 9000, False)],
)
def test_a_host_that_ignores_one_probe_of_its_full_window_is_not_silent(
    probes, segments, milliseconds, is_silent
):
    sock = SimpleNamespace(getsockopt=lambda *_: sockets._INFO.pack(probes, segments, milliseconds))
    assert is_unacknowledged(sock) == is_silent


@linux_only("it imitates a sandbox that calls itself Linux")
def test_a_kernel_that_cannot_count_unacknowledged_bytes_is_not_taken_to_have_delivered_them(
    tcp_pair, monkeypatch
):
    def refuse(*_):
        raise OSError(errno.ENOPROTOOPT, "Protocol not available")

    monkeypatch.setattr("fcntl.ioctl", refuse)
    sandboxed = runpy.run_path(sockets.__file__, {"__package__": "covey.system"}, "covey.system.sandboxed")
    assert sockets.COUNTS_UNACKNOWLEDGED
    assert not sandboxed["COUNTS_UNACKNOWLEDGED"]
    assert sandboxed["unacknowledged"](tcp_pair[0]) > 0
    assert sandboxed["unanswered_for"](tcp_pair[0]) is None


@linux_only("only Linux has TCP_QUICKACK")
def test_acknowledging_at_once_ends_the_delay_and_ignores_other_sockets(tcp_pair):
    receiver = tcp_pair[1]
    receiver.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    sockets.acknowledge_now(receiver)
    assert receiver.getsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK)
    with socket.socket(socket.AF_UNIX) as other:
        sockets.acknowledge_now(other)


def test_without_tcp_info_a_connection_may_be_dead() -> None:
    one, other = socket.socketpair()
    with one, other:
        assert is_unacknowledged(one)


@linux_only("only Linux has TCP_INFO")
def test_the_kernel_times_only_connections(tcp_pair: tuple[socket.socket, socket.socket]) -> None:
    assert kernel_round_trip(tcp_pair[0]) > 0
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        assert kernel_round_trip(udp) == 0


def test_a_new_socket_does_not_block() -> None:
    with open_socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        assert not sock.getblocking()
        assert sock.type is socket.SOCK_DGRAM


@linux_only("the options have other names elsewhere")
def test_keep_alive_sets_the_requested_values() -> None:
    with open_socket(socket.AF_INET, socket.SOCK_STREAM) as sock:
        default = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT)
        keep_alive(sock, idle=77, interval=11)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 77
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) == 11
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT) == default


def test_a_missing_option_is_named() -> None:
    with open_socket(socket.AF_INET, socket.SOCK_STREAM) as sock:
        with pytest.raises(OSError, match="no socket option SO_NOWHERE") as raised:
            set_option(sock, socket.SOL_SOCKET, "SO_NOWHERE", 1)
        assert raised.value.errno == errno.ENOPROTOOPT


def test_buffers_are_sent_in_order_without_sendmsg(tcp_pair: tuple[socket.socket, socket.socket]) -> None:
    large = bytes(range(256)) * 2048
    unsent = [b"", b"first", bytearray(b"second"), memoryview(large)]
    count = sockets._send_joined(tcp_pair[0], unsent)
    assert 11 <= count <= sockets._MAX_JOINED_BYTES
    with tcp_pair[1].makefile("rb") as stream:
        assert stream.read(count) == (b"firstsecond" + large)[:count]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits unsent bytes")
def test_unsent_bytes_are_limited_although_python_lacks_the_constant(
    tcp_pair: tuple[socket.socket, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    sockets.limit_unsent(tcp_pair[0], 4096)
    assert tcp_pair[0].getsockopt(socket.IPPROTO_TCP, 25) == 4096


def test_a_kernel_that_has_not_loaded_tipc_is_not_asked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    protocols = tmp_path / "protocols"
    protocols.write_text("protocol  size sockets\nTCP       2000  5\n")
    monkeypatch.setattr("covey.system.sockets._PROTOCOLS", str(protocols))
    assert not knows_tipc()
    monkeypatch.setattr("covey.system.sockets._PROTOCOLS", str(tmp_path / "missing"))
    assert not knows_tipc()


@linux_only("other systems accept more values")
def test_an_invalid_value_is_not_taken_for_a_missing_option() -> None:
    with socket.socket() as sock:
        with pytest.raises(OSError, match="Invalid argument"):
            keep_alive(sock, idle=0)
        keep_alive(sock, idle=7)
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 7
