"""Formats errors as one line, with advice on how to fix them."""

import errno
import os

import click

from covey.errors import InterfaceError, KeyFileError, ResourceError
from covey.system.limits import FILE_LIMIT_REMEDY
from covey.util.escaping import printable as printable

REMEDIES = {
    errno.EADDRINUSE: "another program uses it; stop that program or choose another one",
    errno.EACCES: "run this as a user with permission, for example root",
    errno.EPERM: "run this as a user with permission, for example root",
    errno.EADDRNOTAVAIL: "no interface of this host has that address; see `covey interfaces`",
    errno.EMFILE: FILE_LIMIT_REMEDY,
    errno.ENFILE: "raise the system's limit on open files",
    errno.ENOENT: "check the path",
    errno.ENOTDIR: "check the path",
    errno.EISDIR: "check the path",
    errno.ENAMETOOLONG: "choose a shorter name",
    errno.ENOSPC: "free some space, or choose another location",
    errno.EDQUOT: "free some space, or choose another location",
    errno.EROFS: "choose a writable location",
    errno.EIO: "check the disk",
}


def one_line(error: BaseException) -> str:
    """Return the error message with advice, without line breaks."""

    if isinstance(error, click.ClickException):
        what, remedy = _click_message(error)
    else:
        what = _message(error)
        remedy = _remedy(error)
    whole = f"{what.rstrip('.')} ({remedy})" if remedy and remedy not in what else what
    return printable(" ".join(whole.split()))


def _message(error: BaseException) -> str:
    """Return the error message, without an OSError's errno prefix."""
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    return str(error) or type(error).__name__


def _click_message(error: click.ClickException) -> tuple[str, str]:
    """Return the message of a command line error, and how to get help."""

    context = error.ctx if isinstance(error, click.UsageError) else None
    if context is None:
        return error.format_message(), ""
    is_text = isinstance(error, click.NoSuchOption) and not error.possibilities
    takes_text = any(isinstance(param, click.Argument) for param in context.command.params)
    hint = "; put text that begins with - after --" if is_text and takes_text else ""
    return error.format_message(), f"see `{context.command_path} --help`{hint}"


def _remedy(error: BaseException) -> str:
    """Return advice for the user, or an empty string if the message already contains it."""
    if isinstance(error, InterfaceError):
        return "`covey interfaces` lists those that can be used"
    if isinstance(error, KeyFileError):
        return _key_file_remedy(error)
    if isinstance(error, ResourceError) and error.advice:
        return ""  # The message already includes the advice.
    if isinstance(error, ResourceError | OSError):
        number = error.errno
        if number is None and isinstance(error.__cause__, OSError):
            number = error.__cause__.errno
        return REMEDIES.get(number or 0, "")
    return ""


def _key_file_remedy(error: KeyFileError) -> str:
    """Return advice for a key file error, based on the underlying OS error."""
    cause = error.__cause__
    if isinstance(cause, FileExistsError):
        return "choose another name"
    if isinstance(cause, FileNotFoundError):
        if error.advice:
            return ""
        has_folder = os.path.isdir(os.path.dirname(error.path) or ".")
        return "check the path" if has_folder else "there is no such folder"
    if isinstance(cause, PermissionError):
        return "run as its owner, or choose another file"
    return REMEDIES.get(cause.errno or 0, "") if isinstance(cause, OSError) else ""


def count_text(count: int, noun: str) -> str:
    """Return a number with its noun, such as `1 message` or `2 messages`."""
    return f"1 {noun}" if count == 1 else f"{count} {noun}s"
