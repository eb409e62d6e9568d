import errno
import socket
from typing import Any

import pytest

from covey.system.datagrams import enable_runs, receive
from covey.transports.multicast.offload import OffloadedSender
from tests.marks import linux_only


def pair() -> tuple[socket.socket, socket.socket]:
    sink = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sink.bind(("127.0.0.1", 0))
    sink.setblocking(False)
    source = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    source.connect(sink.getsockname())
    source.setblocking(False)
    return source, sink


def drain(sink: socket.socket) -> list[tuple[bytes, int]]:
    found: list[tuple[bytes, int]] = []
    while True:
        try:
            data, segment, where = receive(sink)
        except BlockingIOError:
            return found
        assert where[0] == "127.0.0.1"
        found.append((data, segment))


def datagrams(found: list[tuple[bytes, int]]) -> list[bytes]:
    return [
        data[start : start + (segment or len(data))]
        for data, segment in found
        for start in range(0, len(data), segment or len(data))
    ]


DATA = b"".join(bytes([number]) * 100 for number in range(10)) + b"end"
CUT = [bytes([number]) * 100 for number in range(10)] + [b"end"]


@pytest.mark.parametrize("gro", [True, False])
@pytest.mark.parametrize("batches", [True, False])
def test_runs_arrive_as_datagrams(gro: bool, batches: bool) -> None:
    source, sink = pair()
    with source, sink:
        if gro:
            enable_runs(sink)
        sender = OffloadedSender(source, batches=batches)
        assert sender.send(DATA, 100)
        assert datagrams(drain(sink)) == CUT


def test_later_runs_wait_behind_a_blocked_one(monkeypatch: pytest.MonkeyPatch) -> None:
    source, sink = pair()
    with source, sink:
        sender, send, room = OffloadedSender(source, batches=False), socket.socket.send, iter(range(15))

        def send_some(sock: socket.socket, data: bytes) -> int:
            if next(room, None) is None:
                raise BlockingIOError(errno.EAGAIN, "the buffer is full")
            return send(sock, data)

        with monkeypatch.context() as patches:
            patches.setattr(socket.socket, "send", send_some)
            assert not sender.send(DATA, 100, [DATA, b"last"])
        assert sender.is_blocked
        assert sender.waiting == 8
        assert sender.flush()
        assert datagrams(drain(sink)) == [*CUT, *CUT, b"last"]


class FakeSocket:
    """A socket that fails on demand."""

    def __init__(self, *errors: int) -> None:
        self.errors = list(errors)
        self.sent: list[bytes] = []
        self.batches = 0

    def getsockopt(self, level: int, option: int) -> int:
        return 0

    def _fail(self) -> None:
        if self.errors and (error := self.errors.pop(0)):
            raise OSError(error, "told to fail")

    def send(self, data: bytes) -> int:
        self._fail()
        self.sent.append(data)
        return len(data)

    def sendmsg(self, parts: list[bytes], ancillary: list[Any]) -> int:
        self._fail()
        self.batches += 1
        return 0


@linux_only("only Linux tries segmentation offload")
def test_a_kernel_without_segmentation_gets_single_datagrams() -> None:
    sock = FakeSocket(errno.EIO)
    sender = OffloadedSender(sock, batches=True)  # type: ignore[arg-type]
    assert sender.send(DATA, 100)
    assert sender.send(DATA, 100)
    assert sock.sent == CUT * 2
    assert sock.batches == 0
    assert sender.refused == 0


class IgnoringSocket(FakeSocket):
    """A socket of macOS, or of Linux before 4.18."""

    def getsockopt(self, level: int, option: int) -> int:
        raise OSError(errno.ENOPROTOOPT, "Protocol not available")

    def sendmsg(self, parts: list[bytes], ancillary: list[Any]) -> int:
        return self.send(b"".join(parts))


def test_a_kernel_that_would_ignore_segmentation_gets_single_datagrams() -> None:
    first, second = IgnoringSocket(), IgnoringSocket()
    sender = OffloadedSender(first, batches=True)  # type: ignore[arg-type]
    assert sender.send(DATA, 100)
    sender.use(second)  # type: ignore[arg-type]
    assert sender.send(DATA, 100)
    assert first.sent == second.sent == CUT


def test_data_refused_by_a_full_socket_is_sent_later() -> None:
    sock = FakeSocket(0, 0, errno.EAGAIN, errno.ENOBUFS)
    sender = OffloadedSender(sock, batches=False)  # type: ignore[arg-type]
    assert not sender.send(DATA, 100)
    assert sender.is_blocked
    assert not sender.flush()
    assert sender.flush()
    assert not sender.is_blocked
    assert sock.sent == CUT


def test_send_errors_count_as_loss() -> None:
    sock = FakeSocket(0, errno.EPERM, errno.ENETDOWN)
    sender = OffloadedSender(sock, batches=False)  # type: ignore[arg-type]
    assert sender.send(DATA, 100)
    assert sender.refused == 2
    assert sock.sent == CUT[:1] + CUT[3:]
