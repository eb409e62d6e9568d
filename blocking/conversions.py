"""Converts values in the application's threads, because serializers and validators must not run under the lock.

Programs that have only sockets do not import this module.
"""

from collections import deque
from collections.abc import AsyncIterable, Callable, Iterator
from functools import partial
from itertools import islice
from operator import length_hint
from typing import Any, Self

from msgspec.structs import replace

from covey.errors import StateError
from covey.mesh.topics.encoding import encode_runs
from covey.mesh.values.arrays import is_ndarray
from covey.mesh.values.codec import check_type, encode_early
from covey.mesh.values.deferred import DeferredType, Encoded, Unconverted
from covey.mesh.values.models import COLLECTIONS, PLAIN_TYPES
from covey.system.threads import ThreadedIterator, in_thread

from .program import Program, program

_MAX_JOBS_AHEAD = 128
_MAX_BYTES_AHEAD = 1 << 20
"""Limits for the jobs that are encoded in one step. They share one switch of threads, but wait in memory until they are
sent."""
_MAX_DEPTH = 8
"""Values that are nested deeper are not inspected. They may contain themselves."""


def encode_data(arguments: tuple[Any, ...], options: dict[str, Any]) -> tuple[Any, ...]:
    """Encode a method's second argument, `data`, in `options` or in the returned arguments."""
    if options.get("encoding"):
        return arguments
    if "data" in options:
        options["data"] = encode_early(options["data"])
    return (arguments[0], encode_early(arguments[1])) if len(arguments) == 2 else arguments


def encode_values(arguments: dict[str, Any]) -> None:
    """Read and encode the argument `values`."""
    arguments["values"] = encode_runs(
        arguments["values"], arguments.get("encoding"), arguments.get("properties")
    )


def encode_jobs(arguments: dict[str, Any]) -> None:
    """Let a thread read and encode the argument `jobs`, unless neither can run the application's code."""
    jobs = arguments["jobs"]
    if _is_built_in(jobs, _MAX_DEPTH):
        return
    if isinstance(jobs, AsyncIterable):
        if program().application.is_current:
            raise StateError("`map` would block the event loop that produces its jobs; pass them as a list")
        unowned = (job async for job in jobs)  # Closing this leaves the application's iterator open.
        convert = (lambda job: job) if arguments.get("encoding") else encode_early
        arguments["jobs"] = program().application.iterate(unowned, convert)
    elif arguments.get("encoding"):
        arguments["jobs"] = ThreadedIterator(iter(jobs), "covey jobs")
    elif type(jobs) in COLLECTIONS:
        arguments["jobs"] = _EncodedJobs(iter(jobs))
    else:
        arguments["jobs"] = ThreadedIterator(map(encode_early, jobs), "covey jobs")


class _EncodedJobs:
    """Encodes the jobs of a collection in threads, many at a time, because switching threads costs more than a job."""

    def __init__(self, jobs: Iterator[object]) -> None:
        self._jobs = jobs
        self._ready: deque[object] = deque()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> object:
        if not self._ready and length_hint(self._jobs):
            await in_thread(self._encode_some, "covey jobs", is_application=True)
        if not self._ready:
            raise StopAsyncIteration
        return self._ready.popleft()

    def _encode_some(self) -> None:
        size = 0
        for job in islice(self._jobs, min(length_hint(self._jobs), _MAX_JOBS_AHEAD)):
            encoded = encode_early(job)
            self._ready.append(encoded)
            if isinstance(encoded, Encoded) and isinstance(encoded.outcome, tuple):
                size += len(encoded.outcome[1])
            if size >= _MAX_BYTES_AHEAD:
                return


def _is_built_in(value: Any, depth: int) -> bool:
    kind = type(value)
    if kind is dict:
        parts = [*value, *value.values()]
    elif kind in COLLECTIONS:
        parts = value
    else:
        return kind in PLAIN_TYPES or kind is range or is_ndarray(kind)
    if PLAIN_TYPES.issuperset(map(type, parts)):
        return True
    return depth > 0 and all(_is_built_in(part, depth - 1) for part in parts)


def defer_type(options: dict[str, Any]) -> bool:
    """Check the option `type`, and leave the conversion to `finish` or `converter`. Return whether there is one."""
    kind = options.get("type", Any)
    if kind is Any:
        return False
    check_type(kind)
    options["type"] = DeferredType(kind)
    return True


def finish(result: Any) -> Any:
    """Return a result as the type that `defer_type` has seen."""
    return result.convert() if type(result) is Unconverted else result


def converter(running: Program, source: Any, *, is_typed: bool) -> Callable[[list[Any]], list[Any]] | None:
    """Return the function that finishes the items of a subscription, a stream, `map` or `call_all`, if any."""
    if hasattr(source, "next_many"):
        return source._inbox._read_all if is_typed else None
    if hasattr(source, "is_streamed"):
        return partial(_finish_items, running, source) if is_typed else None
    return lambda results: [*map(_finish_result, results)]


def _finish_items(running: Program, stream: Any, items: list[Unconverted]) -> list[Any]:
    try:
        return [item.convert() for item in items]
    except Exception as error:  # The application's type may raise anything.
        running.call(partial(stream._fail, error))
        raise


def _finish_result(result: Any) -> Any:
    if type(result.job) is Encoded:
        result = replace(result, job=result.job.value)
    if type(result.value) is not Unconverted:
        return result
    try:
        return replace(result, value=result.value.convert())
    except Exception as error:  # The application's type may raise anything.
        return replace(result, value=None, error=error)
