"""Lets a thread convert its values itself, before they enter the event loop or after they have left it.

A conversion may run the application's serializers and validators. Those can block, so `covey.blocking` must not call
them under its lock.
"""

from collections.abc import Callable
from typing import Any

from msgspec import Struct


class Encoded(Struct):
    """A value with its encoding and data, or with the error that encoding it has raised."""

    value: object
    outcome: tuple[int, bytes] | Exception


class DeferredType(Struct):
    """Passed as `type=`, this makes a method return `Unconverted` in place of each value of the type `kind`."""

    kind: Any


class Unconverted(Struct):
    """A result whose conversion is left to its reader."""

    convert: Callable[[], Any]
