import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given, settings
from hypothesis import strategies as st
from nacl.bindings import crypto_aead_aegis128l_encrypt

from covey.errors import ProtocolError
from covey.security.noise import records
from covey.security.noise.ciphers import MAX_NONCE, MAX_RECORD_CONTENT, suite_by_names
from covey.security.noise.handshakestate import CipherState
from covey.security.noise.records import NoiseOpener, NoiseSealer
from tests.properties import max_examples

SUITES = {name: suite_by_names(name, "BLAKE2s") for name in ("ChaChaPoly", "AESGCM", "AEGIS")}
KEY = bytes(range(32))


def cipher_for_records(suite: str) -> CipherState:
    cipher = CipherState(SUITES[suite], KEY)
    cipher.begin_records()
    return cipher


def pair(suite: str = "ChaChaPoly") -> tuple[NoiseSealer, NoiseOpener]:
    return NoiseSealer(cipher_for_records(suite)), NoiseOpener(cipher_for_records(suite))


def seal(sealer: NoiseSealer, *plaintext: bytes) -> bytes:
    return b"".join(sealer.seal(plaintext))


def opened(opener: NoiseOpener, sealed: bytes | bytearray | memoryview) -> bytes:
    contents: list[memoryview] = []
    opener.open(sealed, contents)
    return b"".join(contents)


@pytest.fixture
def short_lived_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(records, "RECORDS_PER_KEY", 4)


