"""Replaces functions for as long as a world runs, also where covey's modules hold them under names of their own."""

import importlib
import pkgutil
import sys
from contextlib import suppress
from functools import cache, lru_cache
from types import BuiltinFunctionType, FunctionType

_PACKAGES = ("covey.mesh", "covey.discovery", "covey.messaging", "covey.transports", "covey.security")
_NOT_SIMULATED = ("etcd", "mdns", "tipc", "windows", "os_key_store")
_LAZY_MODULES = ("encodings.ascii", "encodings.idna", "pwd", "termios")
_FUNCTION_TYPES = (FunctionType, BuiltinFunctionType, type(cache(int)))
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
    return [sys.modules[name] for name in _covey_names(tuple(sys.modules))]


@lru_cache(maxsize=1)
def _covey_names(names):
    """Each world asks several times, and pytest has imported thousands of modules."""
    own = [name for name in names if name.partition(".")[0] == "covey"]
    # The blocking API's helper thread outlives the test that has started it, and needs its real clock and hashes.
    return [name for name in own if not name.startswith("covey.blocking")]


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


@cache
def _references(module, function_names):
    """Return a module's globals that may hold a function with one of these names, and its functions whose defaults may.

    Most modules have neither.
    """

    def is_named(value):
        return isinstance(value, _FUNCTION_TYPES) and value.__name__ in function_names

    names = [name for name, value in vars(module).items() if name in function_names or is_named(value)]
    functions = [one for one in _functions_with_defaults(module) if any(map(is_named, _defaults_of(one)))]
    return names, functions


def _rebind(module, names, functions, replacements):
    """Replace objects, given by id, in these globals of a module and in the default arguments of these functions."""
    values = vars(module)
    for name in names:
        if id(values.get(name)) in replacements:
            values[name] = replacements[id(values[name])]
    for function in functions:
        if function.__defaults__:
            function.__defaults__ = tuple(replacements.get(id(one), one) for one in function.__defaults__)
        for name, value in (function.__kwdefaults__ or {}).items():
            function.__kwdefaults__[name] = replacements.get(id(value), value)


class Patches:
    """Collects replacements, applies them in a `with` block, and undoes them afterwards."""

    def __init__(self):
        self._attributes = []
        self._everywhere = []
        self._references = {}

    def set(self, owner, name, value):
        """Replace one attribute. It must exist, or a rename in covey would silently disable the patch."""
        assert hasattr(owner, name), f"{owner.__name__} no longer has {name}"
        self._attributes.append((owner, name, vars(owner).get(name, _MISSING), value))

    def replace(self, owner, name, value):
        """Replace a function, and every reference that covey took by `from owner import name` or as a default."""
        self.set(owner, name, value)
        self._everywhere.append((name, getattr(owner, name), value))

    def __enter__(self):
        names = frozenset(name for name, _, _ in self._everywhere)
        self._references = {module: _references(module, names) for module in covey_modules()}
        for owner, name, _, value in self._attributes:
            setattr(owner, name, value)
        self._rebind({id(original): value for _, original, value in self._everywhere})

    def __exit__(self, *_):
        self._rebind({id(value): original for _, original, value in self._everywhere})
        for owner, name, original, _ in reversed(self._attributes):
            if original is _MISSING:
                delattr(owner, name)
            else:
                setattr(owner, name, original)

    def _rebind(self, replacements):
        for module in covey_modules():
            if module in self._references:
                names, functions = self._references[module]
            else:  # It was imported meanwhile, so it may hold a replacement under any name.
                names, functions = vars(module), _functions_with_defaults(module)
            if names or functions:
                _rebind(module, names, functions, replacements)
