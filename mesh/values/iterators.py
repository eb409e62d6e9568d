"""Reads the iterators in a value, which may be endless, and can be read only once."""

from collections.abc import Callable, Iterable, Iterator
from copy import copy
from io import IOBase
from itertools import tee
from sys import getsizeof
from typing import Any

from covey.errors import MessageTooLarge

from ..headers import MAX_FRAME_SIZE
from .models import PLAIN_TYPES, SCALAR_TYPES
from .parts import all_parts, parts_of, replace_parts

_POINTER_SIZE = 8


def is_iterator(kind: type) -> bool:
    """Return whether a type is an iterator, but not a file, which its serializer reads in other ways."""
    return issubclass(kind, Iterator) and not issubclass(kind, IOBase)


class IteratorReader:
    """Reads the iterators of one value, until their items take more memory than a message can have.

    The limit counts memory, because small items take many times more of it than their encoding does.
    """

    def __init__(self) -> None:
        self._size = 0

    def read(self, items: Iterable[Any]) -> Iterator[Any]:
        """Yield the items. Raises MessageTooLarge at the limit."""
        for item in items:
            self._size += _POINTER_SIZE + (getsizeof(item) if type(item) in PLAIN_TYPES else _memory_of(item))
            if self._size > MAX_FRAME_SIZE:
                self.check()
            yield item

    def check(self) -> None:
        """Raise MessageTooLarge if the limit was reached. Call this after pydantic, which wraps the error of `read`."""
        if self._size > MAX_FRAME_SIZE:
            raise MessageTooLarge(self._size, MAX_FRAME_SIZE, "the items of an iterator, in memory,")

    def record(self, part: Any) -> Any:
        """Return a `ReplayableIterator` for an iterator, and anything else unchanged. Nothing is read yet."""
        if not is_iterator(type(part)):
            return part
        items = _replace_in_items(self.read(part), self.record)
        return ReplayableIterator(part, tee(items, 1)[0])


class ReplayableIterator:
    """Stands for an iterator. `replay` returns further ones that yield the same items."""

    def __init__(self, source: Any, items: Iterator[Any]) -> None:
        self.__source = source
        self.__items = items

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        return next(self.__items)

    def __getattr__(self, name: str) -> Any:
        # Pass attributes through, because a serializer may want one instead of the items.
        return getattr(self.__source, name)

    def replay(self, replace: Callable[[Any], Any]) -> ReplayableIterator:
        """Return a new iterator over the items, with their parts replaced."""
        return ReplayableIterator(self.__source, _replace_in_items(copy(self.__items), replace))


def replayed(value: Any, replace: Callable[[Any], Any] = lambda part: part) -> Any:
    """Return a value with replaced parts, whose iterators can be read without using up those of the original."""

    def replace_part(part: Any) -> Any:
        return part.replay(replace_part) if type(part) is ReplayableIterator else replace(part)

    return replace_parts(value, replace_part)


def _replace_in_items(items: Iterator[Any], replace: Callable[[Any], Any]) -> Iterator[Any]:
    def replace_in(item: Any) -> Any:
        return item if type(item) in SCALAR_TYPES else replace_parts(item, replace)

    return map(replace_in, items)


def _memory_of(value: Any) -> int:
    size = 0
    for part in all_parts(value):
        size += getsizeof(part) + sum(getsizeof(item) for item in parts_of(part) if type(item) in PLAIN_TYPES)
    return size
