import contextlib
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.errors import (
    AuthenticationFailed,
    HandshakeFailed,
    OptionError,
    PeerRefused,
    ProtocolError,
    StateError,
)
from covey.security.commands import make_command
from covey.security.curve.boxes import new_keypair, open_box, seal_box, shared_key
from covey.security.curve.keys import CurveKeys
from covey.security.curve.mechanism import CurveClientMechanism, CurveServerMechanism
from covey.security.curve.security import CurveClient, CurveServer, GuestServer
from covey.security.mechanism import Mechanism, MechanismState, Sealing, Security
from tests.properties import max_examples
from tests.security.helpers import REFUSALS, accept, are_ready, decide, drain, refuse, run_handshake

SERVER = CurveKeys.generate()
CLIENT = CurveKeys.generate()
DEALER = {"Socket-Type": b"DEALER", "Identity": b"ABC"}
ROUTER = {"Socket-Type": b"ROUTER"}
SIZES = [200, 168, 257 + 38, 30 + 22]


def client(server_key: bytes = SERVER.public_bytes) -> CurveClientMechanism:
    return CurveClient(CLIENT, server_key).new_mechanism(DEALER)


def server(*, asking: bool = False) -> CurveServerMechanism:
    return CurveServer(SERVER, accept if asking else None).new_mechanism(ROUTER)


def pair() -> tuple[CurveClientMechanism, CurveServerMechanism]:
    one, two = client(), server()
    run_handshake(one, two)
    assert are_ready(one, two)
    return one, two


def test_client_and_server_implement_security_and_hide_their_secret() -> None:
    securities: list[Security] = [CurveClient(CLIENT, SERVER.public), CurveServer(SERVER)]
    assert [security.as_server for security in securities] == [False, True]
    assert {security.mechanism for security in securities} == {"CURVE"}
    for security, keys in zip(securities, (CLIENT, SERVER), strict=True):
        assert keys.secret not in repr(security)
        assert security.new_mechanism({}).sealing is Sealing.MESSAGE


def test_both_sides_receive_the_peers_metadata() -> None:
    one, two = client(), server()
    said = run_handshake(one, two)
    assert are_ready(one, two)
    assert two.peer_metadata == DEALER
    assert one.peer_metadata == ROUTER
    assert [len(body) for body in said] == SIZES


def test_metadata_and_client_key_are_not_sent_in_cleartext() -> None:
    said = b"".join(run_handshake(client(), server()))
    for clear in (b"DEALER", b"ABC", b"ROUTER", b"Socket-Type", CLIENT.public_bytes, SERVER.public_bytes):
        assert clear not in said


def test_the_authenticator_sees_the_proven_key_and_the_metadata() -> None:
    one, two = client(), server(asking=True)
    for _ in range(2):
        for body in drain(one):
            two.receive_command(body)
        for body in drain(two):
            one.receive_command(body)
    assert two.state is MechanismState.AUTHENTICATING
    request = two.authentication_request
    assert request is not None
    assert request.credentials == (CLIENT.public_bytes,)
    assert request.metadata == DEALER
    decide(two)
    one.receive_command(drain(two)[0])
    assert are_ready(one, two)
    assert two.user_id == "somebody"


def test_a_refused_client_receives_an_error() -> None:
    one, two = client(), server(asking=True)
    with pytest.raises(AuthenticationFailed):
        run_handshake(one, two, refuse(400))
    with pytest.raises(PeerRefused) as caught:
        one.receive_command(drain(two)[0])
    assert caught.value.reason == "400"
    assert two.state is MechanismState.FAILED


def test_a_client_with_the_wrong_server_key_is_dropped_silently() -> None:
    one, two = client(CurveKeys.generate().public_bytes), server()
    with pytest.raises(HandshakeFailed):
        run_handshake(one, two)
    assert drain(two) == []


@pytest.mark.parametrize("key", [bytes(32), b"\x01" + bytes(31)])
def test_a_low_order_server_key_is_refused(key: bytes) -> None:
    with pytest.raises(OptionError):
        CurveClient(CLIENT, key)


def test_a_man_in_the_middle_who_swaps_keys_gets_no_session() -> None:
    mallory = CurveKeys.generate()
    false_server = CurveServer(mallory).new_mechanism(ROUTER)
    with pytest.raises(HandshakeFailed):
        run_handshake(client(), false_server)


@pytest.mark.parametrize("version", [b"\x00\x00", b"\x01\x01", b"\x02\x00"])
def test_another_version_is_refused(version: bytes) -> None:
    hello = drain(client())[0]
    with pytest.raises(HandshakeFailed):
        server().receive_command(hello[:6] + version + hello[8:])


def test_a_vouch_for_another_server_is_refused() -> None:
    _with_vouch(lambda public, _: public + CurveKeys.generate().public_bytes)


def test_a_vouch_for_another_connection_is_refused() -> None:
    _with_vouch(lambda _, server_key: new_keypair(os.urandom)[0] + server_key)


