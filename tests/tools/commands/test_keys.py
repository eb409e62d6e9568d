"""`covey keys` as a user runs it."""

import fcntl
import json
import os
import subprocess
import termios
from pathlib import Path

import pytest

from covey.security.curve.keys import CurveKeys, load_public_key
from covey.security.trust.pinned import Pinned
from covey.security.trust.signing import Signer
from tests.tools.cli import TIMEOUT, covey_command, covey_environment, run_covey
from tests.waiting import blocking_until

pytestmark = pytest.mark.integration

PASSPHRASE = "correct horse battery"


@pytest.fixture
def passphrase_file(tmp_path: Path) -> str:
    path = tmp_path / "passphrase"
    path.write_text(PASSPHRASE + "\n")
    path.chmod(0o600)
    return str(path)


def test_keys_are_made_shown_listed_and_replaced(tmp_path: Path, passphrase_file: str) -> None:
    first = str(tmp_path / "thermo-1")
    made = run_covey("keys", "new", first, "--passphrase-file", passphrase_file, "--json")
    assert made.returncode == 0, made.stderr
    public = json.loads(made.stdout)["public_key"]
    assert json.loads(run_covey("keys", "show", first, "--json").stdout)["public_key"] == public
    listed = [
        json.loads(line) for line in run_covey("keys", "list", str(tmp_path), "--json").stdout.splitlines()
    ]
    assert [(row["name"], row["protection"]) for row in listed] == [("thermo-1", "passphrase")]
    rotated = run_covey("keys", "rotate", first, "--passphrase-file", passphrase_file, "--json")
    assert rotated.returncode == 0, rotated.stderr
    assert json.loads(rotated.stdout)["protection"] == "passphrase"
    assert json.loads(rotated.stdout)["public_key"] != public
    loaded = CurveKeys.load(first, lambda _: PASSPHRASE.encode())
    assert loaded.public == json.loads(rotated.stdout)["public_key"]
    assert load_public_key(first + ".old") != loaded.public_bytes
    for done in (made, rotated):
        assert PASSPHRASE not in done.stdout + done.stderr
        assert loaded.secret not in done.stdout + done.stderr


def test_a_public_key_travels_as_a_qr_code_and_back_as_text(tmp_path: Path) -> None:
    run_covey("keys", "new", str(tmp_path / "a"))
    shown = run_covey("keys", "show", str(tmp_path / "a"), "--qr")
    assert shown.returncode == 0, shown.stderr
    assert "▄▄▄▄▄" in shown.stdout
    key = CurveKeys.load(tmp_path / "a")
    added = run_covey("keys", "add", "--name", "a", "--", key.public, str(tmp_path / "b"))
    assert added.returncode == 0, added.stderr
    assert load_public_key(tmp_path / "b") == key.public_bytes
    assert key.secret not in shown.stdout + added.stdout


def test_revoking_removes_every_certificate_of_a_key(tmp_path: Path) -> None:
    pins = tmp_path / "pins"
    pins.mkdir()
    for name in ("a", "b"):
        run_covey("keys", "new", str(tmp_path / name))
        (pins / name).write_text((tmp_path / name).read_text())
    (pins / "copy").write_text((tmp_path / "a").read_text())
    done = run_covey("keys", "revoke", str(tmp_path / "a"), "--from", str(pins))
    assert done.returncode == 0, done.stderr
    assert [entry.name for entry in pins.iterdir()] == ["b"]
    again = run_covey("keys", "revoke", "a", "--from", str(pins))
    assert (again.returncode, again.stderr.count("\n")) == (2, 1)


def test_a_secret_key_among_pins_is_ignored(tmp_path: Path) -> None:
    pins = tmp_path / "pins"
    pins.mkdir()
    run_covey("keys", "new", str(tmp_path / "a"))
    (pins / "z").write_text((tmp_path / "a").read_text())
    os.rename(tmp_path / "a_secret", pins / "a_secret")
    done = run_covey("keys", "revoke", "a", "--from", str(pins))
    assert done.returncode == 0, done.stderr
    assert [entry.name for entry in pins.iterdir()] == ["a_secret"]


def test_wrong_input_is_one_line(tmp_path: Path, passphrase_file: str) -> None:
    path = str(tmp_path / "k")
    open_file = tmp_path / "open"
    open_file.write_text("x\n")
    open_file.chmod(0o644)
    run_covey("keys", "new", path)
    key = CurveKeys.load(path).public
    homeless = str(tmp_path / "missing" / "k")
    assert "there is no such folder" in run_covey("keys", "new", homeless).stderr
    assert "there is no such folder" in run_covey("secret", "new", homeless).stderr
    assert f"copy {path} to {path}3" in run_covey("keys", "add", path, path + "3").stderr
    for arguments in (
        ["new", path],
        ["new", path + "2", "--passphrase"],
        ["new", path + "2", "--passphrase-file", str(open_file)],
        ["new", path + "2", "--passphrase-file", passphrase_file, "--keyring"],
        ["new", path + "2", "--name", 'quo"te'],
        ["show", str(tmp_path / "missing")],
        ["list", str(tmp_path / "missing")],
        ["rotate", str(tmp_path / "missing")],
        ["add", "short", path + "3"],
        ["add", path, path + "3"],
        ["add", key, str(tmp_path)],
    ):
        done = run_covey("keys", *arguments)
        assert (done.returncode, done.stderr.count("\n"), done.stdout) == (2, 1, ""), (arguments, done.stderr)


