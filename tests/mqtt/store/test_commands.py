"""The file that `covey mqtt` and `covey agent` choose."""

import os
import signal
import sys

import pytest
from click.testing import CliRunner

import covey.testing
from covey.mesh.environment import read_options
from covey.tools.commands import agent, mqtt
from covey.tools.mqtt_serving import agent_store, default_store


def test_meshes_and_ports_do_not_share_a_default_file(monkeypatch):
    monkeypatch.setattr("covey.tools.mqtt_serving.isolation_port", lambda: 0)
    meshes = [{"mode": "open"}, {"mode": "open", "mesh": "lab"}, {"secret_file": "a"}, {"secret_file": "b"}]
    files = {default_store(read_options(mesh), port) for mesh in meshes for port in (1883, 1884)}
    assert len(files) == 8


def test_an_agent_takes_the_file_of_a_broker_and_names_a_newer_one(monkeypatch, tmp_path, capsys):
    monkeypatch.setattr("covey.tools.mqtt_serving.default_store", lambda _, port: str(tmp_path / str(port)))
    for port in (1883, 8670):
        (tmp_path / str(port)).touch()
        os.utime(tmp_path / str(port), (port, port))
    assert agent_store(None, [1883, 8670]) == str(tmp_path / "1883")
    assert "8670 is newer" in capsys.readouterr().err


@pytest.mark.integration
def test_a_test_network_has_no_default_file():
    with covey.testing.network():
        assert not default_store(read_options({"mode": "open"}), 1883)


@pytest.mark.parametrize(("command", "arguments"), [(mqtt, []), (agent, ["--mqtt"])])
def test_a_file_cannot_be_both_named_and_refused(command, arguments):
    result = CliRunner().invoke(command.command, [*arguments, "--store", "a.db", "--no-store"])
    assert "cannot be combined with --store" in result.output + str(result.exception)


@pytest.mark.lan
@pytest.mark.parametrize("added", [[], ["--mqtt"]])
async def test_a_value_that_was_kept_over_http_survives_a_restart_of_the_agent(lan, tmp_path, added):
    (host,) = lan(hosts=1).hosts
    command = [sys.executable, "-m", "covey", "agent", "--http", "8670", "--api", "--trust", "open"]
    url = "localhost:8670/topics/temp"
    for request in (["-X", "PUT", "-d", "21.5", f"{url}?keep=1"], [url]):
        running = await host.start(command, env={"COVEY_STATE_DIR": str(tmp_path)})
        await running.read_until("started")
        answer = await host.run(["curl", "-s", "--noproxy", "*", *request])
        running.send_signal(signal.SIGTERM)
        await running.wait()
        command += added
    assert answer.output.strip() == "21.5"
