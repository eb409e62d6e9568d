import os
import pickle
import stat
from io import FileIO
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.errors import KeyFileError, OptionError
from covey.security.secret import KeysInUse, Secret, Successor
from covey.security.sodium import AeadKey
from tests.marks import not_on_windows, not_under_wine

FIXED = Secret(bytes(range(32)))
DERIVED = "9829074a4b83c2c4cbce85bc52b9ec671a35aaaa880aa83ed0b6b7d587bb7239"
LINE = "covey-secret-1 " + bytes(range(32)).hex()


def written(path: Path, text: str | bytes, mode: int = 0o600) -> Path:
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    path.chmod(mode)
    return path


def test_two_secrets_differ() -> None:
    assert Secret.generate() != Secret.generate()
    assert Secret(bytes(32)) == Secret(bytes(32))
    assert Secret(bytes(32)) != bytes(32)


def test_a_secret_round_trips_through_its_file(tmp_path: Path) -> None:
    secret = Secret.generate()
    secret.save(tmp_path / "lab.secret")
    assert Secret.load(tmp_path / "lab.secret") == secret
    assert Secret.load(str(tmp_path / "lab.secret")) == secret


@not_on_windows("Windows has no permission bits")
def test_the_secret_file_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        FIXED.save(tmp_path / "lab.secret")
    finally:
        os.umask(before)
    assert stat.S_IMODE((tmp_path / "lab.secret").stat().st_mode) == 0o600
    assert (tmp_path / "lab.secret").read_text().splitlines()[1] == LINE


def test_a_write_during_a_read_does_not_give_the_old_secret_the_new_ones_successor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "secret"
    Secret.generate().save(path)
    new = Secret.generate()
    new.successor = Successor(bytes(32), 1000, 2000)
    pending = [new]

    class Overwritten(FileIO):
        def read(self, size: int | None = -1) -> bytes:
            chunk = super().read(size)
            if pending:
                path.write_bytes(pending.pop().text().encode())
            return chunk

    monkeypatch.setattr("covey.security.key_file.open", lambda fd, *_, **__: Overwritten(fd), raising=False)
    loaded = Secret.load(path)
    assert (loaded, loaded.successor) == (new, new.successor)


def test_does_not_overwrite_by_default(tmp_path: Path) -> None:
    path = tmp_path / "lab.secret"
    FIXED.save(path)
    with pytest.raises(KeyFileError, match="exists"):
        Secret.generate().save(path)
    assert Secret.load(path) == FIXED
    other = Secret.generate()
    other.save(path, overwrite=True)
    assert Secret.load(path) == other
    assert [entry.name for entry in tmp_path.iterdir()] == ["lab.secret"]


@not_under_wine("Wine creates no symbolic links")
def test_does_not_write_through_a_link(tmp_path: Path) -> None:
    (tmp_path / "lab.secret").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(KeyFileError):
        FIXED.save(tmp_path / "lab.secret")
    assert not (tmp_path / "elsewhere").exists()


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o666, 0o620])
@not_on_windows("Windows has no permission bits")
def test_a_file_accessible_to_others_is_refused_with_the_remedy(tmp_path: Path, mode: int) -> None:
    path = written(tmp_path / "lab.secret", LINE, mode)
    with pytest.raises(KeyFileError, match=f"chmod 600 {path}") as caught:
        Secret.load(path)
    assert caught.value.path == str(path)


def test_a_missing_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(KeyFileError, match=r"lab\.secret: no such file"):
        Secret.load(tmp_path / "lab.secret")
    with pytest.raises(KeyFileError, match="no such file"):
        FIXED.save(tmp_path / "missing" / "lab.secret")


@not_on_windows("Windows has no `mkfifo`")
def test_a_path_that_is_not_a_file_is_refused_immediately(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "fifo", 0o600)
    for path in (tmp_path / "fifo", tmp_path):
        with pytest.raises(KeyFileError, match=r"regular file|directory"):
            Secret.load(path)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "# nothing",
        LINE[:-1],
        LINE + "0",
        LINE + "\n" + LINE,
        "covey-secret-2 " + "00" * 32,
        "covey-secret-1 " + "zz" * 32,
        "covey-secret-1 " + "٣" * 64,
        "00" * 32,
        b"\xff\xfe",
        b"#" * 70_000,
    ],
)
def test_a_malformed_file_is_refused_without_showing_it(tmp_path: Path, text: str | bytes) -> None:
    with pytest.raises(KeyFileError) as caught:
        Secret.load(written(tmp_path / "lab.secret", text))
    assert bytes(range(31)).hex() not in str(caught.value)


@given(st.binary(max_size=120) | st.text(max_size=100).map(lambda text: ("covey-secret-1 " + text).encode()))
def test_any_file_loads_or_raises_key_file_error(
    tmp_path_factory: pytest.TempPathFactory, text: bytes
) -> None:
    path = tmp_path_factory.getbasetemp() / "fuzzed.secret"
    try:
        Secret.load(written(path, text))
    except KeyFileError:
        pass


def test_the_secret_is_never_printed() -> None:
    assert repr(FIXED) == "Secret(...)" == str(FIXED)
    assert "Secret" in f"{FIXED}"
    with pytest.raises(TypeError):
        hash(FIXED)
    with pytest.raises(TypeError):
        pickle.dumps(FIXED)


