"""Fuzz targets for ZMTP: frames, greetings, commands, metadata, whole connections, and authenticator replies."""

import random
from collections.abc import Callable

from covey.errors import AuthenticationFailed, PeerRefused, ProtocolError
from covey.security.choice import ServerChoice
from covey.security.commands import (
    READY,
    decode_error,
    decode_metadata,
    encode_error,
    encode_metadata,
    make_command,
    split_command,
)
from covey.security.curve.security import CurveClient, CurveServer
from covey.security.mechanism import AuthenticationReply, Mechanism
from covey.security.null import NullMechanism
from covey.security.plain import PlainClient, PlainServer
from covey.transports.radio_datagram import decode_datagram, encode_datagram
from covey.transports.zap import read_reply
from covey.transports.zmtp.connection import Connection, ConnectionConfig, ConnectionState
from covey.transports.zmtp.events import AuthenticationNeeded
from covey.transports.zmtp.frames import FrameDecoder, Message, encode_command, encode_messages
from covey.transports.zmtp.greeting import Greeting
from covey.transports.zmtp.legacy import V1Decoder, encode_v1

from .keys import ALICE, BOB
from .target import decoder, grows, pieces, target

MESSAGES: list[list[Message]] = [
    [b"a"] * 20,
    [b"hello"] * 12 + [b"x" * 300],
    [b"", [b"p", b"q", b""], b"z" * 260],
    [[b"a", b"b" * 256]],
]
FRAMES = tuple(b"".join(encode_messages(message)) for message in MESSAGES)
PING = encode_command(make_command(b"PING", b"\0\7abc"))

decoder(
    "greeting",
    lambda data: Greeting.decode(data[:64].ljust(64, b"\0")),
    Greeting("NULL").encode(),
    Greeting("CURVE").encode(),
    documentation=Greeting.decode,
)
decoder(
    "metadata",
    decode_metadata,
    encode_metadata({"Socket-Type": b"PUSH", "Identity": b"x"}),
    encode_metadata({"a": b"", "b": b"1" * 300}),
)
decoder(
    "command",
    split_command,
    encode_error("no"),
    PING[2:],
    write=lambda found: make_command(*found),
    exact=True,
)
decoder("error_command", decode_error, encode_error("no")[6:], b"\2\x1b[")
decoder(
    "radio_datagram",
    decode_datagram,
    encode_datagram(b"group", b"body"),
    write=lambda found: encode_datagram(*found),
    exact=True,
)


def _feed(decoder: FrameDecoder | V1Decoder, data: list[bytes], limit: int) -> tuple[list[Message], bool]:
    """Return the messages, decoded at most `limit` at a time, and whether the decoder raised an error."""
    messages: list[Message] = []
    for piece in data:
        fed = piece
        while fed or decoder.at_limit:
            some: list[Message] = []
            try:
                decoder.feed(fed, some, limit)
            except ProtocolError:
                return messages + some, True
            finally:
                fed = b""
            assert len(some) <= limit
            messages += some
    return messages, False


def _check_cuts(make: Callable[[], FrameDecoder | V1Decoder], data: bytes) -> None:
    """The messages do not depend on the chunking or the limit."""
    rng = random.Random(len(data))
    whole = _feed(make(), [data], 1_000_000)
    for limit in (1, 9, 1_000_000):
        assert _feed(make(), list(pieces(data, rng)), limit) == whole


@target(*FRAMES, PING + FRAMES[0])
def frames(data: bytes) -> None:
    def make() -> FrameDecoder:
        return FrameDecoder(lambda body, messages: messages.append([b"a command", body]), 1000)

    _check_cuts(make, data)


@target(*(b"".join(encode_v1(message)) for message in MESSAGES))
def frames_of_version_1(data: bytes) -> None:
    _check_cuts(lambda: V1Decoder(1000), data)


def _outcome(
    make: Callable[[], Connection], data: list[bytes]
) -> tuple[list[Message], type[Exception] | None, ConnectionState, int]:
    """Return the observable behaviour of a connection that receives these bytes."""
    connection, messages, sent = make(), [], 0

    def follow() -> None:
        nonlocal sent
        while (event := connection.next_event()) is not None:
            if isinstance(event, AuthenticationNeeded):
                connection.authenticate(AuthenticationReply(200, user_id="someone"), 0.0)
                messages.extend(connection.receive_data(b"", 0.0))
        sent += sum(map(len, connection.data_to_send()))

    follow()
    try:
        for piece in data:
            messages += connection.receive_data(piece, 0.0)
            follow()
            if connection.failure is not None:
                raise connection.failure
    except (ProtocolError, PeerRefused, AuthenticationFailed) as error:
        assert connection.state is ConnectionState.CLOSED
        return messages, type(error), connection.state, sent
    return messages, None, connection.state, sent