def test_a_man_in_the_middle_cannot_impersonate_a_client() -> None:
    """The attacker connects directly and claims the client's key, but cannot seal its vouch."""
    mallory = CurveKeys.generate()
    _with_vouch(lambda public, server_key: public + server_key, signer=mallory, match="failed authentication")


def test_a_man_in_the_middle_who_swaps_the_connection_keys_gets_no_session() -> None:
    """HELLO and WELCOME come from one connection, the rest from another."""
    one, other, two = client(), client(), server()
    two.receive_command(drain(other)[0])
    drain(one)
    with pytest.raises(HandshakeFailed):
        one.receive_command(drain(two)[0])
    assert one.state is MechanismState.FAILED


def test_a_recorded_cookie_is_rejected_on_another_connection() -> None:
    one, first, second = client(), server(), server()
    hello = drain(one)[0]
    first.receive_command(hello)
    second.receive_command(hello)
    one.receive_command(drain(first)[0])
    with pytest.raises(HandshakeFailed, match="cookie"):
        second.receive_command(drain(one)[0])


@pytest.mark.promise("cost")
def test_a_hello_flood_is_cheap_for_the_guest_server_and_guests_still_connect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    guests = GuestServer(SERVER, accept)
    computed: list[bytes] = []
    monkeypatch.setattr(
        "covey.security.curve.mechanism.shared_key",
        lambda public, secret: computed.append(public) or shared_key(public, secret),
    )
    recorded = drain(client())[0]
    for hello in [make_command(b"HELLO", b"\x01\x00" + bytes(72) + b"k" * 32 + bytes(88)), recorded] * 1000:
        with contextlib.suppress(HandshakeFailed):
            guests.new_mechanism(ROUTER).receive_command(hello)
    assert len(computed) < 200
    for _ in range(20):
        one, two = client(), guests.new_mechanism(ROUTER)
        with contextlib.suppress(HandshakeFailed):
            run_handshake(one, two)
        if are_ready(one, two):
            break
    assert are_ready(one, two)
    assert are_ready(*_met(client(), guests.new_mechanism(ROUTER)))


def _met(one: Mechanism, two: Mechanism) -> tuple[Mechanism, Mechanism]:
    run_handshake(one, two)
    return one, two


def test_nothing_is_sealed_or_opened_before_the_handshake_completes() -> None:
    for mechanism in (client(), server()):
        with pytest.raises(StateError):
            mechanism.seal(0, b"x")
        with pytest.raises(StateError):
            mechanism.open(bytes(40))


def test_client_nonces_continue_from_the_handshake() -> None:
    one, two = pair()
    assert [one.seal(0, b"")[8:16], two.seal(0, b"")[8:16]] == [bytes(7) + b"\x03", bytes(7) + b"\x02"]


def test_frames_arrive_with_their_flags() -> None:
    one, two = pair()
    for sender, receiver in ((one, two), (two, one)):
        for flags in range(4):
            for payload in (b"", b"x", bytes(70_000)):
                assert receiver.open(sender.seal(flags, payload)) == (flags, payload)


def test_a_replayed_or_reordered_frame_is_refused_and_a_gap_is_not() -> None:
    one, two = pair()
    first, second, third = (one.seal(0, bytes((n,))) for n in range(3))
    assert two.open(second) == (0, b"\x01")
    for old in (first, second):
        with pytest.raises(ProtocolError, match="replay"):
            two.open(old)
    assert two.open(third) == (0, b"\x02")


def test_a_reflected_frame_does_not_open() -> None:
    one, two = pair()
    two.seal(0, b"")
    with pytest.raises(ProtocolError):
        one.open(one.seal(0, b"mine"))


def test_any_flipped_bit_in_a_frame_is_detected() -> None:
    one, two = pair()
    body = one.seal(1, b"payload")
    for position in range(len(body)):
        forged = bytearray(body)
        forged[position] ^= 1
        with pytest.raises(ProtocolError):
            two.open(bytes(forged))
        with pytest.raises(ProtocolError):
            two.open(body[:position])
    assert two.open(body) == (1, b"payload")


def test_the_counter_does_not_wrap() -> None:
    one, two = pair()
    one._next = 2**64 - 1
    assert two.open(one.seal(0, b"last")) == (0, b"last")
    with pytest.raises(ProtocolError, match="nonces"):
        one.seal(0, b"")
    with pytest.raises(ProtocolError, match="nonces"):
        one._seal(b"", b"CurveZMQINITIATE", bytes(32))


def test_no_frame_is_accepted_after_the_last_nonce() -> None:
    """A sender that did wrap is refused: what it seals then repeats nonces."""
    one, two = pair()
    one._next = 2**64 - 1
    last = one.seal(0, b"last")
    assert last[8:16] == b"\xff" * 8
    assert two.open(last) == (0, b"last")
    for wrapped in (0, 1, 2**63, 2**64 - 1):
        one._next = wrapped
        with pytest.raises(ProtocolError, match="replay"):
            two.open(one.seal(0, b"again"))


