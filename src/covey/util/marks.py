"""Marks that tell `covey.blocking` what to wrap, and which methods need more than a plain wrapper.

For asyncio programs, they only improve the errors for a wrong `await` or `for`.
"""

from collections.abc import Callable
from typing import Any, Literal

from covey.util.misuse import refuse_plain_loop, register_unawaitable

Role = Literal[
    "sends",
    "receives",
    "closes",
    "drains",
    "takes data",
    "takes handler",
    "takes jobs",
    "takes messages",
    "takes values",
]
FastPath = Literal[
    "next",
    "publish",
    "recv",
    "recv_from_address",
    "recv_from_peer",
    "recv_multipart",
    "recv_with_group",
    "send",
    "send_multipart",
    "send_to_group",
    "send_to_peer",
]


def asynchronous[T](target: T) -> T:
    """Mark a public function or class that needs the event loop. Subclasses inherit the mark."""
    if isinstance(target, type):
        register_unawaitable(target)
    if hasattr(target, "__anext__"):
        # Type checkers do not see a method that is added here, so they still reject a plain `for`.
        _mark(target, "__getitem__", refuse_plain_loop)
    return _mark(target, "_needs_loop", value=True)


def role[T](value: Role) -> Callable[[T], T]:
    """Mark what a method does. Methods that override it inherit the mark."""
    return lambda method: _mark(method, "_role", value)


def fast_path[T](value: FastPath) -> Callable[[T], T]:
    """Mark a method for which `covey.blocking` has a faster equivalent. Methods that override it have none."""
    return lambda method: _mark(method, "_fast_path", value)


def built_in[T](target: T) -> T:
    """Mark covey's own authenticators and service handlers, which may run under the loop's lock.

    The security classes that take an authenticator have the mark too. Subclasses do not inherit it, as they may be the
    application's.
    """
    return _mark(target, "_built_in", value=True)


def is_built_in(target: object) -> bool:
    """Return whether a function or class is marked `built_in`."""
    return "_built_in" in target.__dict__


def is_asynchronous(target: object) -> bool:
    """Return whether a function or class is marked `asynchronous`."""
    return getattr(target, "_needs_loop", False)


def role_of(kind: type, name: str) -> Role | None:
    """Return the role of a class's method."""
    roles = (getattr(vars(base).get(name), "_role", None) for base in kind.__mro__)
    return next(filter(None, roles), None)


def fast_path_of(method: object) -> FastPath | None:
    """Return the fast path that can replace a method."""
    return getattr(method, "_fast_path", None)


def _mark[T](target: T, name: str, value: Any) -> T:
    setattr(target, name, value)
    return target
