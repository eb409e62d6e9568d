"""What type checkers know of services, jobs and `from_environment`, in both APIs."""

from __future__ import annotations

import inspect
import subprocess
import sys

import pytest

import covey
from covey.mesh.node import NodeOptions

# With --strict, mypy reports each `type: ignore` that hides no error.
PROGRAM = """
from typing import Any, assert_type
import covey
import covey.blocking

covey.Node.from_environment(mesh="lab", secret=None)
covey.Node.from_environment(mseh="lab")  # type: ignore[call-arg]
covey.blocking.Node.from_environment(mseh="lab")  # type: ignore[call-arg]


def typed(call: covey.Call[int]) -> int:
    return assert_type(call.value, int)


async def plain(call: covey.Call) -> None:
    assert_type(call.value, Any)
    assert_type(call.value_as(int), int)
    call.value_as(int | str)


def read(message: covey.TopicMessage) -> None:
    assert_type(message.value_as(int), int)
    message.value_as(int | str)


async def with_asyncio(node: covey.Node) -> None:
    node.serve("sum", typed, type=int)
    node.serve("sum", lambda call: call.value + 1, type=int)
    node.serve("sum", plain, type=int | str)
    node.serve("sum", plain)
    assert_type(await node.call("sum", type=int), int)
    assert_type(await node.call("sum"), Any)
    assert_type(node.subscribe("t", type=int), covey.Subscription[int])
    node.subscribe("t", type=int | None)
    assert_type(await node.subscribe("t", type=int).next(timeout=1), covey.TopicMessage[int])
    await node.subscribe("t")  # type: ignore[misc]
    assert_type(await node.current("t", type=int), covey.TopicMessage[int] | None)
    assert_type(await node.current("t", type=int | str), covey.TopicMessage[Any] | None)
    assert_type(await anext(node.map("sum", ["job"], type=int)), covey.JobResult[str, int | None])
    assert_type(await anext(node.map("sum", ["job"])), covey.JobResult[str])


def with_threads(node: covey.blocking.Node) -> None:
    node.serve("sum", typed, type=int)
    node.serve("sum", lambda call: call.value + 1, type=int)
    node.serve("sum", plain)
    assert_type(node.call("sum", type=int), int)
    assert_type(node.subscribe("t", type=int), covey.blocking.Subscription[int])
    assert_type(node.current("t", type=int, max_age=5), covey.TopicMessage[int] | None)
    for result in node.map("sum", ["job"], type=int):
        assert_type(result.value, int | None)
"""


@pytest.mark.integration
def test_answers_and_results_have_the_requested_type(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", "--strict", tmp_path / "program.py"]
    checked = subprocess.run(command, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout


def test_from_environment_accepts_every_argument_of_a_node():
    assert {"name", *NodeOptions.__annotations__} == set(inspect.signature(covey.Node).parameters)
