"""Checks that other users can neither read secrets nor replace trusted files."""

import os
import stat
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache

from covey.errors import KeyFileError
from covey.util.logs import get_logger

from .accounts import home_folder, invoking_uid, user_name
from .own_folders import config_folder, is_in_own_folders
from .shell import shell_command

_log = get_logger(__name__)
_GROUP_AND_OTHERS = 0o077
_EXECUTABLE = 0o111
_FS_GROUP_MODE = 0o660
"""The mode that Kubernetes gives a private file on a volume with `fsGroup`, at each start of a pod."""
_FS_GROUP_FOLDER_BITS = stat.S_ISGID | stat.S_IRWXG
"""The bits that Kubernetes adds to every folder on such a volume."""
GROUP_SECRET_MODE = 0o440
"""The mode of a secret that root shares with one group."""
SHARED_FOLDER_MODE = 0o2750
"""The mode of a folder whose files root shares with one group. New files inherit that group."""


def is_shared_folder(status: os.stat_result) -> bool:
    """Whether root has set up a folder so that one group can read its secrets, but not change them."""
    return status.st_uid == 0 and stat.S_IMODE(status.st_mode) == SHARED_FOLDER_MODE


def warn_if_unprotected(path: str) -> None:
    """Log a warning if other users may be able to read a new secret and covey cannot check that."""
    home = os.path.join(os.path.realpath(os.path.expanduser("~")), "")
    if sys.platform == "win32" and not os.path.realpath(path).startswith(home):
        _log.warning(
            "%s: other users may be able to read this secret; keep it in your user folder, %s", path, home
        )


def check_new_secret(name: str, descriptor: int) -> None:
    """Refuse to store a secret where every file is readable by others, such as a Windows drive in WSL.

    Raises:
        KeyFileError: the new file is readable by others although it was created owner-only.
    """
    if sys.platform != "win32" and os.fstat(descriptor).st_mode & _GROUP_AND_OTHERS:
        home = os.path.join(home_folder(), "")
        is_in_home = is_in_own_folders(name) or os.path.abspath(name).startswith(home)
        remedy = "use your home folder"
        if is_in_home:
            remedy = (
                "use a local disk (set XDG_CONFIG_HOME and COVEY_STATE_DIR to folders there), "
                "or mount this drive with the file mode 0600"
            )
        raise KeyFileError(
            name, f"other users could read a secret here, as this drive stores no permissions; {remedy}"
        )


def check_secret(name: str, status: os.stat_result, descriptor: int, *, is_known: bool) -> None:
    """Refuse a secret that other users can read or own, and suggest a solution. Does nothing on Windows.

    Args:
        name: the path shown in error messages.
        status: the result of `os.fstat`.
        descriptor: the open file.
        is_known: whether the file is certainly a secret.

    Raises:
        KeyFileError: other users can read or own it.
    """
    if sys.platform == "win32":
        return
    is_read_only = bool(os.fstatvfs(descriptor).f_flag & os.ST_RDONLY)
    if not (is_trusted(status.st_uid) or is_read_only):
        raise KeyFileError(
            name,
            f"belongs to {_user(status.st_uid)}, who can read and change this secret; {_copy_advice(name)}",
        )
    is_exposed = status.st_mode & _GROUP_AND_OTHERS and not _is_mounted(status, is_read_only=is_read_only)
    if is_exposed and not (is_known and _take_back_from_group(name, status, descriptor)):
        if is_read_only:
            remedy = "it is mounted read-only, so set its mode where that is configured: 0400 or 0440"
        elif is_known and os.geteuid() in (0, status.st_uid):
            remedy = f"fix it with: {shell_command('chmod', '600', name)}"
            # File systems without permissions show every file as executable.
            if status.st_mode & _EXECUTABLE:
                remedy += f"; if that changes nothing, {_copy_advice(name)}"
        else:
            remedy = _copy_advice(name)
        raise KeyFileError(name, f"other users can read this secret; {remedy}")
    has_folder = not is_read_only and not stat.S_ISFIFO(status.st_mode)
    if has_folder and (reason := _why_replaceable(name)):
        _warn_once_of_folders(name, reason)


@lru_cache
def _warn_once_of_folders(name: str, reason: str) -> None:
    _log.warning("%s: other users can replace this secret: %s", name, reason)


def _take_back_from_group(name: str, status: os.stat_result, descriptor: int) -> bool:
    """Make this user's secret private again if a volume's group has got access; return whether that has succeeded.

    Kubernetes adds that access at each start of a pod, so a `chmod` by hand would not last.
    """
    if sys.platform == "win32" or status.st_uid != os.geteuid() or status.st_mode & stat.S_IRWXO:
        return False
    with suppress(OSError):
        has_volume_group = os.stat(os.path.dirname(os.path.abspath(name))).st_mode & stat.S_ISGID
        is_on_volume = has_volume_group and stat.S_IMODE(status.st_mode) == _FS_GROUP_MODE
        if is_in_own_folders(name) or (is_on_volume and _is_in_pod()):
            os.fchmod(descriptor, status.st_mode & stat.S_IRWXU)
    if os.fstat(descriptor).st_mode & _GROUP_AND_OTHERS:  # Some file systems ignore a new mode.
        return False
    _log.warning(
        "%s: its group could read or change this secret, so it is private again now; replace it if other people are "
        "in that group; in Kubernetes, set fsGroupChangePolicy: OnRootMismatch",
        name,
    )
    return True


