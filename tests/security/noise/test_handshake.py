from collections.abc import Callable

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
from covey.security.commands import encode_metadata, split_command
from covey.security.curve.keys import CurveKeys
from covey.security.handshake import PENDING_HANDSHAKE_LIMIT
from covey.security.mechanism import MechanismState, Sealing, Security
from covey.security.noise import ciphers
from covey.security.noise.mechanism import NoiseClientMechanism, NoiseServerMechanism, gate_key, gate_tag
from covey.security.noise.security import NoiseClient, NoiseServer
from tests.properties import max_examples
from tests.security.helpers import REFUSALS, accept, are_ready, decide, drain, refuse, run_handshake

CLIENT = CurveKeys.generate()
SERVER = CurveKeys.generate()
PSK = bytes(range(32))
DEALER = {"Socket-Type": b"DEALER", "Identity": b"ABC"}
ROUTER = {"Socket-Type": b"ROUTER"}
Ends = tuple[NoiseClientMechanism, NoiseServerMechanism]


def xx() -> Ends:
    client = NoiseClient(CLIENT, is_trusted=lambda key: key == SERVER.public_bytes)
    return client.new_mechanism(DEALER), NoiseServer(SERVER).new_mechanism(ROUTER)


def ik() -> Ends:
    return NoiseClient(CLIENT, SERVER.public).new_mechanism(DEALER), NoiseServer(SERVER).new_mechanism(ROUTER)


def xxpsk3() -> Ends:
    client, server = NoiseClient(CLIENT, psk=PSK), NoiseServer(SERVER, psk=PSK)
    return client.new_mechanism(DEALER), server.new_mechanism(ROUTER)


every_pattern = pytest.mark.parametrize("make", [xx, ik, xxpsk3])
Make = Callable[[], Ends]


def step(ends: Ends, number: int) -> bytes:
    """Continue until command `number` (0 HELLO ... 3 READY) is about to arrive, and return it."""
    body = drain(ends[0])[0]
    for index in range(number):
        receiver = ends[(index + 1) % 2]
        receiver.receive_command(body)
        body = drain(receiver)[0]
    return body


def test_client_and_server_implement_security_and_hide_their_secrets() -> None:
    securities: list[Security] = [NoiseClient(CLIENT, psk=PSK), NoiseServer(SERVER, psk=PSK)]
    assert [security.as_server for security in securities] == [False, True]
    for security, keys in zip(securities, (CLIENT, SERVER), strict=True):
        assert security.mechanism == "NOISE"
        assert security.new_mechanism({}).sealing is Sealing.STREAM
        assert keys.secret not in repr(security)
        assert repr(PSK) not in repr(security)


@every_pattern
def test_both_sides_receive_the_peers_metadata(make: Make) -> None:
    one, two = make()
    said = run_handshake(one, two)
    assert are_ready(one, two)
    assert (one.peer_metadata, two.peer_metadata) == (ROUTER, DEALER)
    assert (one.remote_key, two.remote_key) == (SERVER.public_bytes, CLIENT.public_bytes)
    for clear in (b"DEALER", b"ABC", b"ROUTER", b"Type", CLIENT.public_bytes, SERVER.public_bytes):
        assert clear not in b"".join(said)


def test_commands_have_the_documented_sizes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ciphers, "_features", frozenset)  # so that no cipher is agreed on in the metadata
    metadata = len(encode_metadata(DEALER)), len(encode_metadata(ROUTER))
    documented = {xx: (52, 96, 64, 16), ik: (116, 48, 16, 16), xxpsk3: (68, 96, 64, 16)}
    for make, (hello, welcome, initiate, ready) in documented.items():
        sizes = [len(split_command(body)[1]) for body in run_handshake(*make())]
        assert sizes == [hello, welcome, initiate + metadata[0], ready + metadata[1]]


def test_a_payload_in_hello_is_refused() -> None:
    one, two = xx()
    data = drain(one)[0][6:-16] + b"payload"
    with pytest.raises(HandshakeFailed, match="unexpected payload"):
        two.receive_command(b"\x05HELLO" + data + gate_tag(gate_key(b"", b""), data))