def test_the_two_directions_of_two_connections_share_nothing() -> None:
    (one, two), (three, four) = pair(), pair()
    with pytest.raises(ProtocolError):
        four.open(one.seal(0, b"x"))
    with pytest.raises(ProtocolError):
        three.open(two.seal(0, b"x"))


def _with_vouch(said: object, *, signer: CurveKeys = CLIENT, match: str = "vouch") -> None:
    """Let a client send an INITIATE whose vouch, sealed by `signer`, contains what `said(C', S)` returns."""
    assert callable(said)
    two = server()
    public, secret = new_keypair(os.urandom)
    key = shared_key(SERVER.public_bytes, secret)
    nonce = bytes(7) + b"\x01"
    hello = b"\x01\x00" + bytes(72) + public + nonce + seal_box(bytes(64), b"CurveZMQHELLO---" + nonce, key)
    two.receive_command(make_command(b"HELLO", hello))
    welcome = drain(two)[0][8:]
    content = open_box(welcome[16:], b"WELCOME-" + welcome[:16], key)
    session = shared_key(content[:32], secret)
    vouch = seal_box(
        said(public, SERVER.public_bytes),
        b"VOUCH---" + bytes(16),
        shared_key(content[:32], signer.secret_bytes),
    )
    nonce = bytes(7) + b"\x02"
    box = seal_box(CLIENT.public_bytes + bytes(16) + vouch, b"CurveZMQINITIATE" + nonce, session)
    with pytest.raises(HandshakeFailed, match=match):
        two.receive_command(make_command(b"INITIATE", content[32:] + nonce + box))


@pytest.mark.promise("handshakes")
@pytest.mark.integration
def test_every_flipped_byte_of_every_command_ends_the_handshake() -> None:
    for step, length in enumerate(SIZES):
        for position in range(length):
            _tampered(step, lambda body, at=position: body[:at] + bytes((body[at] ^ 0x80,)) + body[at + 1 :])


def test_every_truncation_and_an_extension_ends_the_handshake() -> None:
    for step, length in enumerate(SIZES):
        for cut in range(0, length, 3):
            _tampered(step, lambda body, at=cut: body[:at])
        _tampered(step, lambda body: body + b"\0")


def test_every_reflection_and_repetition_ends_the_handshake() -> None:
    for step in range(4):
        one, two = client(), server()
        body = _step(one, two, step)
        sender, receiver = (one, two) if step % 2 == 0 else (two, one)
        if step < 3:
            with pytest.raises(REFUSALS):
                sender.receive_command(body)
        receiver.receive_command(body)
        drain(receiver)
        with pytest.raises(REFUSALS):
            receiver.receive_command(body)


def test_every_command_out_of_order_ends_the_handshake() -> None:
    for number in range(4):
        for other in range(4):
            if other == number:
                continue
            ends = client(), server()
            _step(*ends, number)
            foreign = _step(client(), server(), other)
            with pytest.raises(REFUSALS):
                ends[(number + 1) % 2].receive_command(foreign)


def test_a_replayed_handshake_yields_no_session() -> None:
    said = run_handshake(client(), server())
    victim, deceived = server(), client()
    drain(deceived)
    victim.receive_command(said[0])
    for mechanism, body in ((victim, said[2]), (deceived, said[1])):
        with pytest.raises(HandshakeFailed):
            mechanism.receive_command(body)
        assert mechanism.state is MechanismState.FAILED


@pytest.mark.integration
@max_examples(200)
@given(
    st.lists(
        st.tuples(
            st.sampled_from([b"HELLO", b"WELCOME", b"INITIATE", b"READY", b"ERROR", b"x"]),
            st.sampled_from([0, 24, 160, 194, 249, 300]).flatmap(lambda size: st.binary(max_size=size)),
        ),
        max_size=4,
    ),
    st.booleans(),
)
def test_arbitrary_input_raises_only_handshake_errors(
    commands: list[tuple[bytes, bytes]], at_server: bool
) -> None:
    mechanism = server() if at_server else client()
    try:
        for name, data in commands:
            mechanism.receive_command(bytes((len(name),)) + name + data)
    except REFUSALS:
        assert mechanism.state is MechanismState.FAILED
    assert mechanism.state is not MechanismState.READY


def _step(one: CurveClientMechanism, two: CurveServerMechanism, step: int) -> bytes:
    """Continue until command number `step` is about to arrive, and return it."""
    ends = (one, two)
    body = drain(one)[0]
    for number in range(step):
        receiver = ends[(number + 1) % 2]
        receiver.receive_command(body)
        body = drain(receiver)[0]
    return body


def _tampered(step: int, change: object) -> None:
    assert callable(change)
    one, two = client(), server()
    body = _step(one, two, step)
    receiver = two if step % 2 == 0 else one
    changed = change(body)
    with pytest.raises(REFUSALS):
        receiver.receive_command(changed)
    assert receiver.state is MechanismState.FAILED
    assert drain(receiver) == []