def _check_connection(config: ConnectionConfig, mechanism: Callable[[], Mechanism], data: bytes) -> None:
    """The outcome does not depend on the chunking; only the last messages before an error may be missing."""

    def make() -> Connection:
        return Connection(config, mechanism(), 0.0)

    whole = _outcome(make, [data])
    cut = _outcome(make, list(pieces(data, random.Random(len(data)))))
    if whole[1] is cut[1] is None:
        assert cut == whole
        return
    assert (cut[1], cut[2]) == (whole[1], whole[2])
    shorter, longer = sorted((cut[0], whole[0]), key=len)
    assert longer[: len(shorter)] == shorter


def _ready(socket_type: bytes) -> bytes:
    return encode_command(make_command(READY, encode_metadata({"Socket-Type": socket_type, "Identity": b""})))


CONFIGS = (
    ConnectionConfig("PULL", frozenset({"PUSH"})),
    ConnectionConfig("XPUB", frozenset({"SUB", "XSUB"}), takes_subscriptions=True, max_message_size=1000),
    ConnectionConfig("RADIO", frozenset({"DISH"}), takes_subscriptions=True, by_group=True),
    ConnectionConfig("REP", frozenset({"REQ"}), heartbeat_interval=1, heartbeat_timeout=2),
)
PULL = CONFIGS[0]
_TRAFFIC = FRAMES[0] + FRAMES[3] + PING + encode_command(make_command(b"SUBSCRIBE", b"top")) + b"\0\4\1top"
_VERSION_2 = b"\xff" + bytes(7) + b"\1\x7f\1"


@target(
    *(
        bytes((number,)) + Greeting("NULL").encode() + _ready(kind) + _TRAFFIC
        for number, kind in enumerate((b"PUSH", b"SUB", b"DISH", b"REQ"))
    ),
    b"\0" + _VERSION_2 + b"\x08\0\0" + b"\0\1a" * 9,
    b"\1" + b"\1\0" + b"\2\0a" * 9,
)
def connection_null(data: bytes) -> None:
    """The first byte selects the socket type, and whether an authenticator is used."""
    config, uses_authenticator = CONFIGS[data[0] & 3 if data else 0], bool(data and data[0] & 4)
    metadata = {"Socket-Type": config.socket_type.encode()}
    _check_connection(
        config, lambda: NullMechanism(metadata, uses_authenticator=uses_authenticator), data[1:]
    )


_PLAIN_HELLO = encode_command(make_command(b"HELLO", b"\4user\4word"))
_INITIATE = encode_command(make_command(b"INITIATE", encode_metadata({"Socket-Type": b"PUSH"})))


@target(Greeting("PLAIN").encode() + _PLAIN_HELLO + _INITIATE + FRAMES[0])
def connection_plain_server(data: bytes) -> None:
    _check_connection(PULL, lambda: PlainServer().new_mechanism({"Socket-Type": b"PULL"}), data)


@target(
    Greeting("PLAIN", as_server=True).encode()
    + encode_command(make_command(b"WELCOME"))
    + _ready(b"PUSH")
    + FRAMES[0]
)
def connection_plain_client(data: bytes) -> None:
    _check_connection(PULL, lambda: PlainClient("user", "word").new_mechanism({"Socket-Type": b"PULL"}), data)


def _first_words() -> bytes:
    """Return a CURVE client's handshake up to INITIATE, recorded against a server with other short-term keys."""
    client = CurveClient(ALICE, BOB.public_bytes).new_mechanism({"Socket-Type": b"PUSH"})
    connection = Connection(ConnectionConfig("PUSH", frozenset({"PULL"})), client, 0.0)
    connection.receive_data(Greeting("CURVE", as_server=True).encode(), 0.0)
    return b"".join(map(bytes, connection.data_to_send()))


_CHOICE = ServerChoice(CurveServer(BOB), PlainServer())


@target(
    _first_words(),
    Greeting("PLAIN").encode() + _PLAIN_HELLO + _INITIATE + FRAMES[0],
    Greeting("NULL").encode(),
)
def connection_with_a_choice(data: bytes) -> None:
    _check_connection(PULL, lambda: _CHOICE.new_mechanism({"Socket-Type": b"PULL"}), data)


@target(b"|1.0|1|200|OK|user|" + encode_metadata({"a": b"b"}), b"|1.0|1|400|no||")
def authenticator_reply(data: bytes) -> None:
    assert isinstance(read_reply(data.split(b"|")), AuthenticationReply)


def _decode_frames(data: bytes) -> None:
    FrameDecoder(lambda body, messages: None).feed(data, [], 10**9)


for _name, _unit in {
    "frames of mixed sizes": b"\0\1a\0\2ab\0\3abc",
    "frames, long and short in turn": b"\2" + (1).to_bytes(8) + b"a\0\1b",
    "frames, runs of eight": b"\0\0" * 8 + b"\0\1x" * 8,
    "frames, empty parts": b"\1\0" * 50 + b"\0\0",
    "commands": PING,
}.items():
    grows(_name, _decode_frames, lambda size, unit=_unit: unit * (size // len(unit)))  # type: ignore[misc]
grows(
    "frames of version 1", lambda data: V1Decoder().feed(data, [], 10**9), lambda size: b"\2\0a" * (size // 3)
)
