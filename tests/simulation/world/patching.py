"""Replaces functions for as long as a world runs, also where covey's modules hold them under names of their own."""

from __future__ import annotations

import importlib
import pkgutil
import sys
from contextlib import suppress
from functools import cache
from types import FunctionType

_PACKAGES = ("covey.mesh", "covey.discovery", "covey.messaging", "covey.transports", "covey.security")
_NOT_SIMULATED = ("etcd", "mdns", "tipc", "windows", "os_key_store")
_LAZY_MODULES = ("encodings.ascii", "encodings.idna", "pwd", "termios")
_MISSING = object()


@cache
def import_covey():
    """Import what a node loads on demand, so that no module binds a replacement or changes a run by its import."""
    for name in _LAZY_MODULES:
        importlib.import_module(name)
    for name in _PACKAGES:
        for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
            if not any(word in module.name for word in _NOT_SIMULATED):
                with suppress(ImportError):
                    importlib.import_module(module.name)
    for module in covey_modules():  # Forked processes inherit the cache.
        _functions_with_defaults(module)


def covey_modules():
    return [module for name, module in list(sys.modules.items()) if name.partition(".")[0] == "covey"]


@cache
def classes_of(module):
    values = vars(module).values()
    return [value for value in values if isinstance(value, type) and value.__module__ == module.__name__]


@cache
def _functions_with_defaults(module):
    members = [value for owner in (module, *classes_of(module)) for value in vars(owner).values()]
    functions = [member for member in members if type(member) is FunctionType]
    return [function for function in functions if any(map(callable, _defaults_of(function)))]


def _defaults_of(function):
    return *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()


def _rebind(replacements):
    """Replace objects, given by id, in the globals and default arguments of covey's modules."""
    if not replacements:
        return
    for module in covey_modules():
        names = vars(module)
        if not replacements.keys().isdisjoint(map(id, names.values())):
            names.update({name: replacements.get(id(value), value) for name, value in names.items()})
        for function in _functions_with_defaults(module):
            if function.__defaults__:
                function.__defaults__ = tuple(replacements.get(id(one), one) for one in function.__defaults__)
            for name, value in (function.__kwdefaults__ or {}).items():
                function.__kwdefaults__[name] = replacements.get(id(value), value)


class Patches:
    """Collects replacements, applies them in a `with` block, and undoes them afterwards."""

    def __init__(self):
        self._attributes = []
        self._everywhere = []

    def set(self, owner, name, value):
        """Replace one attribute."""
        self._attributes.append((owner, name, vars(owner).get(name, _MISSING), value))

    def replace(self, owner, name, value):
        """Replace a function, and every reference that covey took by `from owner import name` or as a default."""
        self.set(owner, name, value)
        self._everywhere.append((getattr(owner, name), value))

    def __enter__(self):
        for owner, name, _, value in self._attributes:
            setattr(owner, name, value)
        _rebind({id(original): value for original, value in self._everywhere})

    def __exit__(self, *_):
        _rebind({id(value): original for original, value in self._everywhere})
        for owner, name, original, _ in reversed(self._attributes):
            if original is _MISSING:
                delattr(owner, name)
            else:
                setattr(owner, name, original)
