"""`covey members` and `covey remove` in a mesh with an authority or pinned keys."""

import json
import os
import shlex
import shutil
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from covey import blocking
from covey.security.passphrase import Cost
from covey.security.trust.authority import Authority
from covey.security.trust.issuer import Issuer
from covey.security.trust.node_ids import make_id
from covey.tools.roster import authority
from covey.tools.roster.certified_survey import survey
from tests.tools.commands import test_join
from tests.tools.commands.test_authority import Terminal, states
from tests.tools.commands.test_join import join
from tests.waiting import blocking_until

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("short_secret_chain", "isolated")]

covey = test_join.covey
lab = test_join.lab


@pytest.fixture
def isolated(monkeypatch, loopback):
    monkeypatch.setenv("COVEY_INTERFACE", loopback)


def join_this_machine(covey):
    request = covey("join", "request", "--mesh", "lab", "--name", "office", "--json").fields["request"]
    covey("join", "approve", request, "--yes")


def node_of(folder):
    return blocking.Node(trust=Authority(folder))


def names(entries):
    return [entry["name"] for entry in entries]


def test_a_member_lists_revokes_and_says_who_has_heard(covey, lab):
    join_this_machine(covey)
    for name in ("cellar", "laptop", "spare"):
        join(covey, name)
    covey("authority", "admit", "--mqtt", "thermo")
    with node_of("cellar") as cellar, node_of("laptop") as laptop:
        key = laptop.public_key
        rows = {line.split()[0]: line for line in covey("members").output.splitlines()}
        assert list(rows) == ["NAME", "cellar", "laptop", "office", "spare", "thermo"]
        expected = [
            "STATE",
            "running at 127.0.0.1",
            "running at 127.0.0.1",
            "this one",
            "not running",
            "guest",
        ]
        assert all(map(str.endswith, rows.values(), expected, strict=True)), rows

        done = covey("remove", "laptop", "--json")
        assert names(done.fields["removed"]) == ["laptop"]
        assert names(done.fields["refused_by"]) == ["cellar", "office"]
        assert names(done.fields["still_admitted_by"]) == ["spare"]
        blocking_until(lambda: all(peer.public_key != key for peer in cellar.peers()))

        again = covey("remove", "laptop")
        assert "already removed" in again.errors
        assert (
            "refused by the running programs of cellar, office\npossibly still admitted by spare"
            in again.output
        )
    assert Authority("cellar").papers.revocations.revokes_key(key)


def test_a_removal_that_no_other_machine_has_heard_fails(covey, lab):
    join_this_machine(covey)
    join(covey, "cellar")
    join(covey, "laptop")
    assert "still admitted by cellar" in covey("remove", "laptop", "--wait", "0.1", status=1).output
    assert states(covey) == ["revoked", "valid", "valid"]


@pytest.mark.parametrize(("machine", "status"), [("cellar", 1), ("laptop", 0)])
def test_a_busy_program_fails_a_removal_only_if_its_machine_stays(covey, lab, monkeypatch, machine, status):
    def survey_with_busy_program(*arguments, **options):
        seen = survey(*arguments, **options)
        return replace(seen, attendance=replace(seen.attendance, absent=[busy]))

    join_this_machine(covey)
    join(covey, "cellar")
    join(covey, "laptop")
    monkeypatch.setattr(authority, "survey", survey_with_busy_program)
    uuid = make_id(Authority(machine).keys.public_bytes, bytes(9))
    busy = SimpleNamespace(uuid=uuid, is_busy=True, reason="'solver' is busy")
    with node_of("cellar"):
        done = covey("remove", "laptop", status=status)
    assert ("lack the revocation: 'solver' is busy" in done.errors) == bool(status)
    assert done.output.startswith("laptop is removed")


@pytest.mark.parametrize("is_running", [False, True])
def test_the_only_seed_is_not_removed(covey, lab, monkeypatch, is_running):
    join_this_machine(covey)
    join(covey, "laptop")
    join(covey, "localhost")
    monkeypatch.setenv("COVEY_SEED", "127.0.0.1" if is_running else "localhost")
    with node_of("localhost") if is_running else nullcontext():
        errors = covey("remove", "localhost", "--wait", "0.1", status=2).errors
        assert ("the only seed" in errors, states(covey)) == (True, ["valid"] * 3)
        covey("remove", "laptop", "--wait", "0.1", status=0 if is_running else 1)
    covey(*shlex.split(errors.partition("`covey ")[2].partition("`")[0]))
    assert "already removed" in covey("remove", "localhost", "--wait", "0.1").errors


