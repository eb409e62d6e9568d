"""Errors that name the right form for the common mistakes of a first program."""

from collections.abc import Awaitable, Mapping
from inspect import isawaitable
from typing import Any, NoReturn, TypeGuard

from covey.util.suggestions import closest

_FORMS = {"__aenter__": "`async with`", "__anext__": "`async for`"}


def refuse_await(target: object) -> NoReturn:
    """Serve as `__await__` of an object that a program enters or iterates. Raises TypeError with those forms."""
    forms = [form for method, form in _FORMS.items() if hasattr(target, method)]
    use = f", and use it with {' or '.join(forms)}" if forms else ""
    raise TypeError(f"{target!r} cannot be awaited; leave out the `await`{use}")


def refuse_plain_loop(target: object, _index: object) -> NoReturn:
    """Serve as `__getitem__` of an async iterator, which a plain `for` falls back on. Raises TypeError.

    With `__iter__` instead, libraries that accept both kinds of iterable would choose the wrong one.
    """
    raise TypeError(
        f"{target!r} needs `async for`; in a program without asyncio, write `import covey.blocking as covey`"
    )


def is_awaitable(result: object) -> TypeGuard[Awaitable[Any]]:
    """Return whether the result of an application's function must be awaited; a stream, for instance, must not."""
    return isawaitable(result) and getattr(type(result), "__await__", None) is not refuse_await


def refuse_publish_options(options: Mapping[str, object]) -> NoReturn:
    """Raise TypeError for keyword arguments that `publish` does not have."""
    name = next(iter(options))
    error = f"publish() got an unexpected keyword argument {name!r}"
    if name == "retain":
        raise TypeError(
            f"{error}; pass keep=True to keep the value while this node runs, "
            "or call node.retain(topic, value) to have a keeper store it"
        )
    meant = closest(name, ("topic", "data", "keep", "wait", "encoding", "properties"))
    raise TypeError(f"{error}. Did you mean {meant!r}?" if meant else error)
