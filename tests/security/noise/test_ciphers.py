import json
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from covey.security.noise.ciphers import (
    AEGIS_TAG_SIZE,
    Aegis,
    BindingsAead,
    CopyingAead,
    suite_by_names,
    tag_errors,
    with_buffer_output,
)

KEY, NONCE = bytes(range(32)), bytes(12)


class Older:
    """A cipher from a `cryptography` version that cannot write into buffers."""

    def __init__(self, key: bytes) -> None:
        self.encrypt = AESGCM(key).encrypt
        self.decrypt = AESGCM(key).decrypt


@pytest.mark.parametrize("cipher", [AESGCM, ChaCha20Poly1305, Older])
def test_every_cipher_writes_to_buffers(cipher: type[AESGCM | ChaCha20Poly1305]) -> None:
    aead = with_buffer_output(cipher)(KEY)
    sealed, text = memoryview(bytearray(20)), memoryview(bytearray(4))
    assert aead.encrypt_into(NONCE, b"text", b"with", sealed) == 20
    assert bytes(sealed) == aead.encrypt(NONCE, b"text", b"with")
    assert aead.decrypt_into(NONCE, sealed, b"with", text) == 4
    assert bytes(text) == b"text"
    with pytest.raises(tag_errors()):
        aead.decrypt_into(NONCE, sealed, b"without", text)


def test_only_an_older_cipher_copies() -> None:
    assert isinstance(with_buffer_output(Older)(KEY), CopyingAead)  # type: ignore[arg-type]
    assert with_buffer_output(AESGCM) is AESGCM or not hasattr(AESGCM, "encrypt_into")


# AEGIS-128L by the vectors of RFC 10032
FILE = Path(__file__).parents[2] / "vectors" / "aegis-128l.json"
VECTORS: list[dict[str, str]] = json.loads(FILE.read_text())
AEGIS_KEY, AEGIS_NONCE = bytes(range(16)), bytes(16)


def field_bytes(vector: dict[str, str], *names: str) -> bytes:
    return b"".join([bytes.fromhex(vector.get(name, "")) for name in names])


@pytest.mark.parametrize("kind", [Aegis, partial(BindingsAead, "aegis128l")], ids=["direct", "bindings"])
@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: vector["name"])
def test_aegis_matches_the_test_vector(vector: dict[str, str], kind) -> None:
    aead, nonce, associated = (
        kind(field_bytes(vector, "key")),
        field_bytes(vector, "nonce"),
        field_bytes(vector, "ad"),
    )
    sealed = field_bytes(vector, "ct", "tag256")
    if "error" in vector:
        with pytest.raises(tag_errors()):
            aead.decrypt(nonce, sealed, associated)
        return
    assert aead.encrypt(nonce, field_bytes(vector, "msg"), associated) == sealed
    assert aead.decrypt(nonce, sealed, associated) == field_bytes(vector, "msg")


def test_it_writes_to_buffers_and_reads_from_them() -> None:
    aead = Aegis(AEGIS_KEY)
    sealed, text = memoryview(bytearray(4 + AEGIS_TAG_SIZE)), memoryview(bytearray(4))
    assert aead.encrypt_into(AEGIS_NONCE, memoryview(b"a text")[2:], None, sealed) == 4 + AEGIS_TAG_SIZE
    assert bytes(sealed) == aead.encrypt(AEGIS_NONCE, b"text", None)
    assert aead.decrypt_into(AEGIS_NONCE, sealed, None, text) == 4
    assert bytes(text) == b"text"


def test_modified_input_fails_authentication() -> None:
    sealed = Aegis(AEGIS_KEY).encrypt(AEGIS_NONCE, b"text", b"with")
    for position in range(len(sealed)):
        forged = bytearray(sealed)
        forged[position] ^= 1
        with pytest.raises(tag_errors()):
            Aegis(AEGIS_KEY).decrypt(AEGIS_NONCE, memoryview(forged), b"with")
    for size in range(len(sealed)):
        with pytest.raises(tag_errors()):
            Aegis(AEGIS_KEY).decrypt(AEGIS_NONCE, sealed[:size], b"with")


