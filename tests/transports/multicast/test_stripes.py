"""Several sockets hold a stream that one could not, and return it in order."""

import socket
from contextlib import closing

import pytest

from covey.system.interface_lookup import interface_addresses
from covey.transports.multicast import sockets, stripes
from covey.transports.multicast.endpoint import group_endpoint
from covey.transports.multicast.group import GroupSender
from covey.transports.multicast.stripes import StripedReceiver
from covey.transports.transport import StreamOptions
from tests.lan.unprivileged import MAX_BUFFER_SIZE
from tests.waiting import until

pytestmark = pytest.mark.lan

SIZE = 1472


class Stream:
    """A sender and a receiver with an unprivileged user's buffer, which reads only when the test does."""

    def __init__(self, sender, receiver):
        self.sender, self.receiver, self.sent = sender, receiver, 0

    def send(self, count, run=1):
        end = self.sent + count
        for first in range(self.sent, end, run):
            numbers = range(first, min(first + run, end))
            assert self.sender.send(b"".join(number.to_bytes(8).ljust(SIZE) for number in numbers), SIZE)
        self.sent = end

    async def read(self, count):
        numbers = []

        def has_all():
            for data, _, _ in self.receiver.read()[0]:
                numbers.extend(int.from_bytes(data[at : at + 8]) for at in range(0, len(data), SIZE))
            return len(numbers) >= count

        await until(has_all)
        return numbers


@pytest.fixture(params=[(4, "239.192.1.1"), (6, "ff12::1")], ids=["IPv4", "IPv6"])
async def stream(request, lan, monkeypatch):
    def set_buffer(sock, _size):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, MAX_BUFFER_SIZE)

    monkeypatch.setattr(sockets, "set_receive_buffer", set_buffer)
    (host,), (family, group) = lan(1).hosts, request.param
    with host.inside():
        interface = next(row for row in interface_addresses("eth0") if row.family == family)
        endpoint = group_endpoint(interface, group, 5555)
        with (
            closing(StripedReceiver(endpoint, lambda _: None, slice(0, 8))) as receiver,
            closing(GroupSender(endpoint, StreamOptions(), lambda: None)) as sender,
        ):
            receiver.pause()
            yield Stream(sender, receiver)


@pytest.mark.parametrize("run", [1, 44])
async def test_a_widened_receiver_holds_its_capacity_wherever_that_begins(stream, run):
    stream.send(100, run)
    stream.receiver.widen(768)
    assert await stream.read(100) == [*range(100)]
    assert stream.receiver.capacity >= 768
    for count in (stream.receiver.capacity, 31) * 3:
        stream.send(count, run)
        assert await stream.read(count) == [*range(stream.sent - count, stream.sent)]


async def test_one_read_returns_all_that_the_stripes_hold(stream, monkeypatch):
    monkeypatch.setattr(stripes, "_MAX_READS", 10)
    stream.receiver.widen(768)
    stream.send(31)
    await stream.read(31)
    stream.send(count := stream.receiver.capacity)
    assert await stream.read(count) == [*range(31, 31 + count)]


async def test_a_datagram_that_arrives_during_a_read_is_not_overtaken(stream, monkeypatch):
    stream.receiver.widen(768)
    count, receive = stream.receiver.capacity // len(stream.receiver.sockets) + 1, stripes.receive

    def receive_late(sock):
        if sock is stream.receiver.sockets[1] and not stream.sent:
            stream.send(count)
        return receive(sock)

    monkeypatch.setattr(stripes, "receive", receive_late)
    assert await stream.read(count) == [*range(count)]


async def test_a_system_that_ignores_filters_keeps_one_socket(stream, monkeypatch):
    set_option, capacity = socket.socket.setsockopt, stream.receiver.capacity

    def ignore_filters(sock, level, option, value):
        if (level, option) != (socket.SOL_SOCKET, 26):
            set_option(sock, level, option, value)

    monkeypatch.setattr(socket.socket, "setsockopt", ignore_filters)
    stream.receiver.widen(768)
    assert (len(stream.receiver.sockets), stream.receiver.capacity) == (1, capacity)
    stream.send(capacity)
    assert await stream.read(capacity) == [*range(capacity)]
