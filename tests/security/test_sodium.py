import os

import pytest
from nacl import bindings

from covey.security import sodium
from covey.security.sodium import AeadKey, new_key_pair, public_key_of, signing_pair_of

KEY, NONCE = bytes(range(32)), bytes(range(24))


@pytest.mark.parametrize("size", [0, 1, 64, 1300])
@pytest.mark.parametrize("has_private_module", [True, False])
def test_sealing_matches_the_bindings(
    monkeypatch: pytest.MonkeyPatch, size: int, has_private_module: bool
) -> None:
    if not has_private_module:
        monkeypatch.setattr(sodium, "_XCHACHA", None)
    content = os.urandom(size)
    sealed = AeadKey(KEY).seal(content, b"context", NONCE)
    assert sealed == bindings.crypto_aead_xchacha20poly1305_ietf_encrypt(content, b"context", NONCE, KEY)
    assert AeadKey(KEY).open(sealed, b"context", NONCE) == content


def test_modified_input_fails_authentication() -> None:
    sealed = AeadKey(KEY).seal(b"content", b"context", NONCE)
    assert AeadKey(KEY).open(sealed, b"another", NONCE) is None
    assert AeadKey(KEY).open(sealed, b"context", bytes(24)) is None
    assert AeadKey(bytes(32)).open(sealed, b"context", NONCE) is None
    for end in range(len(sealed)):
        assert AeadKey(KEY).open(sealed[:end], b"context", NONCE) is None


def test_halves_of_a_pair_belong_together() -> None:
    public, secret = new_key_pair()
    assert public_key_of(secret) == public == bindings.crypto_scalarmult_base(secret)
    assert new_key_pair() != (public, secret)
    assert signing_pair_of(KEY) == bindings.crypto_sign_seed_keypair(KEY)


def test_sizes_are_checked_before_calling_c() -> None:
    for size in (0, 31, 33):
        with pytest.raises(ValueError, match="32 bytes"):
            AeadKey(bytes(size))
        with pytest.raises(ValueError, match="32 bytes"):
            public_key_of(bytes(size))
        with pytest.raises(ValueError, match="32 bytes"):
            signing_pair_of(bytes(size))
    for size in (0, 23, 25):
        with pytest.raises(ValueError, match="24 bytes"):
            AeadKey(KEY).seal(b"", b"", bytes(size))
        with pytest.raises(ValueError, match="24 bytes"):
            AeadKey(KEY).open(bytes(16), b"", bytes(size))


def test_falls_back_to_the_bindings_if_pynacl_lacks_the_private_module(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("nacl._sodium.lib", object())
    assert sodium.bind("crypto_box_keypair") is None
