import json

import pytest
from msgspec.structs import replace

from covey.tools.commands.peers import show
from tests.tools.fakes import peer


def test_peers_are_listed(capsys: pytest.CaptureFixture[str]) -> None:
    show([peer("a", 1), peer("b", 2)], as_json=False)
    assert [line.split("\t")[0] for line in capsys.readouterr().out.splitlines()] == ["a", "b"]


def test_json_is_one_object_per_peer(capsys: pytest.CaptureFixture[str]) -> None:
    show([peer("a", 1), peer("b", 2)], as_json=True)
    assert [json.loads(line)["name"] for line in capsys.readouterr().out.splitlines()] == ["a", "b"]


def test_a_terminal_gets_a_table(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("covey.tools.commands.peers.on_terminal", lambda: True)
    show([peer()], as_json=False)
    assert "last seen" in capsys.readouterr().out


def test_offered_ports_are_listed_with_their_health(capsys: pytest.CaptureFixture[str]) -> None:
    offering = replace(peer(), services=frozenset({"port://web 80 up v=2", "port://db 10.0.0.9:5432 down"}))
    show([offering], as_json=False)
    assert capsys.readouterr().out.endswith("\tdb:5432 (down),web:80 (up)\t\tunknown\n")
    show([offering], as_json=True)
    assert json.loads(capsys.readouterr().out)["offers"] == [
        {"name": "db", "port": 5432, "state": "down", "tags": [], "address": "10.0.0.9"},
        {"name": "web", "port": 80, "state": "up", "tags": ["v=2"]},
    ]