@every_pattern
def test_records_flow_in_both_directions(make: Make) -> None:
    one, two = make()
    run_handshake(one, two)
    for size in (1, 65_519, 65_520, 300_000):
        for sealing, opening in ((one, two), (two, one)):
            opened: list[memoryview] = []
            opening.open_records(b"".join(sealing.seal_records([bytes(size)])), opened)
            assert b"".join(opened) == bytes(size)
    with pytest.raises(ProtocolError):
        one.open_records(b"".join(one.seal_records([b"reflected"])), [])


@pytest.mark.promise("forward-secrecy")
@every_pattern
def test_long_term_keys_cannot_decrypt_a_recorded_connection(make: Make) -> None:
    ends = make()
    run_handshake(*ends)
    recorded = b"".join(ends[0].seal_records([b"among members"]))
    thieves = make()  # an attacker with every key except this connection's ephemeral ones
    run_handshake(*thieves)
    for thief in thieves:
        with pytest.raises(ProtocolError):
            thief.open_records(recorded, [])
    opened: list[memoryview] = []
    ends[1].open_records(recorded, opened)
    assert opened == [b"among members"]


@pytest.mark.parametrize("cipher", ["ChaChaPoly", "AESGCM"])
@pytest.mark.parametrize("hash_name", ["BLAKE2s", "SHA256"])
def test_the_client_chooses_the_suite(cipher: str, hash_name: str) -> None:
    client = NoiseClient(CLIENT, SERVER.public, cipher=cipher, hash=hash_name)
    ends = client.new_mechanism(DEALER), NoiseServer(SERVER).new_mechanism(ROUTER)
    run_handshake(*ends)
    assert are_ready(*ends)
    assert cipher in repr(client)


@pytest.mark.promise("handshakes")
@pytest.mark.parametrize("make", ["default", "AEGIS"])
@pytest.mark.parametrize(
    ("client_has_aes", "server_has_aes", "expected"),
    [(True, True, "AEGIS"), (True, False, "ChaChaPoly"), (False, True, "ChaChaPoly")],
)
def test_aegis_is_negotiated_if_both_ends_have_fast_aegis(
    monkeypatch: pytest.MonkeyPatch, make: str, client_has_aes: bool, server_has_aes: bool, expected: str
) -> None:
    def on(has_aes: bool) -> None:
        monkeypatch.setattr(ciphers, "_features", lambda: frozenset({"aes"} if has_aes else ()))

    on(client_has_aes)
    if make == "AEGIS" and not client_has_aes:
        return  # as requested
    client = NoiseClient(CLIENT, SERVER.public, cipher=None if make == "default" else make)
    one = client.new_mechanism(DEALER)
    on(server_has_aes)
    two = NoiseServer(SERVER).new_mechanism(ROUTER)
    run_handshake(one, two)
    assert are_ready(one, two)
    assert (one.peer_metadata, two.peer_metadata) == (ROUTER, DEALER)
    assert one._sealer is not None
    assert one._sealer._cipher._cipher.name == expected
    opened: list[memoryview] = []
    two.open_records(b"".join(one.seal_records([b"sealed"])), opened)
    assert bytes(opened[0]) == b"sealed"


@every_pattern
def test_the_chosen_suite_cannot_be_changed_in_transit(make: Make) -> None:
    for position in range(6, 10):
        for value in range(4):
            one, two = make()
            hello = drain(one)[0]
            if hello[position] == value:
                continue
            with pytest.raises(HandshakeFailed):
                two.receive_command(hello[:position] + bytes((value,)) + hello[position + 1 :])


def test_the_prologue_binds_the_choice_even_behind_the_gate() -> None:
    """XX has no key for its gate: let the attacker change the hash's code and recompute the tag."""
    one, two = xx()
    hello = bytearray(drain(one)[0])
    hello[9] = 3 - hello[9]
    data = bytes(hello[6:-16])
    two.receive_command(b"\x05HELLO" + data + gate_tag(gate_key(b"", b""), data))
    with pytest.raises(HandshakeFailed):
        one.receive_command(drain(two)[0])


@pytest.mark.promise("handshakes")
@pytest.mark.integration
@every_pattern
def test_every_flipped_byte_of_every_command_ends_the_handshake(make: Make) -> None:
    for number in range(4):
        for position in range(len(step(make(), number))):
            for bit in (0x01, 0x80):
                ends = make()
                body = step(ends, number)
                changed = body[:position] + bytes((body[position] ^ bit,)) + body[position + 1 :]
                ends_without_session(ends, number, changed)


