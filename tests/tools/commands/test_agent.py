import asyncio
import json
import logging
import os
import re
import socket
from pathlib import Path

import dns.message
import pytest
from click.testing import CliRunner

from covey.discovery.interfaces import choose
from covey.mesh.events import Entered, Exited, Offered
from covey.system.interface_record import Flag, Interface
from covey.tools.commands.agent import choose_report, command, notify_systemd, report_json, report_lines
from covey.tools.reports import Machine
from tests.marks import not_on_windows
from tests.tools.cli import covey_command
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


@pytest.mark.parametrize(("level", "count"), [(logging.WARNING, 1), (logging.INFO, 3)])
async def test_internal_services_are_logged_only_on_request(capfd, caplog, level, count):
    caplog.set_level(level)
    services = "price/US$", "$covey/mqtt", "blocks/default/$transfer/e756/fetch"
    await report_lines(FakeNode(events=[Offered(peer(), name) for name in services]), MACHINE)
    lines = capfd.readouterr().out.splitlines()[2:]
    assert [line.split()[-1] for line in lines] == [*services[:count]]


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


def test_a_second_configuration_file_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (file := tmp_path / "with space.toml").touch()
    monkeypatch.setenv("COVEY_CONFIG", str(file))
    assert CliRunner().invoke(command, ["--check-config"]).exit_code == 0
    result = CliRunner().invoke(command, ["--check-config", "--config", "a.toml", "--config", str(file)])
    assert (result.exit_code, "takes one file" in result.output) == (2, True)


def test_the_error_for_a_relative_check_names_the_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("agent.toml").write_text("offer.web = {port = 80, check = ['./check.sh']}")
    result = CliRunner().invoke(command, ["--check-config", "--config", "agent.toml"])
    assert f"not found in the working folder {Path.cwd()}" in str(result.exception)


@pytest.mark.lan
async def test_a_dns_port_in_use_is_no_crash(lan):
    first, second = lan(hosts=2).hosts
    watcher = await first.start(covey_command("agent", "--json"))
    await watcher.read_json(event="started")
    with second.socket() as taken:
        taken.bind(("127.0.0.1", 53))
        taken.listen()
        done = await second.run(covey_command("agent", "--name", "late", "--dns", "53"), check=False)
    assert re.match(r"covey: [\d-]+T[\d:.]+ DNS port 53: .*systemd-resolved", done.errors)
    # The failed agent may or may not have met the watcher, so a further node marks the end of its events.
    await second.start(covey_command("agent", "--name", "next"))
    while (event := await watcher.read_json()).get("name") != "next":
        assert not event.get("failed")


@pytest.mark.lan
@pytest.mark.parametrize(
    ("options", "needs_token"),
    [
        ("--http 8670", False),
        ("--http *:8670 --trust open --show-values", False),
        ("--http *:8670 --api", True),
        ("--http 8670 --show-values", True),
        ("--http 8670 --trust open --token-file token", True),
    ],
)
async def test_the_page_needs_a_token_where_it_would_expose_a_protected_mesh(
    lan, tmp_path, monkeypatch, options, needs_token
):
    monkeypatch.chdir(tmp_path)
    (host,) = lan(hosts=1).hosts
    agent = await host.start(covey_command("agent", *options.split()), env={"COVEY_STATE_DIR": str(tmp_path)})
    await agent.read_until("started")

    async def status_of(path, *arguments):
        curl = ["curl", "-s", "--noproxy", "*", "-o", os.devnull, "-w", "%{http_code}", *arguments]
        return (await host.run([*curl, f"http://localhost:8670/{path}"])).output

    paths = "", "metrics", "prometheus/web"
    assert {await status_of(path) for path in paths} == {"401" if needs_token else "200"}
    if needs_token:
        token = (
            (tmp_path / ("token" if "--token-file" in options else "page-tokens/covey")).read_text().strip()
        )
        bearer = "-H", f"Authorization: Bearer {token}"
        assert {await status_of(path, *bearer) for path in paths} == {"200"}
        assert await status_of(f"topics/t?token={token}", *bearer) in ("401", "404")
        agent.terminate()
        log = (await agent.finish()).errors
        assert token not in log
        assert all(re.match(r"(covey: )?[\d-]+T[\d:.]+ ", line) for line in log.splitlines())


@pytest.mark.lan
async def test_dns_answers_when_systemd_is_notified(lan, tmp_path):
    (host,) = lan(hosts=1).hosts
    loop = asyncio.get_running_loop()
    (config := tmp_path / "agent.toml").write_text("offer.web = {port = 80, check = 'none'}")
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
        host.socket(kind=socket.SOCK_DGRAM) as client,
    ):
        manager.setblocking(False)
        client.setblocking(False)
        manager.bind(str(tmp_path / "notify"))
        line = covey_command("agent", "--dns", "8653", "--config", str(config))
        await host.start(line, env={"NOTIFY_SOCKET": str(tmp_path / "notify")})
        assert await loop.sock_recv(manager, 100) == b"READY=1"
        query = dns.message.make_query("web.covey.internal", "A")
        await loop.sock_sendto(client, query.to_wire(), ("127.0.0.1", 8653))
        assert dns.message.from_wire(await loop.sock_recv(client, 1000)).answer
