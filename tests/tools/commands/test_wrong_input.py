"""Invalid input and system errors produce one line with the problem and its fix, and exit status 2."""

import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from covey.security.secret import Secret
from tests.tools.cli import covey_command, covey_environment, run_covey

pytestmark = pytest.mark.integration

BEACON_PORT = 5670

VERBS = [
    ("agent",),
    ("peers",),
    ("pub", "topic", "data"),
    ("sub",),
    ("call", "service"),
    ("serve", "service", "cat"),
    ("demo", "--nodes", "2"),
]


def complaint_of(*arguments: str) -> str:
    """Run a command that must fail, and return its one-line error."""
    result = run_covey(*arguments)
    assert result.returncode == 2, result.stderr
    assert result.stderr.startswith("covey: ")
    assert result.stderr.count("\n") == 1, result.stderr
    return result.stderr


@pytest.fixture
def taken_port(loopback: str) -> Iterator[None]:
    """Bind the beacon port exclusively."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind(("0.0.0.0", BEACON_PORT))
        yield


@pytest.mark.usefixtures("loopback")
@pytest.mark.parametrize("verb", VERBS, ids=lambda verb: verb[0])
def test_an_unknown_interface_lists_the_available_ones(verb: tuple[str, ...], tmp_path: Path) -> None:
    path = tmp_path / "lab.secret"
    Secret.generate().save(path)
    complaint = complaint_of(*verb, "--interface", "nope0", "--secret-file", str(path))
    assert "nope0" in complaint
    assert "127.0.0.1" in complaint


@pytest.mark.usefixtures("loopback")
@pytest.mark.parametrize("verb", VERBS, ids=lambda verb: verb[0])
def test_a_missing_secret_file_is_reported_with_advice(verb: tuple[str, ...], tmp_path: Path) -> None:
    path = str(tmp_path / "lab.secret")
    assert f"covey secret new {path}" in complaint_of(*verb, "--interface", "lo", "--secret-file", path)


@pytest.mark.promise("key-files")
@pytest.mark.usefixtures("loopback")
@pytest.mark.parametrize("verb", VERBS, ids=lambda verb: verb[0])
def test_secret_that_others_can_read_is_refused(verb: tuple[str, ...], tmp_path: Path) -> None:
    path = tmp_path / "lab.secret"
    Secret.generate().save(path)
    path.chmod(0o644)
    assert f"chmod 600 {path}" in complaint_of(*verb, "--interface", "lo", "--secret-file", str(path))


@pytest.mark.usefixtures("loopback")
def test_an_invalid_secret_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "lab.secret"
    path.write_text("swordfish")
    path.chmod(0o600)
    assert str(path) in complaint_of("agent", "--interface", "lo", "--secret-file", str(path))


@pytest.mark.usefixtures("loopback")
def test_secret_that_cannot_be_read_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "lab.secret"
    path.touch(0o000)
    # Root can read every file unless it drops these capabilities.
    given_up = "-dac_override,-dac_read_search"
    powerless = ["setpriv", "--bounding-set", given_up, "--inh-caps", given_up] if os.geteuid() == 0 else []
    command = covey_command("agent", "--interface", "lo", "--secret-file", str(path))
    process = subprocess.run(
        [*powerless, *command],
        env=covey_environment(),
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert process.returncode == 2
    assert "permission denied" in process.stderr.lower()
    assert process.stderr.count("\n") == 1


@pytest.mark.usefixtures("taken_port")
@pytest.mark.parametrize("verb", VERBS, ids=lambda verb: verb[0])
def test_a_port_in_use_is_reported(verb: tuple[str, ...]) -> None:
    complaint = complaint_of(*verb, "--interface", "lo")
    assert str(BEACON_PORT) in complaint
    assert complaint.count("stop that program") == 1


def test_an_unwritable_plot_is_reported_before_measuring(tmp_path: Path) -> None:
    assert "nowhere" in complaint_of("bench", "push-pull", "--svg", str(tmp_path / "nowhere" / "plot.svg"))


def test_a_service_needs_an_existing_program() -> None:
    assert "no-such-program: program not found" in complaint_of("serve", "x", "--", "no-such-program")
    assert "COMMAND" in complaint_of("serve", "x")


def test_playing_in_an_authority_mesh_gets_advice(tmp_path: Path) -> None:
    path = tmp_path / "run.mcap"
    path.touch()
    assert "`--trust open`" in complaint_of("play", str(path), "--trust", "authority")