@pytest.mark.integration
@every_pattern
def test_every_truncation_and_an_extension_ends_the_handshake(make: Make) -> None:
    for number in range(4):
        for cut in range(len(step(make(), number))):
            ends = make()
            ends_without_session(ends, number, step(ends, number)[:cut])
        ends = make()
        ends_without_session(ends, number, step(ends, number) + b"\0")


@every_pattern
def test_every_command_replayed_at_another_connection_gives_no_session(make: Make) -> None:
    recorded = make()
    commands = [step(recorded, 0)]
    for number in range(3):
        receiver = recorded[(number + 1) % 2]
        receiver.receive_command(commands[-1])
        commands.append(drain(receiver)[0])
    _, victim = make()
    victim.receive_command(commands[0])
    with pytest.raises(HandshakeFailed):
        victim.receive_command(commands[2])
    deceived, _ = make()
    drain(deceived)
    with pytest.raises(HandshakeFailed):
        deceived.receive_command(commands[1])
    for number in (2, 3):
        ends = make()
        step(ends, number)
        with pytest.raises(HandshakeFailed):
            ends[(number + 1) % 2].receive_command(commands[number])


@every_pattern
def test_every_reflection_repetition_and_reordering_ends_the_handshake(make: Make) -> None:
    for number in range(4):
        for other in range(4):
            ends = make()
            body = step(ends, number)
            foreign = step(make(), other)
            sender, receiver = ends[number % 2], ends[(number + 1) % 2]
            if sender.state is MechanismState.EXCHANGING:
                with pytest.raises(REFUSALS):
                    sender.receive_command(body)
            if other != number:
                with pytest.raises(REFUSALS):
                    receiver.receive_command(foreign)
                continue
            receiver.receive_command(body)
            with pytest.raises(REFUSALS):
                receiver.receive_command(body)


def test_the_gate_rejects_clients_without_the_psk() -> None:
    server = NoiseServer(SERVER, psk=PSK)
    for client in (NoiseClient(CLIENT, psk=bytes(32)), NoiseClient(CLIENT, SERVER.public)):
        one, two = client.new_mechanism(DEALER), server.new_mechanism(ROUTER)
        with pytest.raises(HandshakeFailed):
            run_handshake(one, two)
        assert drain(two) == []


@pytest.mark.promise("cost")
def test_failing_the_gate_costs_no_key_exchange(monkeypatch: pytest.MonkeyPatch) -> None:
    """No key is generated or examined: an outsider costs only the gate's hash."""
    hellos = [
        drain(NoiseClient(CLIENT, psk=bytes(32)).new_mechanism(DEALER))[0],
        drain(NoiseClient(CLIENT, SERVER.public, psk=bytes(32)).new_mechanism(DEALER))[0],
        drain(NoiseClient(CLIENT, CurveKeys.generate().public).new_mechanism(DEALER))[0],
    ]
    servers = [NoiseServer(SERVER, psk=PSK)] * 2 + [NoiseServer(SERVER)]
    mechanisms = [server.new_mechanism(ROUTER) for server in servers]

    def curve(*arguments: object, **options: object) -> None:
        pytest.fail("a key exchange for an unauthenticated client")

    monkeypatch.setattr("covey.security.noise.mechanism.HandshakeState", curve)
    for mechanism, hello in zip(mechanisms, hellos, strict=True):
        with pytest.raises(HandshakeFailed, match="without the pre-shared key"):
            mechanism.receive_command(hello)
        assert drain(mechanism) == []


def flooded(server: NoiseServer, hello: bytes) -> NoiseServer:
    """Replay a recorded HELLO to a server until it demands cookies."""
    for _ in range(PENDING_HANDSHAKE_LIMIT):
        victim = server.new_mechanism(ROUTER)
        victim.receive_command(hello)
        assert split_command(drain(victim)[0])[0] == b"WELCOME"
    return server


