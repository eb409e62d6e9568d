import json
from math import inf

import pytest

from covey.tools.commands.simulate import outcome_fields, outcome_line
from covey.tools.main import run
from covey.tools.simulate.scenario import Scenario
from covey.tools.simulate.simulation import simulate


def test_a_row_and_json_are_printed(capsys: pytest.CaptureFixture[str]) -> None:
    words = [
        "simulate",
        "3",
        "--busy",
        "90",
        "--churn",
        "0",
        "--seed",
        "7",
        "--routed",
        "--vanish",
        "--latency",
        "20",
    ]
    assert run(words) == 0
    heading, row = capsys.readouterr().out.splitlines()
    assert heading.split()[0] == "nodes"
    assert row.split()[0] == "3"
    assert run([*words, "--json"]) == 0
    printed = json.loads(capsys.readouterr().out)
    assert (printed["nodes"], printed["false_verdicts"], printed["missing"]) == (3, 0, 0)


def test_events_that_never_happened_are_shown_as_never() -> None:
    outcome = simulate(Scenario(2, busy=0.0, calm=5.0, churn=0.0, partition=0.0))
    assert outcome.detected_median == inf
    assert outcome_fields(outcome)["detected_median"] is None
    assert outcome_line(outcome).count("never") == 3


def test_a_segment_of_one_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["simulate", "1"]) == 2
    assert "2<=x<=20000" in capsys.readouterr().err
