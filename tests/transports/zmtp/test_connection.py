"""The connection core: handshakes of every mechanism, traffic, commands, hostile bytes."""

import functools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.errors import (
    AuthenticationFailed,
    CoveyError,
    HandshakeFailed,
    PeerRefused,
    ProtocolError,
    Tampered,
)
from covey.security.curve.keys import CurveKeys
from covey.security.curve.security import CurveClient, CurveServer
from covey.security.mechanism import AuthenticationReply, AuthenticationRequest, Security
from covey.security.noise.security import NoiseClient, NoiseServer
from covey.security.null import Null
from covey.security.plain import PlainClient, PlainServer
from covey.transports.zmtp.connection import ConnectionState
from covey.transports.zmtp.constants import GREETING_SIZE
from covey.transports.zmtp.frames import Message, encode_command
from covey.transports.zmtp.greeting import Greeting
from tests.properties import max_examples
from tests.transports.zmtp.wire_pair import End, WirePair, config


def accept(request: AuthenticationRequest) -> AuthenticationReply:
    return AuthenticationReply(200)


@functools.cache
def curve_keys() -> tuple[CurveKeys, CurveKeys]:
    return CurveKeys.generate(), CurveKeys.generate()


def securities(name: str) -> tuple[Security, Security]:
    if name == "NULL":
        return Null(), Null()
    if name == "PLAIN":
        return PlainClient("user", "word"), PlainServer(accept)
    client, server = curve_keys()
    if name == "NOISE":
        return NoiseClient(client, server.public), NoiseServer(server)
    return CurveClient(client, server.public), CurveServer(server)


MECHANISMS = ["NULL", "PLAIN", "CURVE", "NOISE"]


def pair(name: str, **configuration: object) -> WirePair:
    left, right = securities(name)
    return WirePair(End(config(**configuration), left), End(config("ROUTER", **configuration), right))  # type: ignore[arg-type]


def deliver(source: End, target: End, messages: list[Message]) -> None:
    target.take(b"".join(source.core.encode(messages)))


@pytest.mark.parametrize("pieces", [None, 1, 7])
@pytest.mark.parametrize("name", MECHANISMS)
def test_two_ends_complete_the_handshake_and_exchange_messages(name: str, pieces: int | None) -> None:
    wire = pair(name, metadata={"Identity": b"me"})
    wire.run(pieces=pieces)
    assert wire.left.peer is not None
    assert wire.right.peer is not None
    assert wire.right.peer.socket_type == "DEALER"
    assert wire.right.peer.identity == b"me"
    assert wire.left.peer.mechanism == name
    sent: list[Message] = [b"one", [b"a", b"", b"b" * 5000], b"", *[b"equal"] * 20]
    deliver(wire.left, wire.right, sent)
    deliver(wire.right, wire.left, sent)
    assert wire.left.received == sent
    assert wire.right.received == sent


@pytest.mark.parametrize("name", MECHANISMS)
def test_every_truncation_of_a_handshake_waits_or_fails_cleanly(name: str) -> None:
    complete = pair(name)
    complete.run()
    for number, flight in enumerate(complete.transcript):
        for length in range(0, len(flight), 5):
            wire = pair(name)
            wire.run(lambda at, data, n=number, cut=length: data[:cut] if at == n else data)  # type: ignore[misc]
            for end in (wire.left, wire.right):
                assert end.error is None or isinstance(end.error, CoveyError)


@pytest.mark.integration
@pytest.mark.parametrize("name", MECHANISMS)
@max_examples(150)
@given(st.data())
def test_a_mutated_handshake_raises_only_covey_errors(name: str, data: st.DataObject) -> None:
    flight = data.draw(st.integers(0, 7))
    position = data.draw(st.integers(0, 300))
    value = data.draw(st.integers(0, 255))

    def mangle(number: int, flying: bytes) -> bytes:
        if number != flight or not flying:
            return flying
        changed = bytearray(flying)
        changed[position % len(changed)] = value
        return bytes(changed)

    wire = pair(name)
    wire.run(mangle)  # any other exception fails the test


