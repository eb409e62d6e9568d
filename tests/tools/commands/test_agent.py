from __future__ import annotations

import json
import socket
from pathlib import Path

import pytest

from covey.discovery.interfaces import choose
from covey.mesh.events import Entered, Exited
from covey.system.interface import Flag, Interface
from covey.tools.commands.agent import choose_report, notify_systemd, report_json, report_lines
from covey.tools.reports import Machine
from tests.marks import not_on_windows
from tests.tools.fakes import FakeNode, peer

MACHINE = Machine({"available": False}, "no TIPC here")
NETWORKS = {"eth0": "10.0.0.1", "docker0": "172.17.0.1"}
EVENTS = (Entered(peer()), Exited(peer(), "goodbye"))


async def test_json_begins_with_the_node_itself(capfd: pytest.CaptureFixture[str]) -> None:
    await report_json(FakeNode(events=EVENTS), MACHINE)
    started, entered, exited = map(json.loads, capfd.readouterr().out.splitlines())
    assert started["event"] == "started"
    assert started["uuid"] == "00000000-0000-0000-0000-000000000063"
    assert started["tipc"] == {"available": False}
    assert (entered["event"], entered["name"], entered["via"]) == ("entered", "thermo-1", "beacon")
    assert (exited["event"], exited["reason"]) == ("exited", "goodbye")


async def test_lines_begin_with_the_start_and_the_tipc_state(
    capfd: pytest.CaptureFixture[str],
) -> None:
    await report_lines(FakeNode(events=EVENTS), MACHINE)
    started, cluster, *events = capfd.readouterr().out.splitlines()
    assert started.endswith("started  me tcp://10.0.0.99:49152 in mesh lab")
    assert cluster.endswith("tipc     no TIPC here")
    assert len(events) == 2


async def test_it_says_which_interfaces_are_used_and_why_others_are_not(
    capfd: pytest.CaptureFixture[str],
) -> None:
    flags = Flag.UP | Flag.BROADCAST
    rows = [Interface(name, 2, flags, 1, 4, address, 24) for name, address in NETWORKS.items()]
    candidates = choose(rows)
    await report_lines(FakeNode(), Machine({}, "", candidates))
    words = "eth0 (10.0.0.1/24); not docker0: it belongs to containers or virtual machines"
    assert capfd.readouterr().out.splitlines()[1].endswith(f"uses     {words}")
    await report_json(FakeNode(), Machine({}, "", candidates))
    printed = json.loads(capfd.readouterr().out)["interfaces"]
    assert [(row["name"], row["used"]) for row in printed] == [("eth0", True), ("docker0", False)]


@pytest.mark.parametrize(
    ("as_json", "is_terminal", "name"),
    [(True, True, "report_json"), (False, True, "report_live"), (False, False, "report_lines")],
)
def test_the_report_suits_the_output(
    *, as_json: bool, is_terminal: bool, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("covey.tools.commands.agent.on_terminal", lambda: is_terminal)
    assert choose_report(as_json=as_json).__name__ == name


@not_on_windows("Windows has no Unix sockets")
def test_systemd_is_notified_if_it_can_be_reached(tmp_path: Path, caplog) -> None:
    notify_systemd(str(tmp_path / "notify"), "READY=1")
    assert "cannot notify the service manager" in caplog.text
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        notify_systemd(str(tmp_path / "notify"), "READY=1")
        assert manager.recv(100) == b"READY=1"
