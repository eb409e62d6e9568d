import errno
from pathlib import Path

import click
import pytest

from covey.errors import InterfaceError, KeyFileError, ResourceError
from covey.security.secret import Secret
from covey.tools.advice import one_line, printable
from tests.marks import not_on_windows


@pytest.mark.parametrize(
    ("number", "advice"),
    [
        (errno.EADDRINUSE, "stop that program"),
        (errno.EACCES, "as a user with permission"),
        (errno.EADDRNOTAVAIL, "covey interfaces"),
        (errno.EMFILE, "ulimit"),
    ],
)
def test_an_os_error_is_reported_with_advice(number: int, advice: str) -> None:
    assert advice in one_line(ResourceError("udp port 5670", "refused", number))


def test_the_errno_of_the_cause_is_used_too() -> None:
    error = ResourceError("udp port 5670", "refused")
    error.__cause__ = OSError(errno.EADDRINUSE, "Address already in use")
    assert "stop that program" in one_line(error)


def test_an_interface_error_points_to_the_list() -> None:
    assert "covey interfaces" in one_line(InterfaceError("eth7", "no such interface"))


def test_a_missing_secret_suggests_creating_one(tmp_path: Path) -> None:
    with pytest.raises(KeyFileError) as caught:
        Secret.load(tmp_path / "lab.secret")
    assert f"covey secret new {tmp_path / 'lab.secret'}" in one_line(caught.value)


def test_a_missing_folder_is_reported(tmp_path: Path) -> None:
    with pytest.raises(KeyFileError) as caught:
        Secret.generate().save(tmp_path / "nowhere" / "lab.secret")
    assert "no such folder" in one_line(caught.value)


@not_on_windows("Windows has no permission bits")
def test_a_secret_that_others_can_read_suggests_chmod(tmp_path: Path) -> None:
    path = tmp_path / "lab.secret"
    Secret.generate().save(path)
    path.chmod(0o644)
    with pytest.raises(KeyFileError) as caught:
        Secret.load(path)
    assert one_line(caught.value).count(f"chmod 600 {path}") == 1


def test_an_invalid_option_points_to_the_help() -> None:
    context = click.Context(click.Command("agent"), info_name="covey agent")
    assert (
        one_line(click.UsageError("No such option.", context)) == "No such option (see `covey agent --help`)"
    )


def test_an_os_error_is_printed_without_its_errno() -> None:
    assert one_line(FileNotFoundError(errno.ENOENT, "No such file", "/x")).startswith("/x: No such file")


def test_line_breaks_do_not_survive() -> None:
    assert "\n" not in one_line(InterfaceError("a\nb", "c\nd"))


def test_control_characters_are_escaped() -> None:
    assert printable("a\x1b[2Jb\u202e") == r"a\x1b[2Jb\u202e"
    assert printable("Küche 🌡") == "Küche 🌡"
