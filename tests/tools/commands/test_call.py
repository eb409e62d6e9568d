"""How `covey call` prints answers."""

import json

import pytest

import covey
from covey.tools.commands.call import call_once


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
