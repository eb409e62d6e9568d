"""Messages between members and a relay."""

import random
from uuid import UUID

import pytest

from covey.discovery.relay.framing import Target, content_size
from covey.discovery.relay.wire import (
    CallMember,
    Forward,
    HubMessage,
    Invite,
    JoinByCode,
    Notification,
    Sealed,
    Seen,
    Unsealed,
    Wait,
    decode,
    encode,
)
from covey.errors import ProtocolError

ONE, OTHER = UUID(int=1), UUID(int=2)
MESSAGES = [
    Notification(ONE, 1, bytes(16), Target.MAILBOX, ONE, 5000, "10.1.0.7"),
    Seen(OTHER, 2, "[fe80::1%eth0]:5000"),
    Wait(ONE, 7, b"n" * 16),
    CallMember(ONE, 8, OTHER, Target.TOPICS, bytes(range(16)), 49152, b"n" * 16),
    Invite(ONE, 9, 69, b"n" * 16),
    Notification(ONE, 1, bytes(16), Target.MAILBOX, ONE, 5000, "2001:db8::7"),
    Seen(OTHER, 2, "203.0.113.77:5000"),
    JoinByCode(69),
    Forward(bytes(range(8)), 0, b"CVA" + bytes(1400)),
    Forward(bytes(8), 3, b"", is_returned=True),
    bytes(range(16)),
]


@pytest.mark.parametrize("message", MESSAGES)
def test_messages_are_read_as_they_were_written(message):
    data = encode(message, Unsealed())
    assert decode(data, Unsealed()) == message
    assert content_size(data[:7]) == len(data) - 7


@pytest.mark.promise("replays")
@pytest.mark.parametrize("message", [message for message in MESSAGES if isinstance(message, Sealed)])
def test_no_sealed_message_is_valid_as_another_kind(message):
    data = encode(message, Unsealed())
    for kind in set(range(9)) - {data[4], HubMessage.FORWARD}:  # FORWARD is not sealed.
        with pytest.raises(ProtocolError):
            decode(data[:4] + bytes((kind,)) + data[5:], Unsealed())


def test_damaged_messages_are_refused_and_nothing_else_happens():
    rng = random.Random(3)
    for _ in range(3000):
        data = bytearray(encode(rng.choice(MESSAGES), Unsealed()))
        data[rng.randrange(len(data))] = rng.randrange(256)
        try:
            decode(bytes(data[: rng.randrange(len(data) + 1)]), Unsealed())
        except ProtocolError:
            pass


def test_an_unsealed_request_is_refused():
    class RejectingSealing(Unsealed):
        def open(self, data):
            return None

    with pytest.raises(ProtocolError, match="not from the member"):
        decode(encode(MESSAGES[0], Unsealed()), RejectingSealing())
