"""Tells PyInstaller which modules of covey a program needs: many are imported lazily by name.

PyInstaller finds this package by the entry point `pyinstaller40`, and reads the files `hook-MODULE.py` in it for the
modules that a program imports.
"""

import os
from pathlib import Path

PACKAGE = Path(__file__).parent.parent


def get_hook_dirs() -> list[str]:
    """Return the folder of the hooks."""
    return [str(Path(__file__).parent)]


def modules_in(package: str, *, without: tuple[str, ...] = ()) -> list[str]:
    """Return the names of all modules in a package of covey, except the subpackages in `without`."""
    folder = PACKAGE.joinpath(*package.split(".")[1:])
    found = []
    for place, folders, files in os.walk(folder, followlinks=True):
        names = (package, *Path(place).relative_to(folder).parts)
        folders[:] = [name for name in folders if ".".join((*names, name)) not in without]
        found += [".".join((*names, name.removesuffix(".py"))) for name in files if name.endswith(".py")]
    return [name.removesuffix(".__init__") for name in found if not name.endswith(".__main__")]