@pytest.mark.parametrize("name", ["CURVE", "NOISE"])
def test_no_bit_of_a_sealed_handshakes_frame_headers_can_be_changed(name: str) -> None:
    first = 0 if name == "NOISE" else 2  # Its HELLO does not wait for the server's greeting.
    for flight in range(first, first + 4):  # HELLO to READY
        for bit in range(8):

            def mangle(number: int, flying: bytes, flight: int = flight, bit: int = bit) -> bytes:
                if number != flight:
                    return flying
                changed = bytearray(flying)
                changed[GREETING_SIZE if flight < 2 else 0] ^= 1 << bit
                return bytes(changed)

            wire = pair(name)
            wire.run(mangle)
            deceived = wire.right if flight % 2 == 0 else wire.left
            assert deceived.peer is None


@max_examples(150)
@given(st.sampled_from(MECHANISMS), st.binary(max_size=200))
def test_garbage_instead_of_a_greeting_raises_only_covey_errors(name: str, data: bytes) -> None:
    End(config(), securities(name)[1]).take(data)


@pytest.mark.integration
@max_examples(150)
@given(st.sampled_from(MECHANISMS), st.binary(max_size=300))
def test_garbage_as_traffic_raises_only_covey_errors(name: str, data: bytes) -> None:
    wire = pair(name, takes_subscriptions=True)
    wire.run()
    wire.left.take(data)


def test_mechanisms_that_differ_are_refused() -> None:
    wire = WirePair(End(config(), securities("PLAIN")[0]), End(config(), Null()))
    wire.run()
    assert isinstance(wire.left.error, HandshakeFailed)
    assert "PLAIN" in str(wire.right.error)


def test_an_incompatible_socket_type_is_refused_with_a_reason() -> None:
    settings_ = config("PUSH")
    left = End(settings_, Null())
    right = End(
        type(settings_)(socket_type="PUB", peer_types=frozenset(("SUB",))),
        Null(),
    )
    WirePair(left, right).run()
    assert str(right.error) == "a PUB socket cannot talk to a PUSH socket"
    assert right.core.state is ConnectionState.CLOSED


def test_null_with_an_authenticator_authenticates_before_the_peer_sends_a_command() -> None:
    wire = WirePair(End(config(), Null()), End(config(), Null(accept)))
    wire.right.verdict = None
    wire.run()
    assert len(wire.right.asked) == 1
    assert wire.left.peer is None
    wire.right.decide(AuthenticationReply(200, user_id="somebody"))
    wire.run()
    assert wire.right.peer is not None
    assert wire.right.peer.user_id == "somebody"
    assert wire.left.peer is not None


@pytest.mark.parametrize("name", ["PLAIN"])
def test_a_refused_peer_receives_the_status(name: str) -> None:
    wire = pair(name)
    wire.right.verdict = AuthenticationReply(400)
    wire.run()
    assert isinstance(wire.right.error, AuthenticationFailed)
    assert isinstance(wire.left.error, PeerRefused)
    assert wire.left.error.reason == "400"


def test_traffic_directly_after_the_last_handshake_command_is_decoded() -> None:
    end = End(config(), Null())
    ready = encode_command(b"\x05READY\x0bSocket-Type\0\0\0\x04PUSH")
    end.take(Greeting("NULL").encode() + ready + b"\x00\x01a\x00\x01b")
    assert end.received == [b"a", b"b"]


@pytest.mark.promise("stalls")
@pytest.mark.parametrize("name", ["PLAIN", "CURVE", "NOISE"])
def test_only_a_short_hello_is_buffered_for_an_unauthenticated_peer(name: str) -> None:
    security = NoiseServer(curve_keys()[1]) if name == "NOISE" else securities(name)[1]
    server = End(config("ROUTER"), security)
    server.take(Greeting(name).encode())
    server.take(b"\x06" + (1025).to_bytes(8, "big"))
    assert "limit of 1024" in str(server.error)


@pytest.mark.promise("stalls")
def test_data_after_hello_is_bounded_too() -> None:
    wire = pair("CURVE")
    wire.right.take(Greeting("CURVE").encode())
    wire.left.take(Greeting("CURVE").encode())
    wire.right.take(wire.left.drain()[64:])
    assert wire.right.error is None
    wire.right.take(b"\x06" + (16_385).to_bytes(8, "big"))
    assert "limit of 16384" in str(wire.right.error)


