"""Parsing the qdiscs and filters that `tc` reports."""

import json

import pytest

from covey.tools.doctor import probe_host as module
from covey.tools.doctor.facts import Queue
from covey.tools.doctor.probe_host import queues

QUEUES = [
    {"kind": "netem", "dev": "eth0", "options": {"delay": {"delay": 0.2}, "loss-random": {"loss": 0.5}}},
    {"kind": "tbf", "dev": "eth1", "options": {"rate": 1000}},
    {"kind": "netem", "dev": "eth9", "options": {"delay": {"delay": 1}}},
    {"kind": "fq_codel", "dev": "eth0", "options": {"limit": 10240}},
]
FILTERS = [{"kind": "u32", "options": {"actions": [{"kind": "gact", "control_action": {"type": "drop"}}]}}]


def test_lossy_delaying_and_dropping_queues_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def run(_: str, __: str, kind: str, *words: str) -> str:
        return json.dumps(QUEUES if kind == "qdisc" else FILTERS if words[-2:] == ("eth1", "ingress") else [])

    monkeypatch.setattr(module, "run", run)
    assert queues(["eth0", "eth1"]) == (
        Queue("eth0", "netem", loss=0.5, delay=0.2),
        Queue("eth1", "tbf", rate=1000),
        Queue("eth1", "filter"),
    )


def test_nothing_is_reported_without_tc(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "run", lambda *_: None)
    assert queues(["eth0"]) == ()