def test_sizes_are_checked_before_c_relies_on_them() -> None:
    aead, room = Aegis(AEGIS_KEY), memoryview(bytearray(4 + AEGIS_TAG_SIZE))
    with pytest.raises(ValueError, match="key"):
        Aegis(bytes(15))
    for nonce, text, buffer in (
        (bytes(12), b"text", room),
        (AEGIS_NONCE, b"texts", room),
        (AEGIS_NONCE, b"tex", room),
    ):
        with pytest.raises(ValueError, match="nonce"):
            aead.encrypt_into(nonce, text, None, buffer)
    with pytest.raises(ValueError, match="nonce"):
        aead.decrypt_into(AEGIS_NONCE, room, None, memoryview(bytearray(3)))


@pytest.mark.integration
def test_libsodium_has_detected_cpu_features() -> None:
    alone = "import covey.security.noise.ciphers; from nacl._sodium import lib; print(lib.sodium_init())"
    already = subprocess.run([sys.executable, "-c", alone], capture_output=True, text=True, check=True)
    assert already.stdout == "1\n"


@pytest.mark.integration
@pytest.mark.parametrize(
    ("hidden", "cipher"), [("nacl._sodium", "AEGIS"), ("nacl.bindings.crypto_aead", "ChaChaPoly")]
)
def test_noise_works_without_pynacls_private_module(hidden: str, cipher: str) -> None:
    """In case that module is renamed one day, or lacks AEGIS."""
    code = f"""if True:
        import sys, nacl.bindings
        if {hidden!r} == "nacl._sodium":
            sys.modules[{hidden!r}] = None
            del nacl._sodium
        else:
            import nacl._sodium
            class Lib:
                def __getattr__(self, name, lib=nacl._sodium.lib):
                    if "aegis" in name: raise AttributeError(name)
                    return getattr(lib, name)
            nacl._sodium.lib = Lib()
            del nacl.bindings.crypto_aead_aegis128l_encrypt
        import covey
        from tests.security.helpers import are_ready, run_handshake
        keys = covey.CurveKeys.generate()
        ends = covey.NoiseClient(keys, keys.public, cipher={cipher!r}), covey.NoiseServer(keys)
        one, two = (end.new_mechanism({{}}) for end in ends)
        run_handshake(one, two)
        opened = []
        two.open_records(b"".join(one.seal_records([b"sealed"])), opened)
        assert bytes(opened[0]) == b"sealed"
        """
    subprocess.run([sys.executable, "-c", code], check=True, cwd=Path(__file__).parents[3])


@pytest.mark.parametrize("name", ["AESGCM", "ChaChaPoly"])
@pytest.mark.parametrize("size", [0, 1, 32, 1000])
def test_handshakes_and_records_use_the_same_cipher(name, size):
    cipher = suite_by_names(name, "SHA256").cipher
    light, bulk, nonce = cipher.handshake_aead(KEY), cipher.aead(KEY), cipher.nonce.pack(size)
    sealed = bulk.encrypt(nonce, bytes(size), b"context")
    assert light.encrypt(nonce, memoryview(bytes(size)), b"context") == sealed
    assert light.decrypt(nonce, sealed, b"context") == bytes(size)
    for forged, context in ((sealed, None), (sealed[:-1], b"context"), (b"", b"context")):
        with pytest.raises(tag_errors()):
            light.decrypt(nonce, forged, context)


def test_a_process_that_cannot_import_cryptography_still_has_a_cipher(monkeypatch):
    cipher = suite_by_names("ChaChaPoly", "SHA256").cipher
    sealed = cipher.aead(KEY).encrypt(bytes(12), b"text", None)
    monkeypatch.setitem(sys.modules, "cryptography.hazmat.primitives.ciphers.aead", None)
    assert cipher.aead(KEY).decrypt(bytes(12), sealed, None) == b"text"
