"""Tampering with encrypted connections: every change is either detected or harmless."""

import random
from collections.abc import Callable, Iterator

from covey.errors import AuthenticationFailed, PeerRefused, ProtocolError
from covey.security.curve.mechanism import CurveClientMechanism, CurveServerMechanism
from covey.security.mechanism import AuthenticationReply, Mechanism
from covey.security.noise.security import NoiseClient, NoiseServer
from covey.transports.zmtp.connection import Connection, ConnectionConfig, ConnectionState
from covey.transports.zmtp.events import AuthenticationNeeded
from covey.transports.zmtp.frames import Message

from .keys import ALICE, BOB
from .target import target

__all__ = ["SEALS", "Change", "conversation_size", "talk"]

_SENT: list[Message] = [b"one", b"two" * 9, [b"delete", b"everything"], b"", b"five"]
_METADATA = {"Socket-Type": b"PAIR"}
_PAIR = ConnectionConfig("PAIR", frozenset({"PAIR"}))

Change = Callable[[int, int, bytes], bytes]
"""Takes the direction (0 to the server, 1 to the client), the stream offset, and the next bytes."""


def _curve() -> tuple[Mechanism, Mechanism]:
    rng = random.Random(1)
    return (
        CurveClientMechanism(ALICE, BOB.public_bytes, _METADATA, random=rng.randbytes),
        CurveServerMechanism(BOB, _METADATA, uses_authenticator=True, random=rng.randbytes),
    )


def _noise(client: NoiseClient, server: NoiseServer) -> Callable[[], tuple[Mechanism, Mechanism]]:
    return lambda: (client.new_mechanism(_METADATA), server.new_mechanism(_METADATA))


_PSK = b"p" * 32
SEALS: dict[str, Callable[[], tuple[Mechanism, Mechanism]]] = {
    "CURVE": _curve,
    "NOISE IK": _noise(NoiseClient(ALICE, BOB.public_bytes, cipher="ChaChaPoly"), NoiseServer(BOB)),
    "NOISE XX": _noise(NoiseClient(ALICE, is_trusted=lambda key: True, cipher="AESGCM"), NoiseServer(BOB)),
    "NOISE XXpsk3": _noise(NoiseClient(ALICE, psk=_PSK, cipher="AEGIS"), NoiseServer(BOB, psk=_PSK)),
}


class _End:
    """One end: what it received, and whether it has sent its messages."""

    def __init__(self, mechanism: Mechanism) -> None:
        self.connection = Connection(_PAIR, mechanism, 0.0)
        self.received: list[Message] = []
        self._is_done = False

    def to_send(self) -> bytes:
        data = b"".join(map(bytes, self.connection.data_to_send()))
        if self.connection.state is ConnectionState.TRAFFIC and not self._is_done:
            self._is_done = True
            data += b"".join(map(bytes, self.connection.encode(_SENT)))
        return data

    def receive(self, data: bytes) -> None:
        self.received += self.connection.receive_data(data, 0.0)
        while (event := self.connection.next_event()) is not None:
            if isinstance(event, AuthenticationNeeded):
                self.connection.authenticate(AuthenticationReply(200), 0.0)
                self.received += self.connection.receive_data(b"", 0.0)
        if self.connection.failure is not None:
            raise self.connection.failure


def talk(seal: str, change: Change) -> tuple[int, int]:
    """Exchange messages between two ends, and check that nothing else arrives.

    Returns:
        How many bytes went to the server and to the client.
    """
    ends = [_End(mechanism) for mechanism in SEALS[seal]()]
    sizes = [0, 0]
    is_changed = is_noticed = False
    try:
        while any(waiting := [end.to_send() for end in ends]):
            for direction, data in enumerate(waiting):
                if data:
                    arriving = change(direction, sizes[direction], data)
                    is_changed |= arriving != data
                    sizes[direction] += len(data)
                    ends[1 - direction].receive(arriving)
    except ProtocolError, PeerRefused, AuthenticationFailed:
        is_noticed = True
    for end in ends:
        assert end.received == _SENT[: len(end.received)], f"received {end.received}"
    assert is_changed or not is_noticed
    assert is_changed or all(end.received == _SENT for end in ends)
    return sizes[0], sizes[1]


def conversation_size(seal: str) -> tuple[int, int]:
    """Return how many bytes go to the server and to the client without tampering."""
    return talk(seal, lambda direction, before, data: data)


def _edits(data: bytes) -> Iterator[tuple[int, int, int]]:
    """Yield (direction, offset, edit)."""
    for at in range(0, len(data) - 3, 4):
        yield data[at] & 1, int.from_bytes(data[at + 1 : at + 3]), data[at + 3]


def _tampered(seal: str, data: bytes) -> None:
    """Change, insert, remove or repeat bytes as the edits specify."""

    def change(direction: int, before: int, chunk: bytes) -> bytes:
        changed = bytearray(chunk)
        for which, place, what in _edits(data[:40]):
            at = place - before
            if which != direction or not 0 <= at < len(chunk):
                continue
            match what & 3:
                case 0:
                    changed[at : at + 1] = bytes((chunk[at] ^ (what | 1),))
                case 1:
                    changed[at:at] = bytes((what,))
                case 2:
                    del changed[at : at + 1 + (what >> 2)]
                case _:
                    changed[at:at] = changed[max(0, at - what) : at]
        return bytes(changed)

    talk(seal, change)


_PLACES = tuple(b"\0" + place.to_bytes(2) + b"\4" for place in (70, 300, 600, 900))


@target(*_PLACES)
def curve_tampered(data: bytes) -> None:
    _tampered("CURVE", data)


@target(*_PLACES)
def noise_tampered(data: bytes) -> None:
    _tampered("NOISE IK", data)


@target(*_PLACES)
def noise_with_secret_tampered(data: bytes) -> None:
    _tampered("NOISE XXpsk3", data)
