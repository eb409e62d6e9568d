"""Commands, `Node.from_environment` and `mesh://` read the same settings, and none is open by omission."""

import asyncio
import os
import shutil
from functools import partial
from unittest import mock

import click
import pytest

import covey
import covey.blocking
from covey import mesh_names
from covey.errors import CoveyError, KeyFileError, OptionError
from covey.mesh.environment import with_own_secret
from covey.security.member_files import make_folder, member_folder, save_seeds, secret_path
from covey.testing import network
from covey.tools.commands import play
from covey.tools.nodes import open_node, secret_of
from covey.tools.options import mesh_options
from tests.mesh.key_helpers import CertificateAuthority, Pins

HOME, LAB, FILE = (covey.Secret(bytes([number]) * 32) for number in (1, 2, 3))


@pytest.fixture(scope="module")
def farm(tmp_path_factory):
    """The folders of an authority and its member. Tests copy them, because a new authority takes 65,536 hashes."""
    folder = tmp_path_factory.mktemp("farm")
    CertificateAuthority(folder, "farm").member("tractor")
    return folder


@pytest.fixture(autouse=True)
def machine(tmp_path, monkeypatch, farm):
    """A member of `home` and `lab` with secrets, and of `farm` with an authority."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("USERPROFILE", str(tmp_path))  # Windows warns of secrets elsewhere.
    monkeypatch.chdir(tmp_path)
    join("home", HOME)
    join("lab", LAB)
    save_seeds("lab", ["127.0.0.1:7001"])
    FILE.save("file")
    shutil.copytree(farm, tmp_path, dirs_exist_ok=True)
    shutil.copytree(farm / "tractor", member_folder("farm"))
    Pins(tmp_path).member("me")


def join(mesh, secret):
    make_folder(mesh)
    secret.save(secret_path(mesh))


def set_variables(monkeypatch, variables):
    for name, value in variables.items():
        monkeypatch.setenv(f"COVEY_{name}", value)


def command(*arguments):
    @click.command()
    @mesh_options
    def create(options):
        return open_node(options)

    return create.main(list(arguments), standalone_mode=False)


def mesh_scheme():
    """Return the node that `mesh://` sockets would share, without starting it."""

    class Created(Exception):
        pass

    async def intercept(node):
        raise Created(node)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(covey.Node, "__aenter__", intercept)
        try:
            asyncio.run(mesh_names._start(None, None))
        except Created as created:
            return created.args[0]


def settings_of(node):
    config = node._config = with_own_secret(node._config)
    secret = secret_of(node)
    trust = secret or type(config.trust).__name__.replace("NoneType", "open")
    return {
        "mesh": config.mesh,
        "trust": "own" if secret and secret.source.is_private else trust,
        "name": None if config.name.endswith(str(os.getpid())) else config.name,
        "interfaces": config.interfaces,
        "relay": config.relay,
        "multicast": config.multicast,
        **{key: getattr(config.discover, key) for key in ("media", "seeds", "gossip_bind", "gossip_connect")},
        "etcd": (store := config.discover.etcd) and (store.endpoints, store.user, store.password),
    }


READERS = [command, covey.Node.from_environment, mesh_scheme]
DEFAULTS = {
    "mesh": "covey",
    "trust": "own",
    "name": None,
    "interfaces": (),
    "relay": True,
    "multicast": None,
    "media": ("beacon", "mdns", "tipc"),
    "seeds": (),
    "gossip_bind": "",
    "gossip_connect": (),
    "etcd": None,
}
IN_LAB = {"mesh": "lab", "trust": LAB, "seeds": ("tcp://127.0.0.1:7001",)}
IN_FARM = {"mesh": "farm", "trust": "AuthorityTrust", "name": "tractor"}
DISCOVERY = {
    "SEED": "127.0.0.2 127.0.0.3:700",
    "GOSSIP_BIND": "tcp://127.0.0.1:7002",
    "GOSSIP_CONNECT": "127.0.0.4",
    "ETCD": "127.0.0.5",
    "ETCD_USER": "node",
    "ETCD_PASSWORD": "word",
    "INTERFACE": "a b",
    "DISCOVER": "mdns",
    "RELAY": "No",
}


@pytest.mark.integration
@pytest.mark.parametrize("read", READERS)
@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, {}),
        ({"MESH": "", "TRUST": "", "SECRET_FILE": "", "RELAY": ""}, {}),
        ({"MESH": "lab"}, IN_LAB),
        ({"MESH": "lab", "TRUST": "secret"}, IN_LAB),
        ({"MESH": "lab", "TRUST": "open"}, {"mesh": "lab", "trust": "open"}),
        ({"MESH": "lab", "SECRET_FILE": "file"}, {"mesh": "lab", "trust": FILE}),
        ({"MESH": "other"}, {"mesh": "other"}),
        ({"MESH": "farm"}, IN_FARM),
        ({"AUTHORITY": "tractor"}, IN_FARM),
        ({"PINNED": "pinned", "KEYS": "keys/me"}, {"trust": "PinnedTrust"}),
        (
            {"MESH": "lab", **DISCOVERY},
            IN_LAB
            | {
                "seeds": ("tcp://127.0.0.2:5670", "tcp://127.0.0.3:700"),
                "gossip_bind": "tcp://127.0.0.1:7002",
                "gossip_connect": ("tcp://127.0.0.4:5670",),
                "etcd": (("https://127.0.0.5:2379",), "node", "word"),
                "interfaces": ("a", "b"),
                "media": ("mdns",),
                "relay": False,
            },
        ),
    ],
)
def test_all_readers_agree(monkeypatch, read, variables, expected):
    set_variables(monkeypatch, variables)
    assert settings_of(read()) == DEFAULTS | expected
    assert settings_of(covey.Node()) == DEFAULTS | expected | {"name": None, "gossip_bind": ""}


@pytest.mark.integration
@pytest.mark.parametrize("read", [*READERS, covey.Node, covey.blocking.Node])
@pytest.mark.parametrize(
    ("variables", "message"),
    [
        (
            {"SECRET_FILE": "a", "AUTHORITY": "b"},
            "COVEY_SECRET_FILE and COVEY_AUTHORITY are mutually exclusive",
        ),
        ({"TRUST": "open", "SECRET_FILE": "a"}, "COVEY_TRUST=open contradicts COVEY_SECRET_FILE"),
        ({"TRUST": "open", "AUTHORITY": "a"}, "COVEY_TRUST=open contradicts COVEY_AUTHORITY"),
        ({"TRUST": "open", "PINNED": "a"}, "COVEY_TRUST=open contradicts COVEY_PINNED"),
        ({"KEYS": "keys/me"}, "needs --pinned"),
        ({"TRUST": "Secret"}, "COVEY_TRUST must be"),
        ({"TRUST": "pinned"}, "needs --pinned"),
        ({"TRUST": "secret"}, "member of 'farm', 'home', 'lab': select one with --mesh"),
        ({"TRUST": "authority"}, "member of 'farm', 'home', 'lab': select one with --mesh"),
        ({"TRUST": "secret", "MESH": "farm"}, "has the security mode authority"),
    ],
)
def test_all_readers_refuse_the_same_variables(monkeypatch, read, variables, message):
    set_variables(monkeypatch, variables)
    with pytest.raises((CoveyError, click.UsageError), match=message):
        read()


@pytest.mark.promise("private")
@pytest.mark.integration
@pytest.mark.parametrize("create", [*READERS, covey.Node, lambda: covey.Node(secret=None, trust=None)])
def test_a_member_is_never_open_by_omission(create):
    join("covey", FILE)
    assert secret_of(create()) == FILE


@pytest.mark.integration
@pytest.mark.parametrize(
    ("variables", "arguments", "mesh", "trust"),
    [
        ({}, {"mesh": "lab"}, "lab", LAB),
        ({}, {"mesh": "farm"}, "farm", "AuthorityTrust"),
        ({"MESH": "lab"}, {}, "lab", LAB),
        ({"MESH": "lab", "TRUST": "secret"}, {"secret": None, "trust": None, "mesh": None}, "lab", LAB),
        ({"MESH": "home", "TRUST": "secret"}, {"mesh": "lab"}, "lab", LAB),
        ({"SECRET_FILE": "file"}, {}, "covey", FILE),
        ({"TRUST": "secret"}, {"mesh": "lab", "trust": "open"}, "lab", "open"),
        ({"SECRET_FILE": "missing"}, {"mesh": "lab", "secret": FILE}, "lab", FILE),
        ({}, {"mesh": ".."}, "..", "own"),
        ({}, {"mesh": "x" * 1000}, "x" * 1000, "own"),
    ],
)
@pytest.mark.parametrize("create", [covey.Node, covey.Node.from_environment])
def test_arguments_precede_variables_and_memberships(monkeypatch, create, variables, arguments, mesh, trust):
    set_variables(monkeypatch, variables)
    found = settings_of(create(**arguments))
    assert (found["mesh"], found["trust"]) == (mesh, trust)


@pytest.mark.parametrize("arguments", [{"interface": "lo"}, {"discover": "beacon"}])
def test_a_confined_node_ignores_the_variables_for_servers(monkeypatch, arguments):
    set_variables(monkeypatch, DISCOVERY)
    found = settings_of(covey.Node(**arguments))
    assert (found["seeds"], found["gossip_connect"], found["etcd"]) == ((), (), None)
    assert settings_of(covey.Node(**arguments, seeds="127.0.0.9"))["seeds"] == ("tcp://127.0.0.9:5670",)


@pytest.mark.promise("seeds")
@pytest.mark.parametrize(
    "create", [covey.Node, covey.Node.from_environment, partial(covey.Node, trust="secret")]
)
@pytest.mark.parametrize(
    ("variables", "arguments", "seeds"),
    [
        ({}, {}, None),
        ({}, {"interface": "eth0"}, None),
        ({}, {"interface": ["lo", "eth0"]}, None),
        ({}, {"discover": "beacon"}, None),
        ({"SEED": ""}, {}, None),
        ({}, {"interface": "lo"}, ()),
        ({}, {"interface": ["127.0.0.1", "::1"]}, ()),
        ({"INTERFACE": "lo"}, {}, ()),
        ({}, {"seeds": []}, ()),
        ({}, {"interface": "lo", "seeds": "127.0.0.9"}, ("tcp://127.0.0.9:5670",)),
        ({"SEED": "127.0.0.9"}, {}, ("tcp://127.0.0.9:5670",)),
    ],
)
def test_stored_seeds_yield_to_given_ones_and_to_the_loopback(
    monkeypatch, create, variables, arguments, seeds
):
    set_variables(monkeypatch, variables)
    config = create(mesh="lab", **arguments)._config
    assert config.uses_stored_seeds == (seeds is None)
    assert config.discover.seeds == (IN_LAB["seeds"] if seeds is None else seeds)


@pytest.mark.parametrize("mesh", ["lab", "other"])
@pytest.mark.parametrize(
    ("words", "uses_them"), [("", True), ("--interface lo", False), ("--seed 127.0.0.9", False)]
)
def test_a_command_follows_stored_seeds_like_a_node(mesh, words, uses_them):
    assert command("--mesh", mesh, *words.split())._config.uses_stored_seeds == uses_them


def test_a_node_creates_no_secret_before_it_is_entered(monkeypatch):
    monkeypatch.delattr(covey.Secret, "generate")
    assert "protected" in repr(covey.Node())


@pytest.mark.parametrize("create", [covey.Node, covey.Node.from_environment])
def test_either_timing_overrides_both_variables(monkeypatch, create):
    plain = create(expired=5)._config.timings
    set_variables(monkeypatch, {"EVASIVE": "10", "EXPIRED": "40"})
    assert create(expired=5)._config.timings == plain
    assert create()._config.timings.min_expired == 40


def test_the_mesh_of_a_certificate_overrides_the_variable(monkeypatch):
    monkeypatch.setenv("COVEY_MESH", "lab")
    assert covey.Node(trust=covey.Authority("tractor")).mesh == "farm"


def test_a_command_is_open_on_request():
    assert settings_of(command("--mesh", "lab", "--trust", "open")) == DEFAULTS | {
        "mesh": "lab",
        "trust": "open",
    }


def player(*arguments):
    """Return the node of `covey play`."""

    class Created(Exception):
        pass

    def intercept(options, **_):
        raise Created(open_node(options))

    with mock.patch.object(play, "open_node", intercept):
        try:
            play.command.main(["file", *arguments], standalone_mode=False)
        except Created as created:
            return created.args[0]


PLAYBACK_NODES = [player, lambda: command("--mesh", "playback"), lambda: covey.Node(mesh="playback")]


@pytest.mark.integration
@pytest.mark.parametrize("create", PLAYBACK_NODES)
@pytest.mark.parametrize(
    ("joined", "variables", "trust"),
    [
        ({}, {}, "own"),
        ({"covey": HOME}, {}, HOME),
        ({"covey": HOME}, {"TRUST": "open"}, "open"),
        ({"covey": HOME}, {"SECRET_FILE": "file"}, FILE),
        ({"covey": HOME}, {"MESH": "lab", "TRUST": "secret"}, LAB),
        ({"playback": FILE}, {}, FILE),
        ({"playback": FILE}, {"MESH": "farm"}, FILE),
    ],
)
def test_members_play_and_watch_recordings_encrypted(monkeypatch, create, joined, variables, trust):
    for mesh, secret in joined.items():
        join(mesh, secret)
    set_variables(monkeypatch, variables)
    assert settings_of(create()) == DEFAULTS | {"mesh": "playback", "trust": trust}


@pytest.mark.parametrize("create", PLAYBACK_NODES)
def test_a_member_of_an_authority_does_not_play_in_the_clear(monkeypatch, create):
    monkeypatch.setenv("COVEY_MESH", "farm")
    with pytest.raises((OptionError, click.UsageError), match="--trust open"):
        create()


def test_a_recording_is_played_into_a_named_mesh_with_its_membership():
    assert settings_of(player("--mesh", "lab")) == DEFAULTS | IN_LAB


def truncate(path):
    open(path, "w").close()


def dangle(path):
    shutil.rmtree(path) if os.path.isdir(path) else os.unlink(path)
    os.symlink("missing", path)


@pytest.mark.promise("private")
@pytest.mark.integration
@pytest.mark.parametrize("read", [*READERS, covey.Node])
@pytest.mark.parametrize(
    ("mesh", "file", "damage"),
    [
        ("lab", "secret", truncate),
        ("lab", "secret", dangle),
        ("lab", ".", dangle),
        ("lab", "membership", truncate),
        ("farm", "membership", truncate),
        ("farm", "membership", os.unlink),
    ],
)
def test_a_damaged_membership_is_an_error(monkeypatch, read, mesh, file, damage):
    damage(os.path.normpath(os.path.join(member_folder(mesh), file)))
    monkeypatch.setenv("COVEY_MESH", mesh)
    with pytest.raises((KeyFileError, OptionError, click.UsageError), match=mesh):
        read()


def test_an_unreadable_membership_is_an_error(monkeypatch):
    folder = member_folder("lab")

    def lstat(path, lstat=os.lstat):
        if os.path.dirname(path) == folder:
            raise PermissionError(13, "Permission denied")
        return lstat(path)

    monkeypatch.setattr("os.lstat", lstat)
    with pytest.raises(KeyFileError, match="permission denied"):
        covey.Node(mesh="lab")


def test_an_invalid_stored_seed_is_skipped(caplog):
    save_seeds("lab", ["udp://nonsense", "127.0.0.1:7001"])
    assert settings_of(covey.Node(mesh="lab")) == DEFAULTS | IN_LAB
    assert "udp://nonsense" in caplog.text


@pytest.mark.parametrize("trust", [None, "open"])
async def test_neither_a_private_nor_an_open_node_warns(caplog, loopback, trust):
    async with covey.Node(interface=loopback, discover="beacon", trust=trust) as node:
        assert (node.public_key is None) == (trust == "open")
    assert caplog.messages == []


@pytest.mark.integration
@pytest.mark.parametrize("read", [*READERS, covey.Node])
@pytest.mark.parametrize("variables", [{}, DISCOVERY])
def test_a_test_network_ignores_stored_and_configured_discovery(monkeypatch, read, variables):
    set_variables(monkeypatch, {"MESH": "lab", **variables})
    with network():
        found = settings_of(read()) | {"relay": True}
    assert found == DEFAULTS | {
        "mesh": "lab",
        "trust": LAB,
        "interfaces": ("127.0.0.1",),
        "media": ("beacon",),
    }


@pytest.mark.parametrize("read", [*READERS, covey.Node])
def test_a_test_network_survives_a_cleared_environment(read):
    variables = {"COVEY_MESH": "lab"} | {
        name: os.environ[name] for name in ("XDG_CONFIG_HOME", "COVEY_SYSTEM_DIR")
    }
    with mock.patch.dict(os.environ), network():
        os.environ.clear()
        os.environ.update(variables)
        found = settings_of(read())
    assert (found["interfaces"], found["seeds"]) == (("127.0.0.1",), ())


@pytest.mark.parametrize("make", [covey.Node, covey.Node.from_environment])
def test_the_multicast_variable_applies_to_every_node_unless_the_argument_is_given(make, monkeypatch) -> None:
    monkeypatch.setenv("COVEY_MULTICAST", "0")
    assert (make()._config.multicast, make(multicast=True)._config.multicast) == (False, True)
    with pytest.raises(OptionError, match="must be True, False or None"):
        make(multicast="no")
    monkeypatch.setenv("COVEY_MULTICAST", "sometimes")
    with pytest.raises(OptionError, match="COVEY_MULTICAST must be yes or no"):
        make()


@pytest.mark.parametrize("name", ['"lab"', "'lab'", "lab\r", "lab ", " lab", "lab # the robots", "\ufefflab"])
def test_a_garbled_name_is_refused(monkeypatch, name):
    with pytest.raises(OptionError, match="quotes, blanks"):
        covey.Node(mesh=name)
    assert covey.Node(mesh=name, trust="open").mesh == name
    assert covey.Node(mesh=name.replace("lab", "other")).mesh == name.replace("lab", "other")
    for value in (name, name.replace("lab", "other")):
        monkeypatch.setenv("COVEY_MESH", value)
        for make in (covey.Node, covey.Node.from_environment):
            with pytest.raises(OptionError, match=r"COVEY_MESH=.*quotes, blanks"):
                make()


def test_an_unexpanded_variable_is_refused(monkeypatch):
    monkeypatch.setenv("COVEY_MESH", "${MESH}")
    with pytest.raises(OptionError, match="not expanded"):
        covey.Node.from_environment()
    assert covey.Node.from_environment(trust="open").mesh == "${MESH}"


@pytest.mark.parametrize("variable", ["XDG_CONFIG_HOME", "COVEY_SYSTEM_DIR", "COVEY_SECRET_FILE"])
@pytest.mark.parametrize("garbled", ['"{}"', "{}\r"])
def test_a_garbled_path_is_named(monkeypatch, tmp_path, variable, garbled):
    monkeypatch.setenv(variable, garbled.format(tmp_path))
    with pytest.raises(CoveyError, match=f"{variable}.*quotes, blanks|invalid name|syntax is incorrect"):
        covey.Node(mesh="other")