def _is_in_pod() -> bool:
    """Whether this process runs in Kubernetes, which sets this variable in every container.

    Modes cannot tell a volume with `fsGroup` from a project's folder on a shared machine, whose group has other people.
    """
    return "KUBERNETES_SERVICE_HOST" in os.environ


def _is_mounted(status: os.stat_result, *, is_read_only: bool) -> bool:
    """Whether an administrator, Docker or Kubernetes has set the secret's mode, so that other readers are allowed.

    Such a file belongs to root, is writable only by root, and either has mode 0440 or is mounted
    read-only.
    """
    if status.st_uid != 0 or status.st_mode & 0o033:
        return False
    return is_read_only or stat.S_IMODE(status.st_mode) == GROUP_SECRET_MODE


def _copy_advice(name: str) -> str:
    return f"make a copy that only you can read: {shell_command('install', '-m', '600', name, 'COPY')}"


def why_writable_by_others(path: str, *, folders: bool = True) -> str:
    """Explain how other users could change or replace a file or directory, and how to fix it. Empty if they cannot.

    Like OpenSSH, it checks owners and modes, including those of all parent folders if `folders` is set. Always empty on
    Windows. On a volume with `fsGroup`, it takes the group's right to write away from this user's file.

    Raises:
        OSError: the file does not exist.
    """
    if sys.platform == "win32" or _is_read_only(path):
        return ""
    volume_group = _volume_group(path)
    status = os.stat(path)
    if status.st_gid == volume_group and status.st_uid == os.geteuid() and status.st_mode & stat.S_IWGRP:
        os.chmod(path, stat.S_IMODE(status.st_mode) & ~stat.S_IWGRP)
        status = os.stat(path)
    if not is_trusted(status.st_uid):
        return (
            f"it belongs to {_user(status.st_uid)}, who can change it; "
            f"fix it with: {shell_command('chown', str(os.geteuid()), path)}"
        )
    if _is_writable_by_others(status):
        return f"other users can change it; fix it with: {shell_command('chmod', 'go-w', path)}"
    if folders and (reason := _why_replaceable(path, volume_group)):
        return f"other users can replace it: {reason}"
    return ""


def _volume_group(path: str) -> int | None:
    """Return the group of the volume if a path is among this user's files and Kubernetes has applied `fsGroup` to them.

    covey creates its configuration folder without access for the group, so a shared parent folder does not qualify.
    """
    if _is_in_pod() and is_in_own_folders(path):
        with suppress(OSError):
            status = os.stat(config_folder())
            if status.st_mode & _FS_GROUP_FOLDER_BITS == _FS_GROUP_FOLDER_BITS:
                return status.st_gid
    return None


def _why_replaceable(name: str, volume_group: int | None = None) -> str:
    """Name the parent folders in which other users can replace files, and how to fix that; empty if there are none.

    Args:
        volume_group: a group that may write to the folders, because a pod cannot change the root of its volume.
    """
    reasons = []
    writable = []
    for folder in dict.fromkeys(_parents(name)):
        status = os.stat(folder)
        is_sticky = status.st_mode & stat.S_ISVTX
        is_on_volume = status.st_gid == volume_group and not status.st_mode & stat.S_IWOTH
        if not is_trusted(status.st_uid):
            reasons.append(f"{shell_command(folder)} belongs to {_user(status.st_uid)}")
        elif _is_writable_by_others(status) and not (is_sticky or is_on_volume):
            writable.append(folder)
    if writable:
        command = shell_command("chmod", "go-w", *writable)
        reasons.append(f"{shell_command(writable[0])} can be written by other users; fix it with: {command}")
    return ", and ".join(reasons)


def _parents(name: str) -> Iterator[str]:
    """Yield the folders above a file and above the target of its links, the nearest first, up to a read-only one."""
    home = os.path.expanduser("~")
    for path in (os.path.abspath(name), os.path.realpath(name)):
        # Folders above the home folder are trusted: otherwise nothing would be safe, and their owners differ by system.
        while path not in (home, os.path.realpath(home)):
            folder = os.path.dirname(path)
            if folder == path or _is_read_only(folder):
                break
            path = folder
            yield folder


def _is_read_only(path: str) -> bool:
    return sys.platform != "win32" and bool(os.statvfs(path).f_flag & os.ST_RDONLY)


def is_trusted(user: int) -> bool:
    """Whether a user's files are trusted: this user's, root's, and those of the user who ran sudo."""
    if sys.platform == "win32":
        return True
    own = os.geteuid()
    if user in (0, own):
        return True
    return own == 0 and invoking_uid() == user


def _user(number: int) -> str:
    return f"user {user_name(number)}"


def _is_writable_by_others(status: os.stat_result) -> bool:
    """Whether other users can write there. A group with the owner's id counts as the owner."""
    is_shared = status.st_mode & stat.S_IWGRP and status.st_gid != status.st_uid
    return bool(status.st_mode & stat.S_IWOTH or is_shared)