@pytest.mark.parametrize("way", ["here", "option", "variable", "used before"])
def test_an_authority_that_is_no_member_revokes_and_says_how_to_publish(covey, lab, monkeypatch, way):
    join(covey, "cellar")
    join(covey, "laptop")
    options = {"option": ["--authority", str(lab)], "used before": ["--mesh", "lab"]}.get(way, [])
    if way == "variable":
        monkeypatch.setenv("COVEY_AUTHORITY_DIR", str(lab))
    if way != "here":
        monkeypatch.chdir("cellar")
    done = covey("remove", "laptop", *options, status=1)
    assert "no member is known to have the revocation" in done.output
    assert "covey authority publish revocations --mesh lab" in done.errors
    (listed,) = map(json.loads, covey("members", *options, "--json").output.splitlines())
    assert (listed["name"], listed["is_current"]) == ("cellar", None)


def test_a_passphrase_in_a_pipe_is_read_once(covey, tmp_path):
    Issuer.create("lab.authority", "lab", b"correct horse", Cost(1, 8))
    Path("phrase").touch(0o600)
    Path("phrase").write_text("correct horse")
    covey("authority", "admit", "--mqtt", "thermo", "--passphrase-file", "phrase")
    with open("phrase", "rb") as file:
        done = covey("remove", "thermo", "--passphrase-fd", str(file.fileno()), "--json")
    assert names(done.fields["removed"]) == ["thermo"]


def test_nobody_is_removed_by_an_unclear_or_declined_request(covey, lab, monkeypatch):
    for folder in ("old", "new"):
        join(covey, folder, "--name", "laptop")
    errors = covey("remove", "tablet", status=2).errors
    assert "no member has the name" in errors
    assert [line.split()[0] for line in errors.splitlines()[:3]] == ["NAME", "laptop", "laptop"]
    errors = covey("remove", "laptop", status=2).errors
    chosen = errors.partition("name all those of a lost machine: ")[2][:8]
    assert (
        "not of 'farm'" in covey("remove", chosen, "--authority", str(lab), "--mesh", "farm", status=2).errors
    )
    monkeypatch.setattr("sys.stdin", Terminal("n\n"))
    assert "staying, with their keys and passwords: laptop" in covey("remove", chosen, status=130).errors
    assert states(covey) == ["valid", "valid"]
    covey("remove", chosen, "--yes", status=1)
    assert states(covey) == ["revoked", "valid"]


def test_an_old_copy_of_the_authority_must_be_merged_first(covey, lab):
    join_this_machine(covey)
    join(covey, "laptop")
    join(covey, "tablet")
    wait = ("--wait", "0.1")
    assert "is this machine" in covey("remove", "office", *wait, status=2).errors
    shutil.copytree(lab, "backup")
    covey("remove", "tablet", *wait, status=1)
    shutil.rmtree(lab)
    os.rename("backup", lab)

    errors = covey("remove", "laptop", *wait, status=2).errors
    covey(*shlex.split(errors.partition("first run: covey ")[2].partition(" (see")[0]))
    covey("remove", "laptop", *wait)
    assert states(covey) == ["revoked", "revoked", "valid"]


@pytest.mark.parametrize("command", [("members",), ("remove", "laptop")])
def test_a_machine_without_the_authority_is_told_where_to_go(covey, lab, command):
    join_this_machine(covey)
    shutil.rmtree(lab)
    assert "on the machine that holds the authority" in covey(*command, "--mesh", "lab", status=2).errors


@pytest.mark.parametrize(("command", "name"), [(("members",), "NAME"), (("remove", "cellar"), "cellar")])
def test_with_pinned_keys_the_commands_to_use_are_named(covey, command, name):
    errors = covey(*command, "--pinned", "trusted", "--keys", "lab.key", status=2).errors
    assert "covey keys list trusted" in errors
    assert f"covey keys revoke {name} --from trusted" in errors
