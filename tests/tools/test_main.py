import errno
import importlib
import json
import re
import subprocess
import sys

import click
import pytest

from covey.errors import InterfaceError, OptionError, ResourceError
from covey.tools import main
from tests.tools.cli import covey_command, covey_environment, run_covey


def let_secret_raise(monkeypatch: pytest.MonkeyPatch, error: BaseException) -> None:
    @click.command()
    def command() -> None:
        raise error

    monkeypatch.setattr("covey.tools.commands.secret.command", command)


@pytest.mark.parametrize("verb", main.VERBS)
def test_every_verb_has_a_command_with_help(verb: str) -> None:
    command = importlib.import_module(f"covey.tools.commands.{verb}").command
    assert isinstance(command, click.Command)
    assert command.short_help
    assert main.run([verb, "--help"]) == 0


def test_help_lists_a_commands_own_options_first(capsys: pytest.CaptureFixture[str]) -> None:
    main.run(["call", "--help"])
    own, shared = capsys.readouterr().out.split("Shared options (see --help-all):\n")
    assert ("--peer" in own, "--secret-file" in shared, len(shared.splitlines()) < 7) == (True, True, True)
    main.run(["call", "--help-all"])
    own, mesh, trust, ways = re.split(r"\n\n(?:Mesh|Security|Discovery):\n", capsys.readouterr().out)
    assert "--peer" in own
    assert re.findall(r"^  (--\w+)", mesh, re.M) == [
        "--mesh",
        "--interface",
        "--name",
        "--multicast",
        "--ports",
        "--evasive",
        "--expired",
    ]
    assert re.findall(r"^  (--[\w-]+)", trust, re.M)[:2] == ["--trust", "--secret-file"]
    assert re.findall(r"^  (--\w+)", ways, re.M)[0] == "--discover"


def options_of(command: click.Command) -> list[click.Option]:
    inner = command.commands.values() if isinstance(command, click.Group) else ()
    own = [param for param in command.params if isinstance(param, click.Option)]
    return own + [option for command in inner for option in options_of(command)]


@pytest.mark.parametrize("verb", main.VERBS)
def test_help_names_the_variables_that_options_are_read_from(verb: str) -> None:
    command = importlib.import_module(f"covey.tools.commands.{verb}").command
    assert [option.name for option in options_of(command) if option.envvar and not option.show_envvar] == []


@pytest.mark.integration
def test_overview_lists_every_verb_without_importing_one() -> None:
    code = (
        "import sys; from covey.tools.main import run; run(['--help'])\n"
        "print([name for name in sys.modules if name.startswith('covey.tools.commands')])"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], env=covey_environment(), capture_output=True, text=True, check=True
    )
    assert all(verb in result.stdout for verb in main.VERBS)
    assert result.stdout.endswith("[]\n")


@pytest.mark.integration
@pytest.mark.parametrize("verb", ["agent", "pub", "sub", "peers", "demo"])
def test_mesh_verbs_start_without_loading_the_renderer(verb: str) -> None:
    code = (
        f"import sys; from covey.tools.main import run; run(['{verb}', '--help'])\n"
        "assert 'rich' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", code], env=covey_environment(), capture_output=True, check=True)


