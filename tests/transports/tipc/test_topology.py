import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.errors import ProtocolError
from covey.transports.tipc.address import SocketAddress
from covey.transports.tipc.topology import (
    LinkDown,
    LinkUp,
    NodeDown,
    NodeUp,
    ServicePublished,
    ServiceWithdrawn,
    decode_event,
    encode_subscription,
)
from tests.properties import max_examples


def event(kind: int, lower: int, upper: int, port: int, node: int, service: int) -> bytes:
    return struct.pack("=5I", kind, lower, upper, port, node) + encode_subscription(service)


def test_subscription_has_the_kernels_layout() -> None:
    assert encode_subscription(5560) == struct.pack("=5I8x", 5560, 0, 0xFFFFFFFF, 0xFFFFFFFF, 1)


def test_reports_services_published_and_withdrawn() -> None:
    where = SocketAddress(0x01002003, 99)
    assert decode_event(event(1, 3, 4, 99, 0x01002003, 5560)) == ServicePublished(5560, 3, 4, where)
    assert decode_event(event(2, 3, 4, 99, 0x01002003, 5560)) == ServiceWithdrawn(5560, 3, 4, where)


def test_reports_nodes_and_links() -> None:
    assert [decode_event(event(kind, 77, 77, 0, 77, 0)) for kind in (1, 2)] == [
        NodeUp(77),
        NodeDown(77),
    ]
    links = [decode_event(event(kind, 77, 77, 0x0002_0001, 5, 2)) for kind in (1, 2)]
    assert links == [LinkUp(77, 1), LinkDown(77, 1)]


@pytest.mark.parametrize("packet", [b"", bytes(47), bytes(49), event(4, 0, 0, 0, 0, 0)])
def test_refuses_malformed_events(packet: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode_event(packet)


@pytest.mark.integration
@given(st.binary(min_size=46, max_size=50))
@max_examples(1000)
def test_only_protocol_errors_escape(packet: bytes) -> None:
    try:
        decode_event(packet)
    except ProtocolError:
        pass
