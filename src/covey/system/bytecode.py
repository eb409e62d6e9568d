"""Loads covey's own modules from their cached bytecode with fewer system calls than `importlib` needs.

A short command imports about 250 of them, and spends more time finding their files than executing them. Only these
commands install this finder, because a library must not bypass the import hooks of its application.
"""

from __future__ import annotations

import _imp
import marshal
import os
import struct
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import MAGIC_NUMBER
from types import CodeType, ModuleType

_HEADER = struct.Struct("<4sIII")
"""The header of a timestamp-based .pyc file (PEP 552): magic number, flags, and the source's mtime and size."""
_SUFFIX = f".{sys.implementation.cache_tag}.pyc"


class _CachedLoader(SourceFileLoader):
    """Executes bytecode that the finder has already read."""

    code: CodeType | None = None

    def get_code(self, fullname: str) -> CodeType | None:
        code, self.code = self.code, None
        return code or super().get_code(fullname)


class CachedFinder:
    """Finds a module of covey if its bytecode is up to date, and leaves all other cases to `importlib`."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the module's spec, or None to let the next finder try."""
        if not path or not name.startswith("covey."):
            return None
        leaf = name.rpartition(".")[2]
        folder = path[0] + os.sep + leaf
        if not os.access(folder, os.F_OK):  # A package hides a module of the same name.
            return _find_cached(name, path[0], leaf)
        if spec := _find_cached(name, folder, "__init__"):
            spec.submodule_search_locations = [folder]
        return spec


def _find_cached(name: str, folder: str, stem: str) -> ModuleSpec | None:
    source, cached = f"{folder}{os.sep}{stem}.py", f"{folder}{os.sep}__pycache__{os.sep}{stem}{_SUFFIX}"
    try:
        status = os.stat(source)
        with open(cached, "rb", buffering=0) as file:
            data = file.readall()
    except OSError:
        return None
    if not data.startswith(_HEADER.pack(MAGIC_NUMBER, 0, int(status.st_mtime) & 0xFFFFFFFF, status.st_size)):
        return None
    loader = _CachedLoader(name, source)
    try:
        loader.code = marshal.loads(memoryview(data)[_HEADER.size :])
        # The installation may have moved since it was compiled, and tracebacks need the current path.
        _imp._fix_co_filename(loader.code, source)  # type: ignore[attr-defined]
    except (EOFError, TypeError, ValueError):
        return None
    spec = ModuleSpec(name, loader, origin=source)
    spec.has_location, spec.cached = True, cached
    return spec


def install() -> None:
    """Use the finder from now on, unless this interpreter traces imports, or keeps bytecode elsewhere."""
    is_unusual = sys.flags.optimize or sys.flags.verbose or sys.pycache_prefix is not None
    if type(__spec__.loader) is SourceFileLoader and not is_unusual:
        sys.meta_path.insert(0, CachedFinder)
