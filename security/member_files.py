"""The memberships of this machine, each stored in a folder `~/.config/covey/MESH`."""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from typing import Final

from covey.errors import KeyFileError, OptionError
from covey.system.file_names import file_name
from covey.system.shell import shell_command

from .key_file import read_key_file, write_key_file

SECRET_FILE: Final = "secret"
SEEDS_FILE: Final = "seeds"
"""Lists one seed per line, for networks in which broadcasts do not reach the other members."""
MEMBER_FILES: Final = {"secret": (SECRET_FILE,), "authority": ("membership", "known_authority")}
"""For each security mode, the files that exist only after the machine has joined."""
_MAX_NAME_BYTES: Final = 255
_MAX_LISTED: Final = 8
_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG)


def config_folder() -> str:
    """Return the folder that contains all memberships of this user."""
    base = os.environ.get("XDG_CONFIG_HOME") or os.path.join(os.path.expanduser("~"), ".config")
    return os.path.join(base, "covey")


def is_folder_name(mesh: str) -> bool:
    """Whether a membership can be stored under this mesh name."""
    try:
        size = len(os.fsencode(mesh))
    except UnicodeError:
        return False
    return mesh not in ("", ".", "..") and "\0" not in mesh and size <= _MAX_NAME_BYTES


def member_folder(mesh: str) -> str:
    """Return the folder for a mesh.

    Raises:
        OptionError: the mesh's name cannot be the name of a folder.
    """
    if not is_folder_name(mesh):
        raise OptionError("mesh", f"{mesh[:40]!r} cannot be the name of a folder; choose another name")
    return os.path.join(config_folder(), file_name(mesh))


def secret_path(mesh: str) -> str:
    """Return the path of a mesh's secret. Raises OptionError like `member_folder`."""
    return os.path.join(member_folder(mesh), SECRET_FILE)


def stored_modes(mesh: str) -> tuple[str, ...]:
    """Return the security modes for which this machine has a membership of a mesh; usually one or none.

    The files are not read, so a damaged membership counts too, and fails when it is loaded.

    Raises:
        KeyFileError: the folder cannot be read, so it is unknown whether there is a membership.
    """
    if not is_folder_name(mesh):
        return ()
    folder = member_folder(mesh)
    if not _exists(folder):
        return ()
    if not _exists(os.path.join(folder, os.curdir)) and os.path.islink(folder):
        raise KeyFileError(folder, "is a link to a folder that does not exist")
    return tuple(
        mode
        for mode, names in MEMBER_FILES.items()
        if any(_exists(os.path.join(folder, name)) for name in names)
    )


def _exists(path: str) -> bool:
    """Like `os.path.lexists`, but raise KeyFileError if the answer is unknown."""
    try:
        os.lstat(path)
    except OSError as error:
        if error.errno in _ABSENT or (isinstance(error, PermissionError) and _is_foreign_home()):
            return False
        raise KeyFileError(path, (error.strerror or str(error)).lower()) from error
    return True


def _is_foreign_home() -> bool:
    """Whether the configuration is inside another user's private folder, as after dropping root privileges."""
    folder = config_folder()
    if os.path.lexists(folder) or not hasattr(os, "geteuid"):
        return False
    while not os.path.lexists(folder) and os.path.dirname(folder) != folder:
        folder = os.path.dirname(folder)
    return not os.path.lexists(folder) or os.lstat(folder).st_uid != os.geteuid()


def memberships() -> tuple[str, ...]:
    """Return the names of the meshes that this machine has joined, for use in messages."""
    base = config_folder()
    try:
        names = sorted(os.listdir(base)) if os.path.lexists(base) else []
    except OSError:
        return ()
    files = [file for files in MEMBER_FILES.values() for file in files]
    return tuple(name for name in names if any(os.path.lexists(os.path.join(base, name, f)) for f in files))


def membership_advice(mesh: str, *, for_python: bool = True) -> str:
    """Return advice for a node of `mesh` that uses no membership; empty if this machine has none."""
    names = memberships()
    if not names:
        return ""
    if mesh in names:
        return f"this machine is a member of {mesh!r}: omit --trust, COVEY_TRUST and trust= to use that membership"
    listed = ", ".join(map(repr, names[:_MAX_LISTED])) + (", ..." if len(names) > _MAX_LISTED else "")
    which = "it" if len(names) == 1 else "one"
    advice = f"this machine is a member of {listed}: select {which} with --mesh {shell_command(names[0])}"
    return f"{advice} (in Python, mesh={names[0]!r})" if for_python else advice


def seeds_of(mesh: str) -> tuple[str, ...]:
    """Return the seeds that were stored with a membership."""
    if not is_folder_name(mesh):
        return ()
    path = os.path.join(member_folder(mesh), SEEDS_FILE)
    if not os.path.lexists(path):
        return ()
    return tuple(read_key_file(path, secret=False).split())


def save_seeds(mesh: str, seeds: Sequence[str]) -> None:
    """Store the seeds of a mesh. Raises KeyFileError if they cannot be written."""
    if seeds:
        path = os.path.join(member_folder(mesh), SEEDS_FILE)
        write_key_file(path, "".join(f"{seed}\n" for seed in seeds), secret=False, overwrite=True)


def make_folder(mesh: str) -> str:
    """Return the folder for a mesh, and create it if necessary, accessible to its owner only.

    Raises:
        KeyFileError: it cannot be created.
    """
    folder = member_folder(mesh)
    try:
        os.makedirs(folder, mode=0o700, exist_ok=True)
    except OSError as error:
        raise KeyFileError(folder, (error.strerror or str(error)).lower()) from error
    return folder