def test_a_peer_that_keeps_sending_before_it_is_accepted_is_disconnected() -> None:
    wire = WirePair(End(config(), Null()), End(config(), Null(accept)))
    wire.right.verdict = None
    wire.run()
    for _ in range(40):
        wire.right.take(b"\0" * 10_000)
    assert isinstance(wire.right.error, HandshakeFailed)


@pytest.mark.parametrize("name", MECHANISMS)
def test_subscriptions_reach_publishers_in_stream_order(name: str) -> None:
    wire = pair(name, takes_subscriptions=True)
    wire.run()
    core = wire.left.core
    stream = b"".join(core.encode([b"before"]))
    stream += b"".join(core.encode_subscription(b"T" * 255, subscribe=True))
    stream += b"".join(core.encode_subscription(b"T", subscribe=False))
    stream += b"".join(core.encode([b"after"]))
    wire.right.take(stream)
    assert wire.right.received == [b"before", b"\x01" + b"T" * 255, b"\x00T", b"after"]


def test_subscriptions_to_a_minor_0_peer_are_messages() -> None:
    wire = pair("NULL", takes_subscriptions=True)
    wire.run(
        lambda _, data: data.replace(b"\x7f\x03\x01", b"\x7f\x03\x00").replace(b"\x03\x01NULL", b"\x03\0NULL")
    )
    if wire.left.peer is not None and wire.left.peer.minor == 0:
        assert b"".join(wire.left.core.encode_subscription(b"AB", subscribe=True)) == b"\x00\x03\x01AB"


@pytest.mark.parametrize(
    "body", [b"\x04PING", b"\x04PING\0", b"\x07UNKNOWN", b"", b"\xff", b"\x09subscribeA"]
)
def test_unknown_and_malformed_commands_are_ignored(body: bytes) -> None:
    wire = pair("NULL", takes_subscriptions=True)
    wire.run()
    wire.right.take(encode_command(body) + b"\x00\x01a")
    assert wire.right.received == [b"a"]
    assert wire.right.drain() == b""


def test_a_ping_is_answered_with_its_context_cut_to_16() -> None:
    wire = pair("NULL")
    wire.run()
    wire.right.take(encode_command(b"\x04PING\x00\x00" + b"c" * 20))
    assert wire.right.drain() == encode_command(b"\x04PONG" + b"c" * 16)


def test_an_error_command_in_traffic_reports_the_peers_reason() -> None:
    wire = pair("NULL")
    wire.run()
    wire.right.take(encode_command(b"\x05ERROR\x03bad"))
    assert isinstance(wire.right.error, PeerRefused)
    assert wire.right.error.reason == "bad"


def test_good_messages_before_an_error_are_delivered_first() -> None:
    wire = pair("NULL", max_message_size=10)
    wire.run()
    wire.right.take(b"\x00\x01a" + b"\x00\x0b" + bytes(11))
    assert wire.right.received == [b"a"]
    assert isinstance(wire.right.error, ProtocolError)


@pytest.mark.parametrize("name", MECHANISMS)
def test_maxmsgsize_counts_what_is_inside_the_seal(name: str) -> None:
    wire = pair(name, max_message_size=300)
    wire.run()
    deliver(wire.left, wire.right, [b"x" * 300])
    assert wire.right.received == [b"x" * 300]
    deliver(wire.left, wire.right, [b"x" * 301])
    assert isinstance(wire.right.error, ProtocolError)


@pytest.mark.parametrize("name", ["NULL", "NOISE"])
def test_the_limit_holds_messages_back(name: str) -> None:
    wire = pair(name)
    wire.run()
    texts: list[Message] = [b"%d" % number for number in range(110)]
    stream, more = (b"".join(wire.left.core.encode(some)) for some in (texts[:100], texts[100:]))
    core = wire.right.core
    assert core.receive_data(stream, 0.0, 30) == texts[:30]
    assert core.has_buffered_messages
    assert core.receive_data(more, 0.0, 30) == texts[30:60]
    assert core.has_buffered_messages
    assert core.receive_data(b"", 0.0, 50) == texts[60:]
    assert not core.has_buffered_messages


def test_a_replayed_sealed_message_is_refused() -> None:
    wire = pair("CURVE")
    wire.run()
    stream = b"".join(wire.left.core.encode([b"once"]))
    wire.right.take(stream)
    wire.right.take(stream)
    assert wire.right.received == [b"once"]
    assert isinstance(wire.right.error, ProtocolError)


