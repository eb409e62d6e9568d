import asyncio
import socket
from collections import deque

import pytest

from covey.errors import ResourceError
from covey.transports.link import Message
from covey.transports.multicast import upstream
from covey.transports.multicast.endpoint import resolve_endpoint
from covey.transports.multicast.transport import open_receiver, open_sender
from covey.transports.multicast.upstream import UpstreamSockets
from covey.transports.pgm.upstream import Upstream
from covey.transports.transport import StreamOptions
from tests.conftest import LanFactory
from tests.transports.multicast.test_links import Owner


def test_requests_reuse_existing_ports_when_no_more_can_be_opened(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(*_arguments: object, **_options: object) -> socket.socket:
        raise ResourceError("epgm://lo", "too many open files", 24)

    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.bind(("127.0.0.1", 0))
        sender.setblocking(False)
        port = sender.getsockname()[1]
        sockets = UpstreamSockets(resolve_endpoint(f"epgm://lo;239.192.1.1:{port}"))
        monkeypatch.setattr(upstream, "open_upstream_socket", refuse)
        sockets.send([Upstream(b"again", "127.0.0.1", 3)] * 2)
        assert [sender.recv(100) for _ in range(2)] == [b"again"] * 2
        sockets.close()


@pytest.mark.lan
@pytest.mark.parametrize(
    ("group", "question"),
    [
        ("239.192.1.1", "ether type arp"),
        ("ff12::1", "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert }"),
    ],
)
async def test_a_stream_is_repaired_though_no_address_can_be_resolved(
    lan: LanFactory, group: str, question: str
) -> None:
    here, there = lan(hosts=2).hosts
    there.drop(100, match=question)
    there.drop_every(5, match="udp dport 5555", direction="received")
    listener, owner = Owner(), Owner()
    address = f"[{group}]" if ":" in group else group
    with there.inside():
        receiver = open_receiver(f"epgm://eth0;{address}:5555", StreamOptions(rate=-1), listener)
    with here.inside():
        sender = open_sender(f"epgm://eth0;{address}:5555", StreamOptions(rate=-1), owner)
    messages: list[Message] = [b"%d" % number + bytes(1000) for number in range(300)]
    for begin in range(0, 300, 10):
        sender.transmit(deque(messages[begin : begin + 10]))
        await asyncio.sleep(0)
    await listener.until(lambda: len(listener.inbox) == 300)
    assert listener.inbox == messages
    assert sender.statistics().repairs > 0
    receiver.close()
    sender.close()
