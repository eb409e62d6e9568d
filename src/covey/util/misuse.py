"""Errors that name the right form for the common mistakes of a first program."""

import re
from collections.abc import Mapping
from typing import NoReturn

from covey.util.suggestions import closest

_FORMS = {"__aenter__": "`async with`", "__anext__": "`async for`"}
_WRONG_AWAIT = r"'(\w+)' object can't be awaited"
_MISSING_AWAIT = (
    r"'coroutine' (object (has no attribute|is not)|has no len)"
    r"|(operand type|not supported between).*'coroutine'"
)
_NO_CONTEXT = r"'coroutine' object does not support the|__aiter__ method, got coroutine"
_NOT_ASYNCHRONOUS = r"can't be awaited|__aiter__ method, got (?!coroutine)"
_BLOCKING_FORM = (
    "covey.blocking takes no `await` or `async for`. Leave that out, or write `import covey` to use asyncio."
)
_unawaitable: list[type] = []


def register_unawaitable(kind: type) -> None:
    """Let `explain_await` recognize a class, and its subclasses, in Python's errors."""
    _unawaitable.append(kind)


def explain_await(error: BaseException | None, *, is_blocking: bool = False) -> None:
    """Add a note with the right form to Python's error for a wrong or missing `await`.

    covey's objects have no `__await__` that raises, because other libraries await whatever has that method.

    Args:
        error: the exception that ends a block or a program.
        is_blocking: whether the block is that of an object of `covey.blocking`.
    """
    if not isinstance(error, TypeError | AttributeError):
        return
    is_blocking_mistake = is_blocking and re.search(_NOT_ASYNCHRONOUS, str(error))
    note = _BLOCKING_FORM if is_blocking_mistake else _note_for(str(error))
    # The innermost block knows best which API was used, so its note stays the only one.
    is_explained = any("`await`" in earlier for earlier in getattr(error, "__notes__", ()))
    if note and not is_explained:
        error.add_note(note)


def _note_for(message: str) -> str:
    if re.search(_MISSING_AWAIT, message):
        return "An `await` is missing before the call, as in `message = await node.current(topic)`."
    if re.search(_NO_CONTEXT, message):
        return "This call needs `await` instead of `async with` or `async for`."
    awaited = re.fullmatch(_WRONG_AWAIT, message)
    if awaited is None:
        return ""
    kinds = list(_unawaitable)
    for kind in kinds:
        kinds += kind.__subclasses__()
        forms = " or ".join(form for method, form in _FORMS.items() if hasattr(kind, method))
        if kind.__name__ == awaited[1] and forms:
            return f"Leave out the `await`, and use this object with {forms}."
    return ""


def refuse_plain_loop(target: object, _index: object) -> NoReturn:
    """Serve as `__getitem__` of an async iterator, which a plain `for` falls back on. Raises TypeError.

    With `__iter__` instead, libraries that accept both kinds of iterable would choose the wrong one.
    """
    raise TypeError(
        f"{target!r} needs `async for`; in a program without asyncio, write `import covey.blocking as covey`"
    )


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