@pytest.mark.promise("cost")
@pytest.mark.parametrize(
    "make_client",
    [
        lambda: NoiseClient(CLIENT, psk=PSK),
        lambda: NoiseClient(CLIENT, SERVER.public),
        lambda: NoiseClient(CLIENT, is_trusted=lambda _: True),
    ],
)
def test_clients_connect_with_a_cookie_during_a_hello_replay_flood(
    make_client: Callable[[], NoiseClient],
) -> None:
    client = make_client()
    server = NoiseServer(SERVER, psk=PSK if client._plan.psk else None)
    flooded(server, drain(client.new_mechanism(DEALER))[0])
    one, two = client.new_mechanism(DEALER), server.new_mechanism(ROUTER)
    names = [split_command(body)[0] for body in run_handshake(one, two)]
    assert names == [b"HELLO", b"RETRY", b"HELLO", b"WELCOME", b"INITIATE", b"READY"]
    assert are_ready(one, two)


@pytest.mark.promise("cost")
def test_under_load_a_recorded_hello_costs_no_key_exchange(monkeypatch: pytest.MonkeyPatch) -> None:
    client = NoiseClient(CLIENT, psk=PSK)
    recorded = drain(client.new_mechanism(DEALER))[0]
    server = flooded(NoiseServer(SERVER, psk=PSK), recorded)
    one, two = client.new_mechanism(DEALER), server.new_mechanism(ROUTER)
    two.receive_command(drain(one)[0])
    one.receive_command(drain(two)[0])
    answered = drain(one)[0]  # with a cookie that is valid only for this connection

    def curve(*arguments: object, **options: object) -> None:
        pytest.fail("a key exchange for a replayed HELLO")

    monkeypatch.setattr("covey.security.noise.mechanism.HandshakeState", curve)
    for again in (recorded, answered):
        victim = server.new_mechanism(ROUTER)
        victim.receive_command(recorded)
        assert [split_command(body)[0] for body in drain(victim)] == [b"RETRY"]
        with pytest.raises(HandshakeFailed, match="does not answer RETRY"):
            victim.receive_command(again)
        assert drain(victim) == []


def test_completed_handshakes_end_the_cookie_requirement() -> None:
    client, server = NoiseClient(CLIENT, psk=PSK), NoiseServer(SERVER, psk=PSK)
    flooded(server, drain(client.new_mechanism(DEALER))[0])
    commands = [
        len(run_handshake(client.new_mechanism(DEALER), server.new_mechanism(ROUTER))) for _ in range(3)
    ]
    assert commands == [6, 4, 4]


def test_a_retry_is_answered_only_once() -> None:
    one = NoiseClient(CLIENT, psk=PSK).new_mechanism(DEALER)
    drain(one)
    retry = b"\x05RETRY" + bytes(16)
    one.receive_command(retry)
    assert len(drain(one)[0]) == 6 + 68 + 16
    with pytest.raises(HandshakeFailed, match="expected WELCOME, got RETRY"):
        one.receive_command(retry)
    for malformed in (retry[:-1], retry + b"\0"):
        other = NoiseClient(CLIENT, psk=PSK).new_mechanism(DEALER)
        with pytest.raises(HandshakeFailed, match="expected WELCOME"):
            other.receive_command(malformed)


def test_a_server_without_the_psk_gets_no_session() -> None:
    """Even if it ignores the gate, the client's last message and READY still need the psk."""
    one = NoiseClient(CLIENT, psk=PSK).new_mechanism(DEALER)
    two = NoiseServer(SERVER, psk=bytes(32)).new_mechanism(ROUTER)
    data = drain(one)[0][6:-16]
    two.receive_command(b"\x05HELLO" + data + gate_tag(gate_key(bytes(32), b""), data))
    one.receive_command(drain(two)[0])
    with pytest.raises(HandshakeFailed):
        two.receive_command(drain(one)[0])


def test_a_psk_does_not_bypass_the_server_key_check() -> None:
    client = NoiseClient(CLIENT, CurveKeys.generate().public, psk=PSK)
    with pytest.raises(HandshakeFailed, match="a different key than expected"):
        run_handshake(client.new_mechanism(DEALER), NoiseServer(SERVER, psk=PSK).new_mechanism(ROUTER))


def test_a_server_that_is_not_trusted_never_sees_our_key() -> None:
    one = NoiseClient(CLIENT, is_trusted=lambda key: False).new_mechanism(DEALER)
    two = NoiseServer(SERVER).new_mechanism(ROUTER)
    two.receive_command(drain(one)[0])
    with pytest.raises(HandshakeFailed, match="trusted"):
        one.receive_command(drain(two)[0])
    assert drain(one) == []


