import socket

import pytest

from covey.tools.doctor.beacon_listener import BeaconListener
from covey.tools.doctor.echo import EchoServer
from covey.tools.doctor.responder import Responder


@pytest.mark.parametrize(
    "question",
    [
        b"",
        b"[]",
        b"{}",
        b'{"do": "dance"}',
        b'{"do": "listen"}',
        b'{"do": "send", "uuids": ["%s"]}' % (b"ab" * 16),
        b'{"do": "send", "uuids": {"fax": "%s"}}' % (b"ab" * 16),
        b'{"do": "send", "uuids": {}, "count": Infinity}',
        b'{"do": "echoed", "series": "?"}',
        b'{"do": "hello", "nonce": "\\ud800"}',
    ],
)
async def test_an_invalid_request_gets_an_error(question: bytes) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        answer = await Responder(BeaconListener([]), b"key", EchoServer(udp), 1).reply([question])
    assert answer["error"]
