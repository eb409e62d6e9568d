"""Errors that explain the usual first mistakes with covey's asynchronous objects."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Any, NoReturn, TypeGuard, TypeVar

T = TypeVar("T")


def explains_misuse(noun: str, usage: str, *, explains_for: bool = True) -> Callable[[T], T]:
    """Let a class raise a helpful TypeError for `await`, and for `with` or `for` without `async`.

    Type checkers do not see the added methods, so they still reject these mistakes.

    Args:
        noun: what to call an instance, such as "a subscription".
        usage: the code to write instead of `await`.
        explains_for: False for an object that is passed to other libraries. The added `__iter__` would make httpx, for
            example, take it for a synchronous iterable.
    """

    def raising(message: str) -> Callable[..., NoReturn]:
        def method(*_: object) -> NoReturn:
            raise TypeError(message)

        return method

    def decorate(cls: Any) -> Any:
        advice = "in a program without asyncio, write `import covey.blocking as covey`"
        cls._explains_misuse = True
        cls.__await__ = raising(f"{noun} cannot be awaited; write {usage}")
        # `with` requires both methods before it calls the first.
        cls.__enter__ = cls.__exit__ = raising(f"{noun} needs `async with`; {advice}")
        if explains_for and hasattr(cls, "__aiter__"):
            cls.__iter__ = raising(f"{noun} needs `async for`; {advice}")
        return cls

    return decorate


def is_awaitable(result: object) -> TypeGuard[Awaitable[Any]]:
    """Like `inspect.isawaitable`, but false for an object whose `__await__` only explains the mistake."""
    return inspect.isawaitable(result) and not hasattr(type(result), "_explains_misuse")
