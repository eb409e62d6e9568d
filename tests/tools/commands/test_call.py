"""How `covey call` prints answers."""

import asyncio
import json
import uuid

import pytest

import covey
from covey.tools.commands.call import call_once
from covey.tools.commands.serve import program_handler
from tests.tools.cli import run_covey


@pytest.mark.parametrize(
    ("answer", "line", "fields"),
    [
        ({"steps": 3}, '{"steps":3}', {"value": {"steps": 3}, "data": '{"steps":3}'}),
        ("hello", "hello", {"data": "hello"}),
        (b"\xff", "\\xff", {"data_base64": "/w=="}),
    ],
)
async def test_an_answer_of_any_type_is_printed(loopback, monkeypatch, answer, line, fields):
    printed = []
    monkeypatch.setattr("covey.tools.output._print", lambda _stream, lines: printed.extend(lines))
    async with (
        covey.Node("caller", interface=loopback) as caller,
        covey.Node("worker", interface=loopback) as worker,
        worker.serve("plan", lambda _: answer),
    ):
        await caller.wait_for_service("plan", timeout=60)
        for as_json in (False, True):
            assert await call_once(caller, "plan", b"", None, 60, as_json=as_json)
    assert (printed[0], json.loads(printed[1])) == (line, {"service": "plan", **fields})


@pytest.mark.integration
async def test_the_lines_of_a_program_are_printed_in_order_and_then_its_failure(loopback):
    script = 'echo "$COVEY_PROPERTIES"; seq 3000; echo; printf last; exit 3'
    handler = program_handler(("sh", "-c", script), stream=True, as_json=False)
    async with covey.Node(mesh=uuid.uuid4().hex, interface=loopback) as node, node.serve("count", handler):
        options = (
            f"--mesh {node.mesh} --interface {loopback} --wait 60 --timeout inf --property trace=é --json"
        )
        done = await asyncio.to_thread(run_covey, "call", "count", *options.split())
    first, *items, failure = map(json.loads, done.stdout.splitlines())
    assert json.loads(first["data"]) == {"trace": "é"}
    assert [item["data"] for item in items] == [*map(str, range(1, 3001)), "", "last"]
    assert (done.returncode, failure["error"], failure["code"]) == (1, "ServiceError", "3")
