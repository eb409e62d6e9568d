"""What the manual has promised still exists, and files of the first version still open."""

import inspect
import json
import shutil
from pathlib import Path

import pytest

import covey
import covey.blocking
from tests.architecture.stability import listing
from tests.marks import not_on_windows
from tests.tools.cli import run_covey

HERE = Path(__file__).parent
PROMISED = json.loads(listing.PROMISED.read_text("utf-8"))
DEFINING_MODULES = {
    "mesh.catalog.catalog": "InstanceWatch",
    "mesh.peers.directory": "Known",
    "mesh.sealed_group": "NodeGroup",
    "mesh.services.fan_out": "Answers",
    "mesh.statistics": "NodeStatistics",
    "mesh.topics.subscribing.traffic": "LinkTraffic NodeTraffic ServiceTraffic TopicTraffic",
    "messaging.proxy": "ProxyStatistics",
    "messaging.socket": "Socket",
    "recording.recording": "Recorded Recording",
    "security.mechanism": "AuthenticationReply AuthenticationRequest",
    "security.passphrase": "WrongPassphrase",
    "security.trust.certificate": "Certificate",
    "security.trust.permissions": "Permissions",
    "transports.zmtp.events": "PeerProperties",
}
"""The manual of 0.1.0 shows these classes under the modules that define them, so they must stay there."""

imports_every_name = not_on_windows("covey.pyzmq cannot be imported there")


@imports_every_name
def test_programs_find_every_name_with_its_arguments_and_defaults() -> None:
    broken = []
    for name, promised in PROMISED["names"].items():
        try:
            now = listing.signature(listing.find(name))
        except AttributeError, ImportError:
            broken.append(f"{name} is gone")
        else:
            broken += [f"{name}: {why}" for why in listing.differences(promised, now)]
    assert broken == []


@imports_every_name
def test_the_annotations_of_every_promised_function_and_method_can_be_evaluated() -> None:
    """`inspect.signature` and `mock.create_autospec` fail on a name that only type checkers import."""
    broken = set()
    for value in map(listing.find, PROMISED["names"]):
        owners = value.__mro__ if inspect.isclass(value) else ()
        members = [member for owner in owners for member in vars(owner).values()]
        for function in filter(inspect.isfunction, [value, *members]):
            try:
                inspect.signature(function)
            except NameError:
                broken.add(function.__module__)
    assert sorted(broken) == [], "add `from __future__ import annotations`"


def test_classes_stay_in_the_modules_that_an_earlier_manual_shows() -> None:
    for module, names in DEFINING_MODULES.items():
        assert [listing.find(f"covey.{module}.{name}").__name__ for name in names.split()] == names.split()


@imports_every_name
def test_only_documented_names_are_promised() -> None:
    assert PROMISED["names"].keys() - listing.documented_names().keys() == set()


@imports_every_name
def test_everything_documented_is_promised() -> None:
    advice = "Run `python -m tests.architecture.stability.listing` to record what is new."
    assert listing.with_new_entries(PROMISED) == PROMISED, advice


def test_every_command_with_json_has_promised_fields() -> None:
    fields = json.loads((HERE / "json_fields.json").read_text("utf-8"))
    with_json = {line for line, options in listing.commands().items() if "--json" in options.split()}
    assert with_json - {f"covey {kind}" for kind in fields} == set()


def test_blocking_programs_find_the_same_names() -> None:
    exported = [name.split(".")[1] for name in PROMISED["names"] if name.count(".") == 1]
    assert [name for name in exported if not hasattr(covey.blocking, name)] == []


def test_blocking_programs_find_the_same_arguments_and_defaults() -> None:
    broken = []
    for name, promised in PROMISED["names"].items():
        path = name.removeprefix("covey.")
        if promised and path.partition(".")[0] in covey.__all__:
            now = listing.signature(listing.find(f"covey.blocking.{path}"))
            broken += [f"{name}: {why}" for why in listing.differences(promised, now)]
    assert broken == []


@imports_every_name
def test_errors_are_caught_by_the_same_classes() -> None:
    assert missing_words(PROMISED["error bases"], listing.error_bases()) == []


def test_sockets_keep_their_options_and_defaults() -> None:
    assert PROMISED["socket options"].items() - listing.socket_options().items() == set()


def test_scripts_find_every_command_with_its_options_and_defaults() -> None:
    assert missing_words(PROMISED["commands"], listing.commands()) == []


def missing_words(promised: dict[str, str], now: dict[str, str]) -> list[str]:
    gone = [name for name in promised if name not in now]
    return gone or [
        f"{name}: {word}"
        for name in promised
        for word in promised[name].split()
        if word not in now[name].split()
    ]


@pytest.mark.parametrize(
    ("now", "differences"),
    [
        (lambda topic, data=b"", *, keep=False: None, []),
        (lambda topic, data=b"", keep=False, *, new=1: None, []),
        (lambda topic, data=b"", *, keep=True: None, ["keep=False is now keep=True"]),
        (lambda topic, data, *, keep=False: None, ["data=b'' is now data"]),
        (lambda topic, value=b"", *, keep=False: None, ["data is gone"]),
        (lambda topic, new=1, data=b"", *, keep=False: None, ["data has moved"]),
        (lambda topic, *, data=b"", keep=False: None, ["data is now keyword-only"]),
        (lambda topic, data=b"", *, keep=False, new: None, ["new is new and required"]),
    ],
)
def test_a_signature_may_only_gain_optional_arguments(now, differences) -> None:
    assert listing.differences("(topic, data=b'', *, keep=False)", listing.signature(now)) == differences


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """A copy of the files that only their owner can read, as covey requires."""
    copy = shutil.copytree(HERE / "data", tmp_path / "data")
    for path in (copy, *copy.rglob("*")):
        path.chmod(0o700 if path.is_dir() else 0o600)
    return copy


def test_stored_secrets_and_keys_still_load(data: Path) -> None:
    secret = covey.Secret.load(data / "lab.secret")
    assert covey.Node("a", secret=secret).mesh == "covey"
    passphrase = (data / "passphrase").read_bytes().strip()
    for name in ("robot.key", "locked.key"):
        keys = covey.CurveKeys.load(data / name, lambda _path: passphrase)
        assert keys.public == covey.CurveKeys.load_public(data / name)
    pins, complaints = covey.Pinned(data / "pinned", data / "robot.key").read()
    assert (len(pins), complaints) == (2, [])


def test_members_of_an_authority_keep_their_rights(data: Path) -> None:
    papers = covey.Authority(data / "kitchen").read()
    certificate = papers.membership.certificate
    assert (certificate.name, certificate.permissions.publish.given) == ("kitchen", ("temp/**",))
    assert len(papers.revocations.revoked) == 1


@pytest.mark.integration
def test_a_stored_authority_still_works(data: Path) -> None:
    owner = ("--authority", str(data / "lab.authority"), "--passphrase-file", str(data / "passphrase"))
    listed = run_covey("authority", "list", *owner).stdout
    assert [line.split()[:2] for line in listed.splitlines()] == [["cellar", "revoked"], ["kitchen", "valid"]]
    approved = run_covey("join", "approve", str(data / "garage.request"), *owner, "--yes")
    assert approved.returncode == 0, approved.stderr
