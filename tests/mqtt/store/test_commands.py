"""The file that `covey mqtt` and `covey agent --mqtt` choose."""

import pytest
from click.testing import CliRunner

import covey.testing
from covey.mesh.environment import read_options
from covey.tools.commands import agent, mqtt
from covey.tools.mqtt_serving import default_store


def test_meshes_and_ports_do_not_share_a_default_file(monkeypatch):
    monkeypatch.setattr("covey.tools.mqtt_serving.isolation_port", lambda: 0)
    meshes = [{"mode": "open"}, {"mode": "open", "mesh": "lab"}, {"secret_file": "a"}, {"secret_file": "b"}]
    files = {default_store(read_options(mesh), port) for mesh in meshes for port in (1883, 1884)}
    assert len(files) == 8


@pytest.mark.integration
def test_a_test_network_has_no_default_file():
    with covey.testing.network():
        assert not default_store(read_options({"mode": "open"}), 1883)


@pytest.mark.parametrize(("command", "arguments"), [(mqtt, []), (agent, ["--mqtt"])])
def test_a_file_cannot_be_both_named_and_refused(command, arguments):
    result = CliRunner().invoke(command.command, [*arguments, "--store", "a.db", "--no-store"])
    assert "cannot be combined with --store" in result.output + str(result.exception)
