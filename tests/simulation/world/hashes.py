"""Hashes covey's objects by number instead of address, so that sets of them have the same order in every run."""

from contextlib import contextmanager
from functools import cache

import msgspec

from .patching import classes_of, covey_modules

_numbers = None
"""The number of each object, by its address; None while no world runs."""
_numbered = []
"""Keeps those objects alive, so that no address is used again."""
_own_hashes = {}
"""The `__hash__` that each changed class had defined itself; None if it had inherited one."""


@contextmanager
def hashes_by_number():
    global _numbers
    for module in covey_modules():
        _replace_hashes(module)
    _numbers = {}
    try:
        yield
    finally:
        _numbers = None
        _numbered.clear()


def restore_hashes():
    """Give the classes their own hashes back, so that later tests without a world run covey as users do."""
    _replace_hashes.cache_clear()
    while _own_hashes:
        kind, own_hash = _own_hashes.popitem()
        if own_hash is None:
            del kind.__hash__
        else:
            kind.__hash__ = own_hash


@cache
def _replace_hashes(module):
    """This outlasts a world, because each change of a class makes Python discard the code specialized for it."""
    for kind in classes_of(module):
        # Classes keep their hashes, because tables that exist already have them as keys.
        if _is_hashed_by_address(kind) and not issubclass(kind, type):
            _own_hashes[kind] = vars(kind).get("__hash__")
            kind.__hash__ = _hash


def _is_hashed_by_address(kind):
    if kind.__hash__ is msgspec.Struct.__hash__:
        return not kind.__struct_config__.eq
    return kind.__hash__ is object.__hash__


def _hash(instance):
    if _numbers is None:
        return object.__hash__(instance)
    try:
        return _numbers[id(instance)]
    except KeyError:
        _numbered.append(instance)
        return _numbers.setdefault(id(instance), len(_numbers))
