import os

import click
import pytest
from click.testing import CliRunner

from covey.mesh.trust.choice import TrustOptions
from covey.tools.options import MeshOptions, mesh_options
from covey.tools.passphrases import Passphrases


def options_of(*arguments: str) -> MeshOptions:
    given: list[MeshOptions] = []

    @click.command()
    @mesh_options
    def command(options: MeshOptions) -> None:
        given.append(options)

    result = CliRunner().invoke(command, arguments)
    assert result.exit_code == 0, result.output
    return given[0]


@pytest.fixture(autouse=True)
def plain_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("COVEY_MESH", "COVEY_SECRET_FILE", "COVEY_INTERFACE", "COVEY_ETCD"):
        monkeypatch.delenv(name, raising=False)


def test_the_default_is_the_open_mesh_on_all_interfaces() -> None:
    options = options_of()
    assert (options.mesh, options.trust.secret_file, options.interfaces) == ("covey", None, ())
    assert options.name.endswith(f"-{os.getpid()}")


def test_options_reach_the_node() -> None:
    options = options_of(
        "--mesh", "lab", "--secret-file", "s", "--interface", "a", "--interface", "b", "--name", "me"
    )
    assert options == MeshOptions(
        "me", "lab", TrustOptions("secret", "s", passphrase=Passphrases()), ("a", "b")
    )


def test_backends_seeds_and_hubs_reach_the_node() -> None:
    options = options_of(
        *("--discover", "beacon", "--seed", "a", "--seed", "b:7"),
        *("--gossip-bind", "tcp://*:5670", "--gossip-connect", "c"),
    )
    assert (options.discover, options.seeds) == (("beacon",), ("a", "b:7"))
    assert (options.gossip_bind, options.gossip_connect) == ("tcp://*:5670", ("c",))


def test_the_environment_supplies_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COVEY_MESH", "lab")
    monkeypatch.setenv("COVEY_SECRET_FILE", "s")
    monkeypatch.setenv("COVEY_INTERFACE", "a b")
    options = options_of("--mesh", "other")
    assert (options.mesh, options.trust.secret_file, options.interfaces) == ("other", "s", ("a", "b"))


@pytest.mark.parametrize("option", ["--secret-file", "--authority", "--pinned"])
def test_the_open_mode_overrides_credentials_only_if_they_are_variables(monkeypatch, option) -> None:
    monkeypatch.setenv("COVEY_SECRET_FILE", "s")
    assert options_of("--trust", "open").trust.chosen_mode() == "open"
    with pytest.raises(AssertionError, match=f"Error: --trust open contradicts {option}"):
        options_of("--trust", "open", option, "path")


def test_trust_on_the_command_line_overrides_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COVEY_SECRET_FILE", "s")
    monkeypatch.setenv("COVEY_TRUST", "secret")
    assert options_of("--pinned", "p", "--keys", "k").trust.chosen_mode() == "pinned"
    assert options_of("--authority", "a").trust == TrustOptions(
        "authority", authority="a", passphrase=Passphrases()
    )
    assert options_of("--trust", "secret").trust.secret_file == "s"


def test_an_etcd_is_named_with_its_user_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COVEY_ETCD_USER", "node")
    monkeypatch.setenv("COVEY_ETCD_PASSWORD", "word")
    store = options_of("--etcd", "10.0.0.1", "--etcd", "https://10.0.0.2:1").etcd
    assert store is not None
    assert store.endpoints == ("https://10.0.0.1:2379", "https://10.0.0.2:1")
    assert (store.user, store.password) == ("node", "word")
    assert "word" not in repr(store)
