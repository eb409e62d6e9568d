"""User accounts and groups, and the user behind sudo. Windows has none of these."""

import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from typing import Final

from covey.util.values import Value

_NO_LOGIN: Final = 2**32 - 1


class Account(Value):
    """An entry of the system's user database."""

    uid: int
    gid: int
    name: str
    home: str


def account(user: int | str) -> Account | None:
    """Return the account with this id or name; None if the user database has none."""
    if sys.platform != "win32":
        import pwd

        with suppress(KeyError, OverflowError, ValueError):
            entry = pwd.getpwuid(user) if isinstance(user, int) else pwd.getpwnam(user)
            return Account(entry.pw_uid, entry.pw_gid, entry.pw_name, entry.pw_dir)
    return None


def own_uid() -> int:
    """Return the effective user id of this process; -1 on Windows."""
    if sys.platform == "win32":
        return -1
    return os.geteuid()


def home_folder() -> str:
    """Return this user's home folder.

    Programs that drop root's privileges, such as supervisord, often leave root's HOME in place. That one is ignored.
    """
    home = os.path.expanduser("~")
    if home == "~":  # There is neither HOME nor an account, and this path would depend on the current folder.
        return os.sep
    if not is_foreign(home):
        return home
    user = account(own_uid())
    return home if user is None else user.home


def is_foreign(path: str) -> bool:
    """Whether a path is in another user's private folder."""
    while not os.path.lexists(path) and os.path.dirname(path) != path:
        path = os.path.dirname(path)
    try:
        os.lstat(os.path.join(path, os.curdir))
    except PermissionError:
        return os.path.lexists(path) and os.lstat(path).st_uid != own_uid()
    except OSError:
        return False
    return False


def invoking_uid() -> int | None:
    """Return the id of the user who started this process as another user, with sudo, run0, pkexec or doas.

    For root, that includes a user who is further away, as with sudo inside sudo or after `sudo su -`.
    """
    if (uid := direct_invoking_uid()) is not None:
        return uid
    return _original_uid() if own_uid() == 0 else None


def direct_invoking_uid() -> int | None:
    """Like `invoking_uid`, but only a user whom the environment of this process names."""
    uid = _named_uid(os.environ)
    return None if sys.platform == "win32" or uid == own_uid() else uid


def _named_uid(variables: Mapping[str, str]) -> int | None:
    for name in ("SUDO_UID", "PKEXEC_UID"):
        if variables.get(name, "").isdecimal():
            return int(variables[name])
    invoker = variables.get("DOAS_USER") or variables.get("SUDO_USER")
    user = account(invoker) if invoker else None
    return None if user is None else user.uid


@cache
def _original_uid() -> int | None:
    """Return the user who became root, according to Linux; None if there is no such user.

    Neither source suffices alone: a daemon has lost its ancestors, and WSL and containers have no login uid.
    """
    with suppress(OSError, ValueError):
        pid = os.getppid()
        while pid > 1:
            entries = os.fsdecode(_read_proc(pid, "environ")).split("\0")
            if uid := _named_uid(dict(entry.split("=", 1) for entry in entries if "=" in entry)):
                return uid
            _state, parent, *_ = _read_proc(pid, "stat").rpartition(b")")[2].split()
            pid = int(parent)
    with suppress(OSError, ValueError):
        if (uid := int(_read_proc("self", "loginuid"))) not in (0, _NO_LOGIN):
            return uid
    return None


def _read_proc(process: int | str, name: str) -> bytes:
    with open(f"/proc/{process}/{name}", "rb") as file:
        return file.read()


def invoking_account() -> Account | None:
    """Return the account of `invoking_uid`."""
    uid = invoking_uid()
    return None if uid is None else account(uid)


def user_name(uid: int) -> str:
    """Return a user's name, or the id if it has none."""
    user = account(uid)
    return str(uid) if user is None else user.name


def group_id(group: str) -> int | None:
    """Return the id of a group that is given by name or number; None if there is no such group."""
    if sys.platform != "win32":
        import grp

        with suppress(KeyError, ValueError):
            return grp.getgrnam(group).gr_gid
        if group.isdecimal() and int(group) < 2**32 - 1:
            return int(group)
    return None


def group_name(gid: int) -> str:
    """Return a group's name, or the id if it has none."""
    if sys.platform != "win32":
        import grp

        with suppress(KeyError):
            return grp.getgrgid(gid).gr_name
    return str(gid)


def is_personal_group(user: Account) -> bool:
    """Whether a user's primary group is meant for that user alone, unlike `users` or `staff`."""
    return group_name(user.gid) in (user.name, str(user.uid))


def is_in_group(uid: int, gid: int) -> bool:
    """Whether the user database lists a user in a group."""
    if sys.platform == "win32":
        return False
    user = account(uid)
    return user is not None and gid in os.getgrouplist(user.name, user.gid)