def test_a_man_in_the_middle_with_its_own_key_gets_no_session() -> None:
    mallory = NoiseServer(CurveKeys.generate())
    with pytest.raises(HandshakeFailed):
        run_handshake(ik()[0], mallory.new_mechanism(ROUTER))
    with pytest.raises(HandshakeFailed):
        run_handshake(xx()[0], mallory.new_mechanism(ROUTER))


def test_the_authenticator_sees_the_proven_key_and_the_metadata() -> None:
    one, two = (
        NoiseClient(CLIENT, SERVER.public).new_mechanism(DEALER),
        NoiseServer(SERVER, accept).new_mechanism({}),
    )
    body = step((one, two), 2)
    two.receive_command(body)
    request = two.authentication_request
    assert request is not None
    assert (request.mechanism, request.credentials, request.metadata) == (
        "NOISE",
        (CLIENT.public_bytes,),
        DEALER,
    )
    assert drain(two) == []
    decide(two)
    one.receive_command(drain(two)[0])
    assert are_ready(one, two)


def test_a_refused_client_receives_an_error() -> None:
    one, two = (
        NoiseClient(CLIENT, SERVER.public).new_mechanism(DEALER),
        NoiseServer(SERVER, accept).new_mechanism({}),
    )
    with pytest.raises(AuthenticationFailed):
        run_handshake(one, two, refuse(400))
    with pytest.raises(PeerRefused):
        one.receive_command(drain(two)[0])


@every_pattern
def test_nothing_is_sealed_or_opened_before_the_handshake_completes(make: Make) -> None:
    for mechanism in make():
        with pytest.raises(StateError):
            mechanism.seal_records([b"x"])
        with pytest.raises(StateError):
            mechanism.open_records(b"x", [])


def test_invalid_arguments_are_refused() -> None:
    with pytest.raises(OptionError, match="anyone"):
        NoiseClient(CLIENT)
    for key in (bytes(32), b"\x01" + bytes(31), b"short"):
        with pytest.raises(OptionError):
            NoiseClient(CLIENT, key)
    with pytest.raises(OptionError):
        NoiseClient(CLIENT, psk=bytes(31))
    with pytest.raises(OptionError):
        NoiseServer(SERVER, psk=b"")
    with pytest.raises(OptionError, match="ChaChaPoly, AESGCM"):
        NoiseClient(CLIENT, psk=PSK, cipher="AES")
    with pytest.raises(OptionError, match="BLAKE2s, SHA256"):
        NoiseClient(CLIENT, psk=PSK, hash="MD5")


@pytest.mark.integration
@max_examples(200)
@given(
    st.sampled_from([xx, ik, xxpsk3]),
    st.lists(
        st.tuples(
            st.sampled_from([b"HELLO", b"WELCOME", b"INITIATE", b"READY", b"ERROR", b"x"]),
            st.binary(max_size=150),
        ),
        max_size=4,
    ),
    st.integers(0, 1),
)
def test_arbitrary_input_raises_only_handshake_errors(
    make: Make, commands: list[tuple[bytes, bytes]], side: int
) -> None:
    mechanism = make()[side]
    try:
        for name, data in commands:
            mechanism.receive_command(bytes((len(name),)) + name + data)
    except REFUSALS:
        assert mechanism.state is MechanismState.FAILED
    assert mechanism.state is not MechanismState.READY


def ends_without_session(ends: Ends, number: int, changed: bytes) -> None:
    """Deliver `changed` instead of command `number`; X25519's unused bit may show one command later."""
    for later in range(number, 4):
        receiver = ends[(later + 1) % 2]
        try:
            receiver.receive_command(changed)
        except REFUSALS:
            assert receiver.state is MechanismState.FAILED
            assert drain(receiver) == []
            return
        assert later == 0
        changed = drain(receiver)[0]
    raise AssertionError("a session in spite of the change")


def test_a_key_uses_the_same_hash_on_every_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    for features in (frozenset(), frozenset({"aes", "sha_ni"})):
        monkeypatch.setattr(ciphers, "_features", lambda features=features: features)
        assert "SHA256" in repr(NoiseClient(CLIENT, psk=PSK))