@pytest.mark.parametrize(
    "error",
    [
        InterfaceError("eth7", "no such interface"),
        OptionError("mesh", "is too long"),
        ResourceError("udp port 5670", "address already in use", errno.EADDRINUSE),
        ExceptionGroup("tasks", [ResourceError("udp port 5670", "permission denied", errno.EACCES)]),
        PermissionError(errno.EACCES, "Permission denied", "/etc/shadow"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_a_correctable_error_is_one_line_and_status_2(
    error: Exception, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    let_secret_raise(monkeypatch, error)
    assert main.run(["secret"]) == 2
    written = capsys.readouterr()
    assert written.out == ""
    assert written.err.startswith("covey: ")
    assert written.err.count("\n") == 1


def test_a_bug_is_not_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    let_secret_raise(monkeypatch, ZeroDivisionError())
    with pytest.raises(ZeroDivisionError):
        main.run(["secret"])


@pytest.mark.integration
def test_the_text_of_a_bug_cannot_control_the_terminal() -> None:
    code = """
import click, sys
import covey.tools.commands.secret as secret
from covey.tools.main import run

@click.command()
def command():
    raise ZeroDivisionError("\\x1b[2J of a peer")

secret.command = command
run(["secret"])
"""
    done = subprocess.run(
        [sys.executable, "-c", code], env=covey_environment(), capture_output=True, text=True
    )
    assert done.stderr.startswith("Traceback")
    assert done.stderr.endswith("ZeroDivisionError: \\x1b[2J of a peer\n")


def test_a_group_of_different_errors_is_not_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    let_secret_raise(monkeypatch, ExceptionGroup("tasks", [KeyError(), InterfaceError("eth7", "is down")]))
    with pytest.raises(ExceptionGroup):
        main.run(["secret"])


def test_interrupt_is_status_130(monkeypatch: pytest.MonkeyPatch) -> None:
    let_secret_raise(monkeypatch, KeyboardInterrupt())
    assert main.run(["secret"]) == 130


@pytest.mark.integration
@pytest.mark.parametrize(
    "arguments", [["nonsense"], ["agent", "--nonsense"], ["pub"], ["peers", "--wait", "soon"]]
)
def test_an_invalid_command_line_is_one_line_and_status_2(arguments: list[str]) -> None:
    result = run_covey(*arguments)
    assert result.returncode == 2
    assert result.stdout == ""
    assert result.stderr.count("\n") == 1
    assert "--help" in result.stderr


@pytest.mark.integration
def test_version_is_printed() -> None:
    result = run_covey("--version")
    assert result.returncode == 0
    assert result.stdout.startswith("covey ")


@pytest.mark.integration
def test_a_broken_pipe_prints_no_error() -> None:
    process = subprocess.Popen(
        covey_command("interfaces"), env=covey_environment(), stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    assert process.stdout is not None
    process.stdout.close()
    _, complaint = process.communicate(timeout=60)
    assert complaint == b""
    assert process.returncode == main.BROKEN_PIPE


@pytest.mark.parametrize(
    ("arguments", "hint"),
    [(["pubb"], "Did you mean 'pub'"), (["doctr"], "'doctor'"), (["sub", "--jsno"], "Did you mean")],
)
def test_a_typo_gets_a_suggestion(
    arguments: list[str], hint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(arguments) == 2
    assert hint in capsys.readouterr().err


@pytest.mark.parametrize("arguments", [["help"], ["help", "pub"], ["help", "keys", "new"]])
def test_help_is_a_command_too(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(arguments) == 0
    by_option = [*arguments[1:], "--help"]
    printed = capsys.readouterr().out
    assert main.run(by_option) == 0
    assert capsys.readouterr().out == printed


@pytest.mark.integration
def test_verbose_may_come_before_or_after_the_command() -> None:
    for arguments in (["-v", "interfaces"], ["interfaces", "-v"], ["keys", "show", "-vv", "/nowhere"]):
        assert "No such option" not in run_covey(*arguments).stderr


@pytest.mark.integration
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_shell_completion_succeeds(shell: str) -> None:
    environment = {**covey_environment(), "_COVEY_COMPLETE": f"{shell}_source"}
    done = subprocess.run(covey_command(), env=environment, capture_output=True, text=True)
    assert done.returncode == 0
    assert "covey" in done.stdout


@pytest.mark.parametrize(
    ("words", "arranged"),
    [
        (["t", "-5.3"], ["--", "t", "-5.3"]),
        (["t", "-.5", "--json"], ["--json", "--", "t", "-.5"]),
        (["--wait", "-1", "t"], ["--wait", "-1", "t"]),
        (["--mesh", "a", "t", "-7", "--wait=1"], ["--mesh", "a", "--wait=1", "--", "t", "-7"]),
        (["t", "--", "-x"], ["t", "--", "-x"]),
        (["t", "-x"], ["t", "-x"]),
    ],
)
def test_negative_numbers_are_arguments(words: list[str], arranged: list[str]) -> None:
    command = importlib.import_module("covey.tools.commands.pub").command
    assert main.numbers_last(click.Context(command), command, words) == arranged


@pytest.mark.integration
@pytest.mark.parametrize("encoding", ["latin-1", "ascii", "utf-8"])
def test_any_output_encoding_works(encoding: str) -> None:
    code = (
        "import sys; from covey.tools.main import run; from covey.tools.output import write_json, write_line\n"
        "run(['--version']); write_line('1.19 \\u20ac \\U0001f600'); write_json({'a': '\\u20ac \\U0001f600 \\udcff'})"
    )
    environment = {**covey_environment(), "PYTHONIOENCODING": encoding}
    done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, check=True)
    _, text, line = done.stdout.decode(encoding).splitlines()
    assert text.startswith("1.19 ")
    assert json.loads(line) == {"a": "\u20ac \U0001f600 \udcff"}


@pytest.mark.integration
@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_closed_streams_are_not_an_error(closed: str) -> None:
    command = f"{sys.executable} -m covey interfaces {closed}"
    assert subprocess.run(["sh", "-c", command], env=covey_environment(), capture_output=True).returncode == 0


@pytest.mark.integration
def test_a_full_disk_is_reported_once() -> None:
    command = f"{sys.executable} -m covey interfaces > /dev/full"
    done = subprocess.run(["sh", "-c", command], env=covey_environment(), capture_output=True, text=True)
    assert (done.returncode, done.stderr.count("\n")) == (2, 1)


@pytest.mark.parametrize(
    ("words", "is_short"),
    [("get a", True), ("-v -v pub a", True), ("sub get", False), ("serve call -- cat", False), ("", False)],
)
def test_only_the_command_itself_makes_a_process_short_lived(words, is_short, monkeypatch):
    from covey.__main__ import main

    marks = []
    for name in ("gc.freeze", "os._exit", "covey.tools.main.run"):
        monkeypatch.setattr(name, lambda *_: 0)
    monkeypatch.setattr("covey.system.limits.raise_file_limit", lambda: None)
    monkeypatch.setattr("gc.set_threshold", marks.append)
    monkeypatch.setattr("sys.argv", ["covey", *words.split()])
    main()
    assert marks == [200_000 if is_short else 50_000]
