import stat
import time
from pathlib import Path

import pytest

from covey.security.secret import Secret, Successor
from covey.tools.main import run
from tests.marks import not_on_windows


@not_on_windows("Windows has no permission bits")
def test_a_new_secret_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    path = tmp_path / "lab.secret"
    assert run(["secret", "new", str(path)]) == 0
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    Secret.load(path)


def test_an_existing_file_is_left_unchanged(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "lab.secret"
    path.write_text("precious")
    assert run(["secret", "new", str(path)]) == 2
    assert path.read_text() == "precious"
    error = capsys.readouterr().err
    assert error.count("\n") == 1
    assert "choose another name" in error


@not_on_windows("Windows has no permission bits")
def test_a_secret_is_replaced_after_an_overlap(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "lab.secret"
    Secret(bytes(32)).save(path)
    assert run(["secret", "rotate", str(path), "--overlap", "7d"]) == 0
    secret = Secret.load(path)
    assert secret == Secret(bytes(32))
    assert secret.successor is not None
    assert 6.9 < (secret.successor.begins - time.time()) / 86_400 < 7.1
    assert run(["secret", "rotate", str(path)]) == 2
    assert "already has a new secret" in capsys.readouterr().err
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.promise("rotation")
def test_a_rotation_from_a_member_does_not_block_replacing_the_secret(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "lab.secret"
    for begins in ("253402300799", "99999999999999999"):
        path.unlink(missing_ok=True)
        Secret(bytes(32)).save(path)
        with path.open("a") as file:
            file.write(f"# next covey-secret-1 {'ab' * 32} {begins} {begins}\n")
        assert run(["secret", "rotate", str(path), "--overlap", "7d"]) == 0
        first = Secret.load(path).successor
        assert first is not None
        assert 6.9 < (first.begins - time.time()) / 86_400 < 7.1
    assert run(["secret", "rotate", str(path)]) == 2
    assert "--replace" in capsys.readouterr().err
    assert run(["secret", "rotate", str(path), "--replace", "--overlap", "1d"]) == 0
    second = Secret.load(path).successor
    assert second is not None
    assert second.replaces(first, time.time())
    assert 0.9 < (second.begins - time.time()) / 86_400 < 1.1
    assert run(["secret", "rotate", str(path), "--replace", "--overlap", "300d"]) == 0
    assert Secret.load(path).successor.begins == second.begins
    assert run(["secret", "rotate", str(path), "--replace", "--overlap", "2y"]) == 2
    assert "at most a year" in capsys.readouterr().err


def test_a_rotation_that_has_begun_does_not_block_the_next_one(tmp_path: Path) -> None:
    path, now = tmp_path / "lab.secret", int(time.time())
    secret = Secret(bytes(32))
    secret.succeed(Successor(b"M" * 32, now - 1, now - 1 + 86_400), now)
    secret.save(path)
    assert run(["secret", "rotate", str(path), "--replace", "--overlap", "1h"]) == 0
    secret.advance_rotation(now)
    assert secret.take_from(Secret.load(path), now)
    secret.advance_rotation(now)
    assert secret.in_use == (Secret(b"M" * 32), Secret(Secret.load(path).successor.value))
