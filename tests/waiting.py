"""Wait for the state that a test asserts. The timeout is generous, because only failing tests reach it."""

import asyncio
import inspect
import time
from collections.abc import AsyncIterable, Callable
from typing import Any

TIMEOUT = 60


async def until(condition: Callable[[], object], *, timeout: float = TIMEOUT, interval: float = 0.01) -> Any:
    """Poll a plain or async function until its result is true, and return that result."""
    __tracebackhide__ = True
    result = None
    try:
        async with asyncio.timeout(timeout) as deadline:
            while True:
                value = condition()
                # A future or task is a result like any other, so only coroutines are awaited.
                if result := await value if inspect.iscoroutine(value) else value:
                    return result
                await asyncio.sleep(interval)
    except TimeoutError:
        if not deadline.expired():
            raise
    raise _timeout_error(condition, timeout, result)


def blocking_until(
    condition: Callable[[], object], *, timeout: float = TIMEOUT, interval: float = 0.01
) -> Any:
    """Do what `until` does, in a test without an event loop."""
    __tracebackhide__ = True
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise _timeout_error(condition, timeout, result)
        time.sleep(interval)
    return result


async def event_of(events: AsyncIterable[Any], kind: type, **wanted: object) -> Any:
    """Return the next event of one type that has the given attributes."""
    __tracebackhide__ = True
    try:
        async with asyncio.timeout(TIMEOUT):
            async for event in events:
                if type(event) is kind and all(getattr(event, key) == value for key, value in wanted.items()):
                    return event
    except TimeoutError as error:
        raise TimeoutError(f"no {kind.__name__} event with {wanted} within {TIMEOUT} s") from error
    raise AssertionError(f"the events ended before a {kind.__name__} event with {wanted}")


def _timeout_error(condition: Callable[[], object], timeout: float, result: object) -> TimeoutError:
    try:
        name = " ".join(inspect.getsource(condition).split())
    except OSError, TypeError:
        name = repr(condition)
    return TimeoutError(f"still {result!r} after {timeout} s: {name}")