@pytest.mark.promise("no-leaks")
def test_passphrases_stay_out_of_process_lists_and_environments(tmp_path: Path) -> None:
    reading, writing = os.pipe()
    process = subprocess.Popen(
        covey_command("keys", "new", str(tmp_path / "k"), "--passphrase-fd", str(reading)),
        env=covey_environment(),
        pass_fds=[reading],
        stdout=subprocess.PIPE,
    )
    try:
        for file in ("cmdline", "environ"):
            assert PASSPHRASE.encode() not in Path(f"/proc/{process.pid}/{file}").read_bytes()
        os.write(writing, PASSPHRASE.encode())
        os.close(writing)
        assert process.wait(60) == 0
    finally:
        os.close(reading)
        process.kill()
        process.communicate()
    assert CurveKeys.load(tmp_path / "k", lambda _: PASSPHRASE.encode())


def test_no_option_takes_a_passphrase_itself() -> None:
    for verb in ("new", "rotate"):
        text = run_covey("keys", verb, "--help").stdout
        assert "--passphrase-file" in text
        assert "--passphrase TEXT" not in text


def test_an_interrupted_rotation_keeps_the_distributed_key(tmp_path: Path) -> None:
    """The power fails after the secret half was replaced, and before the public one."""
    file = str(tmp_path / "k")
    run_covey("keys", "new", file)
    handed_out = (tmp_path / "k").read_text()
    assert run_covey("keys", "rotate", file).returncode == 0
    new = (tmp_path / "k").read_text()
    (tmp_path / "k").write_text(handed_out)
    assert run_covey("keys", "rotate", file).returncode == 0
    assert load_public_key(tmp_path / "k") == CurveKeys.load(file).public_bytes
    assert (tmp_path / "k").read_text().split("curve")[1] == new.split("curve")[1]
    assert (tmp_path / "k.old").read_text().split("curve")[1] == handed_out.split("curve")[1]


def test_a_passphrase_is_typed_at_the_terminal_though_the_input_is_a_pipe(
    tmp_path: Path, passphrase_file: str
) -> None:
    """As in `ssh M covey join request | covey join approve - ...`."""
    run_covey("authority", "new", "lab", "--dir", str(tmp_path / "a"), "--passphrase-file", passphrase_file)
    terminal, inside = os.openpty()
    with subprocess.Popen(
        covey_command("authority", "confirm", "--authority", str(tmp_path / "a"), "--json"),
        env=covey_environment(),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=inside,
        start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(inside, termios.TIOCSCTTY, 0),
    ) as command:
        shown = b""
        while b"Passphrase for" not in shown:
            shown += os.read(terminal, 1000)
        # Turning the echo off discards what was typed, and some versions of click show the prompt before that.
        blocking_until(lambda: not termios.tcgetattr(inside)[3] & termios.ECHO)
        os.write(terminal, PASSPHRASE.encode() + b"\n")
        output, _ = command.communicate(timeout=TIMEOUT)
    os.close(terminal)
    os.close(inside)
    assert json.loads(output)["number"] == 1


def test_revoking_by_a_file_name_removes_the_other_copies_too(tmp_path: Path) -> None:
    pins = tmp_path / "pins"
    pins.mkdir()
    run_covey("keys", "new", str(tmp_path / "lab.key"))
    for name in ("cellar", "cellar.bak"):
        (pins / name).write_text((tmp_path / "lab.key").read_text())
    assert run_covey("keys", "revoke", "cellar", "--from", str(pins)).returncode == 0
    assert not list(pins.iterdir())


def test_the_text_with_both_keys_pins_a_member_and_completes_a_short_pin(tmp_path: Path) -> None:
    pins = tmp_path / "pins"
    pins.mkdir(mode=0o700)
    shown, other = (
        json.loads(run_covey("keys", "new", str(tmp_path / name), "--json").stdout) for name in "ab"
    )
    keys = CurveKeys.load(tmp_path / "a")
    short = run_covey("keys", "add", shown["public_key"], str(pins / "a"), "--name", "cellar")
    assert (short.returncode, "lacks the signing key" in short.stderr) == (0, True)
    assert run_covey("keys", "add", other["both_keys"], str(pins / "a")).returncode == 2
    full = run_covey("keys", "add", shown["both_keys"], str(pins / "a"))
    assert (full.returncode, full.stderr) == (0, "")
    pin = Pinned(pins, keys).pins[keys.public_bytes]
    assert (pin.name, pin.signing_key) == ("cellar", Signer.of_member(keys).public_bytes)
    assert run_covey("keys", "revoke", shown["both_keys"], "--from", str(pins)).returncode == 0
    assert not list(pins.iterdir())
