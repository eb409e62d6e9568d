"""Finds the two folders in which covey stores this user's files: one for memberships, and one for state."""

import os
from typing import Final

from .accounts import home_folder

STATE_VARIABLE: Final = "COVEY_STATE_DIR"


def chosen_config_home() -> str:
    """Return `XDG_CONFIG_HOME`; empty if it is unset or relative."""
    return _absolute_variable("XDG_CONFIG_HOME")


def config_folder() -> str:
    """Return the folder that contains the memberships of this user."""
    return os.path.join(chosen_config_home() or os.path.join(home_folder(), ".config"), "covey")


def state_path(*names: str) -> str:
    """Return the path of a file in this user's state folder.

    The folder is `COVEY_STATE_DIR`, systemd's `StateDirectory=` or `$XDG_STATE_HOME/covey`, whichever is set first.
    The default is `%LOCALAPPDATA%\\covey` on Windows and `~/.local/state/covey` elsewhere.
    """
    folder = os.environ.get(STATE_VARIABLE) or os.environ.get("STATE_DIRECTORY", "").partition(":")[0]
    if not folder:
        base = _absolute_variable("XDG_STATE_HOME") or _absolute_variable("LOCALAPPDATA")
        base = base or os.path.join(home_folder(), ".local", "state")
        folder = os.path.join(base, "covey")
    return os.path.join(folder, *names)


def is_in_own_folders(path: str) -> bool:
    """Whether a path is below this user's configuration folder or state folder."""
    prefixes = tuple(os.path.join(os.path.abspath(folder), "") for folder in (config_folder(), state_path()))
    return os.path.abspath(path).startswith(prefixes)


def _absolute_variable(name: str) -> str:
    """Return the path in a variable, unless it is relative and would differ between working directories.

    Spec: XDG Base Directory Specification 0.8, "Basics".
    """
    path = os.environ.get(name, "")
    _, root, _ = os.path.splitroot(path)  # On Windows, `isabs` would also demand a drive.
    return path if root else ""
