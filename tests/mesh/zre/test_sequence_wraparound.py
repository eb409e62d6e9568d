"""pyre's sequence numbers wrap at 65535 and all others at 65536; no message is lost with either."""

from collections.abc import Iterator
from uuid import UUID

import pytest

from covey.mesh.peers.actions import Send
from covey.mesh.zre.messages import Hello, Message, Ping, PingOk, WhisperMessage, decode, encode
from tests.mesh.simnet import SimNode

THEIRS = UUID(int=7)
HELLO = Hello("tcp://10.0.0.7:1", (), 0, "plain", {})


def sent(node: SimNode) -> Iterator[tuple[Message, int]]:
    while (action := node.core.next_action()) is not None:
        if isinstance(action, Send):
            yield decode(action.frames)


class Plain:
    """A plain ZRE node, which drops us on an unexpected sequence number."""

    def __init__(self, node: SimNode, modulus: int) -> None:
        self.node = node
        self.modulus = modulus
        self.heard: list[bytes] = []
        self.losses = 0
        self.greet()
        node.core.connector.established(THEIRS, 0.0)

    def greet(self) -> None:
        self.number, self.due, self.is_there = 0, 1, True
        self.say(HELLO)

    def say(self, message: Message) -> None:
        self.number += 1
        self.node.core.receive([b"\x01" + THEIRS.bytes, *encode(message, self.number)], 0.0)

    def listen(self) -> None:
        for message, sequence in sent(self.node):
            if isinstance(message, Hello):
                self.due = 1
            if not self.is_there:
                continue
            if sequence != self.due:
                self.is_there = False
                self.losses += 1
                continue
            self.due = (self.due + 1) % self.modulus
            if isinstance(message, WhisperMessage):
                self.heard.append(message.content[0])
            elif isinstance(message, Ping):
                self.say(PingOk())


@pytest.mark.integration
@pytest.mark.parametrize(("modulus", "losses"), [(65535, 1), (65536, 0)])
def test_whispers_arrive_across_sequence_wraparound(modulus: int, losses: int) -> None:
    node = SimNode(1, "a")
    plain = Plain(node, modulus)
    for number in range(140_000):
        assert node.core.whisper(THEIRS, [b"%d" % number])
        if number % 100 == 0:
            plain.listen()
        if number % 1000 == 0 and not plain.is_there:  # our next beacon brings it back
            plain.greet()
    plain.listen()
    assert plain.heard == [b"%d" % number for number in range(140_000)]
    assert plain.losses == losses