def test_a_sealed_message_in_several_outer_frames_is_refused() -> None:
    wire = pair("CURVE")
    wire.run()
    wire.right.take(b"\x01\x01a\x00\x01b")
    assert isinstance(wire.right.error, ProtocolError)


@pytest.mark.parametrize(
    "body", [b"\x04PING\0\1", b"\x05ERROR\x03bad", b"\x09SUBSCRIBEA", b"\x07UNKNOWN", b""]
)
@pytest.mark.parametrize("name", ["CURVE", "NOISE"])
def test_a_command_injected_into_a_sealed_connection_is_tampering(name: str, body: bytes) -> None:
    wire = pair(name, takes_subscriptions=True)
    wire.run()
    due = wire.right.core.next_timeout()
    wire.right.take(encode_command(body))
    if wire.right.error is None:  # NOISE has read a length, and waits for that many bytes
        wire.right.take(bytes(65536))
    assert isinstance(wire.right.error, Tampered)
    assert wire.right.received == []
    assert wire.right.drain() == b""
    assert wire.right.core.next_timeout() == due


@pytest.mark.integration
@pytest.mark.parametrize("name", ["CURVE", "NOISE"])
@pytest.mark.parametrize("size", [5, 300])
def test_no_bit_of_a_sealed_frames_header_can_be_changed(name: str, size: int) -> None:
    for bit in range(8 * 9):
        wire = pair(name)
        wire.run()
        stream = bytearray(b"".join(wire.left.core.encode([[b"delete", b"x" * size], b"next"])))
        stream[bit // 8] ^= 1 << bit % 8
        wire.right.take(bytes(stream) + bytes(65536))
        assert wire.right.received == []
        is_waiting = wire.right.error is None and bit >= 8  # for the rest of a frame whose length has grown
        assert is_waiting or isinstance(wire.right.error, Tampered)


# -- time -----------------------------------------------------------------------------------------------------


def test_a_handshake_that_takes_too_long_fails() -> None:
    end = End(config(handshake_timeout=30.0), Null())
    assert end.core.next_timeout() == 30.0
    end.core.handle_timeout(29.9)
    with pytest.raises(HandshakeFailed, match="30 s"):
        end.core.handle_timeout(30.0)


def test_a_silent_peer_is_pinged_and_then_disconnected() -> None:
    wire = pair("NULL", heartbeat_interval=2.0, heartbeat_timeout=5.0, heartbeat_ttl=6.0)
    wire.run()
    core = wire.left.core
    assert core.next_timeout() == 2.0
    core.handle_timeout(2.0)
    assert wire.left.drain() == encode_command(b"\x04PING" + (60).to_bytes(2, "big"))
    for now in (4.0, 6.0):
        core.handle_timeout(now)
    assert core.next_timeout() == 7.0
    with pytest.raises(ProtocolError, match="silent"):
        core.handle_timeout(7.0)


def test_a_zero_timeout_never_expires() -> None:
    wire = pair("NULL", heartbeat_interval=2.0, heartbeat_timeout=0.0)
    wire.run()
    for now in (2.0, 4.0, 60.0):
        wire.left.core.handle_timeout(now)
        assert wire.left.drain()


def test_any_traffic_is_a_sign_of_life() -> None:
    wire = pair("NULL", heartbeat_interval=2.0)
    wire.run()
    wire.left.core.handle_timeout(2.0)
    wire.left.now = 3.9
    wire.left.take(b"\x00\x01a")
    wire.left.core.handle_timeout(4.0)
    assert wire.left.core.state is ConnectionState.TRAFFIC


def test_a_pings_time_to_live_is_honoured() -> None:
    wire = pair("NULL")
    wire.run()
    wire.right.now = 10.0
    wire.right.take(encode_command(b"\x04PING\x00\x05"))
    assert wire.right.core.next_timeout() == 10.5
    with pytest.raises(ProtocolError, match="silent"):
        wire.right.core.handle_timeout(10.5)


def test_the_idle_timer_is_reset_while_the_owner_does_not_read() -> None:
    wire = pair("NULL", heartbeat_interval=2.0)
    wire.run()
    wire.left.core.handle_timeout(2.0)
    wire.left.core.reset_idle_timer(4.0)
    wire.left.core.handle_timeout(4.0)
    assert wire.left.core.state is ConnectionState.TRAFFIC
