"""What type checkers know of services, jobs, `security=` and `from_environment`, in both APIs."""

import inspect
import json
import os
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

keys = covey.CurveKeys.generate()
covey.Sub(security=covey.CurveClient(keys, ""))
covey.Pub(security=covey.CurveServer(keys))
covey.Pub(security=covey.PlainServer())
covey.blocking.Sub(security=covey.SealedGroup("lab"))

covey.Node.from_environment(mesh="lab", secret=None)
covey.Node.from_environment(mseh="lab")  # type: ignore[call-arg]
covey.blocking.Node.from_environment(mseh="lab")  # type: ignore[call-arg]


def typed(call: covey.Call[int]) -> int:
    return assert_type(call.value, int)


async def plain(call: covey.Call) -> None:
    assert_type(call.value, Any)
    assert_type(call.value_as(int), int)
    call.value_as(int | str)


def report(result: covey.JobResult[str, int | None]) -> None:
    print(result.job, typed(covey.Call.of(3)))


def read(message: covey.TopicMessage) -> None:
    assert_type(message.value_as(int), int)
    message.value_as(int | str)


async def with_asyncio(node: covey.Node) -> None:
    node.serve("sum", typed, type=int)
    node.serve("sum", lambda call: call.value + 1, type=int)
    node.serve("sum", plain, type=int | str)
    node.serve("sum", typed, type=str)  # type: ignore[arg-type]
    node.serve("sum", plain)
    assert_type(await node.call("sum", type=int), int)
    assert_type(await node.call("sum"), Any)
    assert_type(node.subscribe("t", type=int), covey.Subscription[int])
    node.subscribe("t", type=int | None)
    assert_type(await node.subscribe("t", type=int).next(timeout=1), covey.TopicMessage[int])
    await node.subscribe("t")  # type: ignore[misc]
    assert_type(await node.current("t", type=int), covey.TopicMessage[int] | None)
    assert_type(await node.current("t", type=int | str), covey.TopicMessage[Any] | None)
    async for result in node.map("sum", ["job"], type=int):
        report(result)
        if result.error is None:
            assert_type(result.value, int)
    async for answer in node.call_all("sum", type=int):
        assert_type(answer.value, int | None)
        if answer.error is None:
            assert_type(answer.value, int)


def with_threads(node: covey.blocking.Node) -> None:
    node.serve("sum", typed, type=int)
    node.serve("sum", lambda call: call.value + 1, type=int)
    node.serve("sum", typed, type=str)  # type: ignore[arg-type]
    node.serve("sum", plain)
    assert_type(node.call("sum", type=int), int)
    assert_type(node.subscribe("t", type=int), covey.blocking.Subscription[int])
    assert_type(node.current("t", type=int, max_age=5), covey.TopicMessage[int] | None)
    for result in node.map("sum", ["job"], type=int):
        assert_type(result.value, int | None)
        if result.error is None:
            assert_type(result.value, int)
"""


@pytest.mark.integration
def test_answers_and_results_have_the_requested_type(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", "--strict", tmp_path / "program.py"]
    checked = subprocess.run(command, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout


@pytest.mark.needs("pyright")
def test_pyright_agrees(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    (tmp_path / "pyrightconfig.json").write_text('{"enableTypeIgnoreComments": false}')
    command = [sys.executable, "-m", "pyright", "--outputjson", "--pythonpath", sys.executable]
    # Without this variable, pyright's launcher would ask the package index for a newer version.
    variables = os.environ | {"PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}
    checked = subprocess.run(
        command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
    )
    errors = [
        found for found in json.loads(checked.stdout)["generalDiagnostics"] if found["severity"] == "error"
    ]
    wrong = {number for number, line in enumerate(PROGRAM.splitlines()) if "type: ignore" in line}
    assert {error["range"]["start"]["line"] for error in errors} == wrong, errors


def test_from_environment_accepts_every_argument_of_a_node():
    assert {"name", *NodeOptions.__annotations__} == set(inspect.signature(covey.Node).parameters)