@pytest.mark.parametrize("size", [0, 31, 33])
def test_has_exactly_32_bytes(size: int) -> None:
    with pytest.raises(OptionError):
        Secret(bytes(size))


def test_keys_differ_by_purpose_mesh_and_secret() -> None:
    keys = {
        FIXED.derive("beacon", "lab"),
        FIXED.derive("beacon", "lab2"),
        FIXED.derive("beaconl", "ab"),
        FIXED.derive("proof", "lab"),
        Secret(bytes(32)).derive("beacon", "lab"),
    }
    assert len(keys) == 5
    assert {len(key) for key in keys} == {32}


def test_a_derived_key_never_changes() -> None:
    assert FIXED.derive("beacon", "lab").hex() == DERIVED


def test_any_mesh_name_from_a_command_line_is_accepted() -> None:
    assert FIXED.derive("beacon", "lab\udcff") != FIXED.derive("beacon", "lab")
    with pytest.raises(OptionError):
        FIXED.derive("p" * 256, "lab")


NOW = 1_800_000_000
YEAR = 366 * 86_400


@pytest.mark.promise("rotation")
@pytest.mark.parametrize(
    ("begins", "ends"),
    [
        (253402300799, 253402300799),
        (NOW + YEAR + 1, NOW + YEAR + 2),
        (NOW + 5, NOW + 4),
        (NOW + 5, NOW + 5 + 86_401),
        (2**64 - 1, 2**64 - 1),
    ],
)
def test_no_member_can_postpone_the_next_secret(tmp_path: Path, begins: int, ends: int) -> None:
    """Otherwise a late successor would override all earlier ones and keep the old secret valid indefinitely."""
    cheat, honest = Secret(bytes(32)), Secret(bytes(32))
    cheat.successor = Successor(b"X" * 32, begins, ends)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Successor, "is_due", lambda *_: True)
        sent = cheat.tell_successor(NOW)
    assert sent
    assert not honest.hear_successor(sent, NOW)
    cheat.save(tmp_path / "s")  # An earlier version saved any successor that it received.
    found = Secret.load(tmp_path / "s")
    assert found.following(NOW) is None
    assert found.tell_successor(NOW) == b""
    assert found.succeed(Successor(b"N" * 32, NOW + 5, NOW + 10), NOW)
    assert honest.hear_successor(found.tell_successor(NOW), NOW)


@pytest.mark.parametrize("times", ["1 " + "9" * 5000, "-5 7", "1.5 2", "x y", "1"])
def test_a_next_secret_with_invalid_times_is_treated_as_a_comment(tmp_path: Path, times: str) -> None:
    path = written(tmp_path / "s", f"{LINE}\n# next {LINE} {times}\n")
    assert Secret.load(path).successor is None


@given(
    st.lists(st.tuples(st.integers(0, YEAR), st.integers(0, 86_400)), min_size=1, max_size=5), st.randoms()
)
def test_members_agree_on_the_earliest_rotation_in_any_order(times, random):
    messages = []
    for number, (delay, grace) in enumerate(times, 1):
        member = Secret(bytes(32))
        member.succeed(Successor(bytes([number]) * 32, NOW + delay, NOW + delay + grace), NOW)
        messages.append(member.tell_successor(NOW))
    first, second, late = (Secret(bytes(32)) for _ in range(3))
    for member in (first, second):
        for message in random.sample(messages, len(messages)):
            member.hear_successor(message, NOW)
    late.hear_successor(first.tell_successor(NOW), NOW)
    assert first.successor == second.successor == late.successor == Secret.read(first.text(), "").successor
    assert first.successor.begins == NOW + min(delay for delay, _ in times)
    assert first.successor.ends == NOW + min(map(sum, times))


def test_a_reader_that_ignores_the_advance_sees_an_ordinary_later_successor():
    secret = Secret(bytes(32))
    secret.succeed(Successor(b"A" * 32, NOW + 100, NOW + 110), NOW)
    secret.succeed(Successor(b"B" * 32, NOW + 5, NOW + 15, advance=96), NOW)
    message = secret.tell_successor(NOW)
    content = AeadKey(secret.derive("successor", "")).open(message[28:], b"CVN\x01", message[4:28])
    assert content == b"B" * 32 + (NOW + 101).to_bytes(8) + (NOW + 111).to_bytes(8)


def test_keys_are_current_while_another_thread_derives_them(monkeypatch: pytest.MonkeyPatch) -> None:
    secret = Secret.generate()
    keys = KeysInUse(secret, "announcement", "covey")
    secret.in_use = (FIXED,)
    nonce = bytes(24)
    derive = Secret.derive
    sealed = []

    def derive_and_be_interrupted(self: Secret, purpose: str, mesh: str) -> bytes:
        monkeypatch.undo()
        sealed.append(keys.seal(b"content", b"", nonce))
        return derive(self, purpose, mesh)

    monkeypatch.setattr(Secret, "derive", derive_and_be_interrupted)
    keys.open(b"", b"", nonce)
    assert KeysInUse(FIXED, "announcement", "covey").open(sealed[0], b"", nonce) == b"content"