@pytest.mark.parametrize("suite", SUITES)
@pytest.mark.parametrize("size", [1, 100, MAX_RECORD_CONTENT, MAX_RECORD_CONTENT + 1, 3 * MAX_RECORD_CONTENT])
def test_any_length_round_trips(suite: str, size: int) -> None:
    sealer, opener = pair(suite)
    sealed = seal(sealer, bytes(size))
    count = -(-size // MAX_RECORD_CONTENT)
    assert len(sealed) == size + (2 + SUITES[suite].records.tag_size) * count
    assert opened(opener, sealed) == bytes(size)
    assert len(opener._partial) == 0


@given(st.lists(st.integers(0, 70_000), min_size=1, max_size=6))
@settings(max_examples=60)
def test_buffers_are_sealed_as_if_they_were_one(sizes: list[int]) -> None:
    buffers = [bytes((index,)) * size for index, size in enumerate(sizes)]
    sealer, opener = pair()
    sealed = seal(sealer, *buffers)
    assert sealed == seal(pair()[0], b"".join(buffers))
    assert opened(opener, sealed) == b"".join(buffers)


@pytest.mark.parametrize("sizes", [[30, 200_000, 5], [65_519, 1, 65_518], [1, 65_518, 65_519, 0], [300_000]])
def test_a_long_flush_is_cut_into_the_same_records(sizes: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    buffers = [bytes((index,)) * size for index, size in enumerate(sizes)]
    together = seal(pair()[0], *buffers)
    monkeypatch.setattr(records, "_MAX_CONTIGUOUS_SIZE", 1000)
    assert seal(pair()[0], *buffers) == together


def test_flushes_and_reads_may_share_one_buffer() -> None:
    sealer, opener = pair()
    memory = memoryview(bytearray(400_000))
    for text in (b"a" * 200_000, b"b" * 70_000, b"c"):
        contents: list[memoryview] = []
        (sealed,) = sealer.seal([text], lambda size: memory[:size])
        opener.open(bytes(sealed), contents, lambda size: memory[:size])
        assert [bytes(piece) for piece in contents] == [text]


def test_an_empty_flush_produces_no_record() -> None:
    sealer, opener = pair()
    assert sealer.seal([]) == sealer.seal([b""]) == sealer.seal([b"", b""]) == []
    assert opened(opener, b"") == b""


@max_examples(100)
@given(st.lists(st.binary(min_size=1, max_size=300), max_size=8), st.integers(1, 50))
def test_chunks_of_any_size_round_trip(flushes: list[bytes], chunk: int) -> None:
    sealer, opener = pair()
    sealed = b"".join([seal(sealer, flush) for flush in flushes])
    contents = b""
    for start in range(0, len(sealed), chunk):
        contents += opened(opener, memoryview(sealed)[start : start + chunk])
        assert len(opener._partial) <= 318
    assert contents == b"".join(flushes)
    assert len(opener._partial) == 0


def test_every_flipped_byte_is_detected() -> None:
    sealer, opener = pair()
    sealed = seal(sealer, b"some text")
    for position in range(2, len(sealed)):
        forged = bytearray(sealed)
        forged[position] ^= 1
        with pytest.raises(ProtocolError):
            opened(opener, forged)
    assert opened(opener, sealed) == b"some text"


def test_records_opened_before_an_error_are_not_lost() -> None:
    sealer, opener = pair()
    contents: list[memoryview] = []
    with pytest.raises(ProtocolError):
        opener.open(seal(sealer, b"good") + bytes(40), contents)
    assert contents == [b"good"]


def test_a_changed_length_is_detected_once_enough_data_arrives() -> None:
    sealed = seal(pair()[0], b"some text")
    for length in range(len(sealed) + 40):
        if length != len(sealed) - 2:
            with pytest.raises(ProtocolError):
                opened(pair()[1], length.to_bytes(2, "big") + sealed[2:] + bytes(60))


def test_replay_reordering_and_a_gap_are_detected() -> None:
    sealer, _ = pair()
    first, second = seal(sealer, b"1"), seal(sealer, b"2")
    for stream in (first + first, second, second + first):
        with pytest.raises(ProtocolError):
            opened(pair()[1], stream)


@pytest.mark.usefixtures("short_lived_keys")
def test_the_key_is_replaced_after_the_record_limit() -> None:
    sealer, opener = pair()
    for number in range(20):
        sealed = seal(sealer, b"x")
        assert len(sealed) == (19 + 18 if number and number % 3 == 0 else 19)
        assert opened(opener, sealed) == b"x"


@pytest.mark.usefixtures("short_lived_keys")
@pytest.mark.parametrize("suite", SUITES)
def test_one_long_flush_may_use_several_keys(suite: str) -> None:
    sealer, opener = pair(suite)
    for count in (11, 13):  # sealed in one buffer, and separately
        text = bytes(count * MAX_RECORD_CONTENT)
        assert opened(opener, seal(sealer, text)) == text


@pytest.mark.usefixtures("short_lived_keys")
def test_a_key_used_past_its_limit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    opener = pair()[1]
    monkeypatch.undo()
    sealer = pair()[0]
    for _ in range(4):
        opened(opener, seal(sealer, b"x"))
    with pytest.raises(ProtocolError, match="under one key"):
        opened(opener, seal(sealer, b"x"))


def test_aegis_starts_with_its_own_key() -> None:
    """As `docs/internals/wire/noise.md` says, put together from PyNaCl's and cryptography's own functions."""
    nonce = bytes(4) + MAX_NONCE.to_bytes(8, "big")
    key = AESGCM(KEY).encrypt(nonce, bytes(32), b"")[:16]
    sealed = crypto_aead_aegis128l_encrypt(b"some text", None, bytes(16), key)
    assert seal(pair("AEGIS")[0], b"some text") == len(sealed).to_bytes(2, "big") + sealed


def test_a_retired_key_is_replaced_before_anything_more_is_sealed() -> None:
    sealer, opener = pair()
    sizes = []
    for text in (b"x", bytes(100_000)):
        for is_due in (False, True, False):
            if is_due:
                sealer.retire_key()
            sealed = seal(sealer, text)
            sizes.append(len(sealed) - len(text))
            assert opened(opener, sealed) == text
    assert sizes == [18, 36, 18, 36, 54, 36]


def test_a_new_key_does_not_open_what_the_old_one_sealed() -> None:
    cipher, other = (CipherState(SUITES["ChaChaPoly"], bytes(32)) for _ in range(2))
    sealed = cipher.encrypt(b"", b"x")
    other.rekey()
    with pytest.raises(ProtocolError):
        other.decrypt(b"", sealed)


def test_nonces_do_not_wrap() -> None:
    cipher, other = (CipherState(SUITES["ChaChaPoly"], bytes(32)) for _ in range(2))
    cipher.nonce = other.nonce = MAX_NONCE - 1
    assert other.decrypt(b"", cipher.encrypt(b"", b"last")) == b"last"
    for use in (cipher.encrypt, cipher.decrypt):
        with pytest.raises(ProtocolError, match="nonces"):
            use(b"", b"")


@max_examples(200)
@given(st.binary(max_size=200))
def test_any_bytes_open_or_raise_protocol_error(data: bytes) -> None:
    opener, contents = pair()[1], list[memoryview]()
    try:
        opener.open(data, contents)
    except ProtocolError:
        return
    assert (contents, len(opener._partial)) == ([], len(data))
