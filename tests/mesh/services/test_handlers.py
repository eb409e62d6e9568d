"""Services with `type=`, and the warning for a handler that expects the request itself."""

import functools
import threading
from dataclasses import dataclass
from datetime import datetime
from typing import Annotated, Any, Protocol, TypedDict, TypeVar

import pytest

import covey
import covey.blocking
from covey import Call, ServiceError
from covey.mesh.services.handlers import check_annotation

T = TypeVar("T")


@dataclass
class Plan:
    steps: int

    def __post_init__(self):
        self.thread = threading.current_thread()


def handler_of(style, seen):
    def plain(call: Call[Plan]):
        seen.append((call.value, threading.current_thread()))
        return call.value.steps

    async def coroutine(call):
        return plain(call)

    def generator(call):
        yield plain(call)

    async def async_generator(call):
        yield plain(call)

    return locals()[style]


STYLES = ["plain", "coroutine", "generator", "async_generator"]
VALID = [Plan(3), {"steps": 3}, b'{"steps": 3}', '{"steps": 3}']
INVALID = [{"steps": "many"}, b"", b"\xff", "three", None]


@pytest.mark.parametrize(
    ("style", "thread"), [*((style, False) for style in STYLES), ("plain", True), ("generator", True)]
)
async def test_a_handler_gets_only_requests_of_its_type(enter, style, thread):
    a, b = await enter("a"), await enter("b")
    seen = []

    async def ask(request):
        async with a.stream("plan", request, timeout=60) as items:
            return [item async for item in items]

    async with b.serve("plan", handler_of(style, seen), type=Plan, thread=thread):
        for request in INVALID:
            with pytest.raises(ServiceError) as raised:
                await ask(request)
            assert raised.value.code == "invalid-request"
        assert seen == []
        for request in VALID:
            assert await ask(request) == [3]
    assert [(plan, plan.thread) for plan, _ in seen] == [(Plan(3), thread) for _, thread in seen]


@pytest.mark.parametrize("style", STYLES)
def test_a_blocking_node_validates_in_the_thread_of_the_handler(loopback, style):
    seen = []
    options = {"secret": covey.Secret.generate(), "interface": loopback}
    with (
        covey.blocking.Node("a", **options) as a,
        covey.blocking.Node("b", **options) as b,
        b.serve("plan", handler_of(style, seen), type=Plan),
    ):
        a.wait_for_service("plan", timeout=60)
        with pytest.raises(ServiceError) as raised, a.stream("plan", {}, timeout=60) as items:
            list(items)
        assert raised.value.code == "invalid-request"
        with a.stream("plan", Plan(3), timeout=60) as items:
            assert list(items) == [3]
    assert seen == [(Plan(3), seen[0][0].thread)]


async def test_an_invalid_job_fails_alone(enter):
    a, b = await enter("a"), await enter("b")
    async with (
        b.serve("half", lambda call: call.value / 2, type=float),
        a.map("half", [1, "x", 3], timeout=60) as results,
    ):
        outcomes = {one.job: one.error.code if one.error else one.value async for one in results}
    assert outcomes == {1: 0.5, "x": "invalid-request", 3: 1.5}


async def test_a_type_that_no_request_can_have_is_refused(enter):
    node = await enter("a")
    with pytest.raises(TypeError, match="no message can be decoded"):
        node.serve("plan", print, type=threading.Thread)


class Fields(TypedDict):
    steps: int


class HasData(Protocol):
    data: bytes


def annotated(annotation):
    def handler(request): ...

    handler.__annotations__["request"] = annotation
    return handler


class Planner:
    def plan(self, request: Plan): ...

    async def __call__(self, request: Plan): ...

    def with_store(self, store: dict, call: Call): ...


def with_deferred_annotations(parameter):
    """Return a handler from a module without `from __future__ import annotations`, where `Unknown` is undefined."""
    names = {"Call": Call, "Plan": Plan}
    exec(compile(f"def handler(call: {parameter}) -> Unknown: ...", "", "exec", dont_inherit=True), names)
    return names["handler"]


def unpacking(function):
    @functools.wraps(function)
    def handler(call):
        return function(call.value_as(Plan))

    return handler


@pytest.mark.parametrize(
    "handler",
    [
        *map(
            annotated, [Plan, "Plan", "'Plan'", "Plan | None", Annotated[Plan, 1], list[Plan], bytes, Fields]
        ),
        with_deferred_annotations("Plan"),
        Planner(),
        Planner().plan,
        functools.partial(Planner.plan, Planner()),
    ],
)
async def test_a_handler_that_expects_the_request_causes_a_warning(enter, caplog, handler):
    node = await enter("a")
    async with node.serve("plan", handler):
        (message,) = [message for message in caplog.messages if "covey.Call" in message]
    assert "service 'plan'" in message
    assert "pass type=" in message


@pytest.mark.parametrize(
    "handler",
    [
        *map(annotated, [Call, Call[Plan], "covey.Call[Plan]", "Call | None", "Incoming", "not a type"]),
        *map(annotated, [Any, object, T, HasData]),
        functools.partial(Planner().with_store, {}),
        *map(with_deferred_annotations, ["Call[Plan]", "Call[Unknown]", "Unknown[Plan]", "Plan | Unknown"]),
        unpacking(annotated(Plan)),
        lambda call: None,
        lambda: None,
        print,
        Plan,
    ],
)
def test_other_handlers_cause_no_warning(caplog, handler):
    check_annotation("plan", handler, Plan)
    assert caplog.messages == []


@pytest.mark.needs("pydantic")
def test_a_constraint_of_pydantic_contradicts_no_annotation(caplog):
    import pydantic

    check_annotation("plan", annotated(Call[datetime]), pydantic.AwareDatetime)
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("annotation", "options", "advice"),
    [
        (Call[Plan], {}, ["pass type=Plan to serve"]),
        ("covey.Call[Plan | None]", {}, ["pass type=Plan | None to serve"]),
        (Call[Plan], {"type": Plan}, []),
        (Call[Plan], {"type": str}, ["make them agree"]),
        (Call[Plan], {"type": Plan | None}, ["make them agree"]),
        (Call[Plan | None], {"type": Plan}, []),
        (Call[float], {"type": int}, []),
        (Call[Any], {"type": Plan}, []),
        (Call[object], {"type": Plan}, []),
        (Call[dict], {"type": Fields}, []),
        (Call[Fields], {"type": dict[str, int]}, []),
        *[(annotation, {}, []) for annotation in (Call, Call[Any], Call[bytes], Call[Fields])],
    ],
)
async def test_a_call_of_a_model_needs_its_type(enter, caplog, annotation, options, advice):
    node = await enter("a")
    async with node.serve("plan", annotated(annotation), **options):
        assert [text.partition("; ")[2] for text in caplog.messages if "covey.Call" in text] == advice
