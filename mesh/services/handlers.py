"""Prepares an application's handler for `Node.serve`: checks its annotation, and gives it requests of one type."""

import inspect
from annotationlib import Format
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from functools import partial
from types import SimpleNamespace
from typing import Any, get_args, get_origin, get_type_hints

from covey.util.logs import get_logger

from ..values.deferred import DeferredType
from ..values.models import alternatives, is_record, origin_of
from .call import Call, Handler
from .runner import is_kind

_log = get_logger(__name__)


def with_request_type(handler: Any, kind: Any) -> Handler:
    """Return a handler that converts each request to a type before it runs `handler`.

    The wrapper is the same kind of function as `handler` (plain, async or generator), so the type's validators run in
    the thread or event loop of the handler's own code.
    """

    def converted(call: Call) -> Call:
        call.__dict__["_value"] = call.value_as(kind)
        return call

    def answer(call: Call) -> object:
        return handler(converted(call))

    async def answer_async(call: Call) -> object:
        return await handler(converted(call))

    def stream(call: Call) -> Iterator[object]:
        yield from handler(converted(call))

    async def stream_async(call: Call) -> AsyncIterator[object]:
        async with aclosing(handler(converted(call))) as items:
            async for item in items:
                yield item

    if is_kind(handler, inspect.iscoroutinefunction):
        return answer_async
    if is_kind(handler, inspect.isasyncgenfunction):
        return stream_async
    if is_kind(handler, inspect.isgeneratorfunction):
        return stream
    return answer


def check_annotation(service: str, handler: Handler, kind: Any) -> None:
    """Warn if a handler expects the request itself, or a `Call` of a type that `type=` does not provide."""
    try:
        expected = alternatives(_parameter_type(handler))
        requests = [request for call in expected for request in _request_types(call)]
        provided = alternatives(kind.kind if type(kind) is DeferredType else kind)
    except Exception:
        return  # Evaluating an annotation may raise anything, and its names may exist only for type checkers.
    if not any(map(_may_be_call, expected)):
        name = _name_of_union(expected)
        _log.warning(
            "the handler of service %r expects %s, but gets a covey.Call; "
            "write `call: covey.Call[%s]`, read call.value, and pass type=%s to serve",
            service, name, name, name,
        )  # fmt: skip
    elif kind is Any and any(map(is_record, requests)):
        name = _name_of_union(requests)
        _log.warning(
            "the handler of service %r expects a covey.Call[%s], but its requests are not converted; "
            "pass type=%s to serve",
            service, name, name,
        )  # fmt: skip
    elif requests and any(_contradicts(given, requests) for given in provided):
        _log.warning(
            "the handler of service %r expects a covey.Call[%s], but serve has type=%s; make them agree",
            service, _name_of_union(requests), _name_of_union(provided),
        )  # fmt: skip


def _contradicts(given: Any, expected: list[Any]) -> bool:
    """Return whether a value of the type `given` certainly has none of the `expected` types."""
    given = origin_of(given)
    classes = [origin_of(member) for member in expected]
    if not all(map(_is_nominal, [given, *classes])):
        return False
    # Type checkers accept an int for a float, so that is no contradiction.
    is_promoted = given is int and float in classes
    return not is_promoted and not issubclass(given, tuple(classes))


def _is_nominal(kind: Any) -> bool:
    """Return whether a type is a class whose instances belong to it by inheritance."""
    is_structural = getattr(kind, "_is_protocol", False) or hasattr(kind, "__required_keys__")
    # A class such as pydantic's `AwareDatetime` only stands for a constraint on another type.
    is_constraint = hasattr(kind, "__get_pydantic_core_schema__") and not is_record(kind)
    is_class = kind is not Any and isinstance(kind, type)
    return is_class and not is_structural and not is_constraint


def _parameter_type(handler: Handler) -> Any:
    """Return the annotation of the parameter that gets the call; `Any` if it has none that can be trusted."""
    function: Any = handler
    while isinstance(function, partial):
        function = function.func
    if not inspect.isroutine(function) and not hasattr(function, "__wrapped__"):
        function = type(function).__call__
    if hasattr(function, "__wrapped__"):
        # A decorator copies the annotations although it may convert the argument, so they cannot be trusted.
        return Any
    # The names in its other annotations may exist only for type checkers.
    signature = inspect.signature(handler, annotation_format=Format.FORWARDREF)
    parameter = next(iter(signature.parameters.values()))
    if parameter.annotation is parameter.empty:
        return Any
    annotated = SimpleNamespace(__annotations__={"call": parameter.annotation})
    return get_type_hints(annotated, function.__globals__)["call"]


def _may_be_call(annotation: Any) -> bool:
    cls = origin_of(annotation)
    if cls is Any or not isinstance(cls, type):
        return True
    is_protocol = getattr(cls, "_is_protocol", False)
    return is_protocol or cls in Call.__mro__ or Call in cls.__mro__


def _request_types(annotation: Any) -> list[Any]:
    """Return `A` and `B` for `Call[A | B]`, and nothing for an annotation of another form."""
    return alternatives(get_args(annotation)[0]) if get_origin(annotation) is Call else []


def _name_of_union(members: list[Any]) -> str:
    return " | ".join(map(_name_of, members))


def _name_of(annotation: Any) -> str:
    if annotation is type(None):
        return "None"
    return annotation.__name__ if isinstance(annotation, type) else str(annotation)
