"""Reads passphrases from a prompt, a file or a descriptor, never from the command line or the environment."""

import functools
import os
import sys
from collections.abc import Callable
from typing import Any

import click
from click.core import ParameterSource

from covey.tools.output import write_notice
from covey.util.values import Value

Command = Callable[..., Any]
_MAX_LENGTH = 4096
_TERMINAL = "/dev/tty"


class Passphrases(Value):
    """The source of passphrases, as given on the command line."""

    file: str | None = None
    descriptor: int | None = None
    is_typed: bool = False
    """Whether the source was given on the command line rather than in the environment."""

    @property
    def is_given(self) -> bool:
        """Whether the passphrase is available without prompting."""
        return self.file is not None or self.descriptor is not None

    def report_locked(self, path: str) -> None:
        """Report that new keys are locked, in case COVEY_PASSPHRASE_FILE was meant only for other commands."""
        if self.is_given:
            where = self.file if self.file is not None else f"file descriptor {self.descriptor}"
            write_notice(
                f"{path} is locked with the passphrase from {where}: anything that uses these keys needs it, via "
                "--passphrase-file or COVEY_PASSPHRASE_FILE"
            )

    def __call__(self, what: str, *, is_new: bool = False) -> bytes:
        """Return the passphrase for `what`; a new one is prompted for twice.

        Raises:
            click.UsageError: there is neither a passphrase nor a terminal to ask for it.
            KeyFileError: the file cannot be read, or other users can read it.
        """
        if self.is_given:
            return self._given()
        prompt = f"New passphrase for {what}" if is_new else f"Passphrase for {what}"
        return _ask(prompt, confirm=is_new).encode()

    def _given(self) -> bytes:
        from covey.security.passphrase import first_line, read_passphrase

        if self.file is not None:
            return read_passphrase(self.file)
        assert self.descriptor is not None
        try:
            return first_line(_read(self.descriptor))
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise click.UsageError(f"--passphrase-fd {self.descriptor}: {reason}") from None


def passphrase_options(command: Command) -> Command:
    """Add --passphrase-file and --passphrase-fd, passed to the command as `passphrases`."""

    @click.option(
        "--passphrase-file",
        metavar="FILE",
        envvar="COVEY_PASSPHRASE_FILE",
        show_envvar=True,
        help="Read the passphrase from the first line of this file, which only you may read. Default: ask.",
    )
    @click.option(
        "--passphrase-fd",
        type=click.IntRange(min=0),
        metavar="NUMBER",
        help="Read the passphrase from this open file descriptor.",
    )
    @functools.wraps(command)
    def with_passphrases(
        *args: Any, passphrase_file: str | None, passphrase_fd: int | None, **kwargs: Any
    ) -> Any:
        source = click.get_current_context().get_parameter_source("passphrase_file")
        is_typed = passphrase_fd is not None or source is ParameterSource.COMMANDLINE
        return command(*args, passphrases=Passphrases(passphrase_file, passphrase_fd, is_typed), **kwargs)

    return with_passphrases


def _ask(prompt: str, *, confirm: bool) -> str:
    if not (sys.stdin.isatty() or _has_terminal()):
        raise click.UsageError(f"{prompt}: there is no terminal to ask for it; use --passphrase-file FILE")
    try:
        text: str = click.prompt(prompt, hide_input=True, confirmation_prompt=confirm, err=True)
        text.encode()
    except UnicodeError:
        raise click.UsageError(
            f"{prompt}: this terminal does not send UTF-8; use --passphrase-file FILE"
        ) from None
    return text


def _has_terminal() -> bool:
    """Whether there is a controlling terminal to prompt on, even if standard input is a pipe."""
    try:
        os.close(os.open(_TERMINAL, os.O_RDWR | getattr(os, "O_NOCTTY", 0)))
    except OSError:
        return False
    return True


def _read(descriptor: int) -> bytes:
    data = b""
    while len(data) < _MAX_LENGTH and b"\n" not in data:
        chunk = os.read(descriptor, _MAX_LENGTH)
        if not chunk:
            break
        data += chunk
    return data
