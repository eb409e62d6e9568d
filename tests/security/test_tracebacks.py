"""Crash reports show the locals of every frame: nothing secret may be among them."""

import pickle
from collections.abc import Callable
from pathlib import Path
from traceback import TracebackException
from typing import NoReturn

import pytest
from nacl.exceptions import RuntimeError as SodiumFailed

from covey.errors import CoveyError, ResourceError
from covey.security.commands import HELLO, make_command
from covey.security.curve.keys import CurveKeys
from covey.security.curve.protection import save_keys
from covey.security.curve.security import CurveServer
from covey.security.mechanism import AuthenticationRequest
from covey.security.noise.security import NoiseClient
from covey.security.passphrase import Cost
from covey.security.plain import PlainClient, PlainServer
from covey.security.secret import Secret
from covey.security.trust.announcement_secrets import EpochSecret
from covey.security.trust.issuer import Issuer

CHEAP = Cost(1, 8)
WORD = b"correct horse"[::-1]
"""Written backwards here, because a traceback shows the lines of this file."""


def crash_report(error: BaseException) -> str:
    """Return what a crash reporter would show, except for the test's own frame."""
    frames = error.__traceback__.tb_next if error.__traceback__ is not None else None
    return "".join(TracebackException(type(error), error, frames, capture_locals=True).format())


def assert_hides(error: BaseException, *secrets: bytes) -> None:
    shown = crash_report(error)
    for secret in secrets:
        assert repr(secret)[2:-1] not in shown


def raising(error: BaseException) -> Callable[..., NoReturn]:
    def fail(*arguments: object, **options: object) -> NoReturn:
        raise error

    return fail


def change(path: Path, old: str, new: str) -> None:
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new))


def test_a_damaged_secret_is_not_shown(tmp_path: Path) -> None:
    path = tmp_path / "lab.secret"
    Secret.generate().save(path)
    digits = path.read_text().split()[-1]
    change(path, digits, digits + "0")
    with pytest.raises(CoveyError) as caught:
        Secret.load(path)
    assert digits not in crash_report(caught.value)


@pytest.mark.parametrize(
    ("old", "new"), [("public-key", "key"), ("secret-key =", "secret-key"), ('"\n', '0"\n')]
)
def test_damaged_keys_are_not_shown(tmp_path: Path, old: str, new: str) -> None:
    keys = CurveKeys.generate()
    keys.save(tmp_path / "key")
    change(tmp_path / "key_secret", old, new)
    with pytest.raises(CoveyError) as caught:
        CurveKeys.load(tmp_path / "key")
    assert keys.secret not in crash_report(caught.value)


def test_keys_that_do_not_belong_together_are_not_shown() -> None:
    keys = CurveKeys.generate()
    with pytest.raises(CoveyError) as caught:
        CurveKeys(CurveKeys.generate().public, keys.secret)
    assert keys.secret not in crash_report(caught.value)


def test_passphrases_are_not_shown(tmp_path: Path) -> None:
    save_keys(CurveKeys.generate(), tmp_path / "key", {}, passphrase=b"correct horse", cost=CHEAP)
    Issuer.create(tmp_path / "authority", "lab", b"correct horse", CHEAP)
    errors = []
    with pytest.raises(CoveyError) as caught:
        CurveKeys.load(tmp_path / "key", lambda _: b"battery staple")
    errors.append(caught.value)
    with pytest.raises(CoveyError) as caught:
        Issuer.load(tmp_path / "authority", lambda _: b"battery staple")
    errors.append(caught.value)
    with pytest.raises(CoveyError) as caught:
        save_keys(CurveKeys.generate(), tmp_path / "key", {}, passphrase=b"battery staple", cost=CHEAP)
    errors.append(caught.value)
    for error in errors:
        assert "staple" not in crash_report(error)
        assert str(error) in crash_report(error)


@pytest.mark.promise("no-leaks")
def test_too_little_memory_shows_no_secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    keys = CurveKeys.generate()
    save_keys(keys, tmp_path / "key", {}, passphrase=WORD, cost=CHEAP)
    for failure in (MemoryError(), SodiumFailed("Unexpected failure in key derivation")):
        monkeypatch.setattr("nacl.pwhash.argon2id.kdf", raising(failure))
        for attempt in (
            lambda: CurveKeys.load(tmp_path / "key", lambda _: WORD),
            lambda: save_keys(keys, tmp_path / "other", {}, passphrase=WORD),
        ):
            with pytest.raises(ResourceError, match="memory") as caught:
                attempt()
            assert_hides(caught.value, WORD, keys.secret_bytes)


@pytest.mark.parametrize("failure", [MemoryError(), KeyboardInterrupt(), RuntimeError("unforeseen")])
def test_unexpected_errors_show_their_origin_but_no_secret(
    monkeypatch: pytest.MonkeyPatch, failure: BaseException
) -> None:
    keys = CurveKeys.generate()
    monkeypatch.setattr("covey.security.curve.keys.public_key_of", raising(failure))
    with pytest.raises(type(failure)) as caught:
        CurveKeys(keys.public, keys.secret)
    assert_hides(caught.value, keys.secret.encode(), keys.secret_bytes)
    assert "self.secret_bytes" in crash_report(caught.value)


@pytest.mark.promise("no-leaks")
def test_a_failed_handshake_shows_no_long_term_secret_or_password() -> None:
    keys, psk = CurveKeys.generate(), bytes(range(32))
    server = CurveServer(keys).new_mechanism({})
    with pytest.raises(CoveyError) as caught:
        server.receive_command(make_command(HELLO, b"\1\0" + bytes(192)))
    assert_hides(caught.value, keys.secret_bytes)
    with pytest.raises(CoveyError) as caught:
        PlainServer().new_mechanism({}).receive_command(make_command(HELLO, b"\4user\x0d" + WORD + b"more"))
    assert_hides(caught.value, WORD)
    with pytest.raises(CoveyError) as caught:
        NoiseClient(keys, psk=psk, cipher="ROT13")
    assert_hides(caught.value, keys.secret_bytes, psk)
    with pytest.raises(CoveyError) as caught:
        PlainClient("user" * 100, WORD.decode())
    assert_hides(caught.value, WORD)


def test_the_os_error_is_preserved(tmp_path: Path) -> None:
    with pytest.raises(CoveyError) as caught:
        Secret.generate().save(tmp_path / "nowhere" / "lab.secret")
    assert isinstance(caught.value.__cause__, FileNotFoundError)
    assert caught.value.__cause__.__traceback__ is None


def test_passwords_and_secrets_are_neither_printed_nor_pickled() -> None:
    assert "horse" not in repr(AuthenticationRequest("PLAIN", (b"user", b"correct horse")))
    for holder in (PlainClient("user", "correct horse"), EpochSecret(1, bytes(32))):
        with pytest.raises(TypeError, match="pickle"):
            pickle.dumps(holder)
