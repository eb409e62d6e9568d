"""One machine invites another; both commands run as processes with separate home directories."""

import json
import os
import socket
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

import covey
from tests.lan import Program
from tests.ports import free_port
from tests.tools.cli import covey_command, covey_environment

pytestmark = pytest.mark.integration


@pytest.fixture
async def machine(tmp_path, loopback):
    """Return a function that starts a command on a machine. All commands are killed after the test."""
    async with AsyncExitStack() as stack:

        async def start(name, *arguments):
            variables = {"COVEY_INTERFACE": loopback, "XDG_CONFIG_HOME": str(tmp_path / name)}
            program = await Program.start_python(covey_command(*arguments), covey_environment() | variables)
            stack.push_async_callback(program.close)
            return program

        yield start


async def invite(machine, *options):
    """Start `covey invite` on a machine; return the program and the codes."""
    inviting = await machine("kitchen", "invite", "--json", *options)
    return inviting, (await inviting.read_json())["codes"]


async def outcome(program):
    done = await program.finish()
    return done.status, done.output, done.errors


async def test_a_new_machine_gets_the_secret_by_a_code(machine, tmp_path):
    inviting, (code,) = await invite(machine, "--new", "--mesh", "lab")
    status, output, errors = await outcome(
        await machine("cellar", "join", *f"\xa0{code}".split("-"), "--name", "cellar")
    )
    assert (status, output) == (0, "this account is a member of the mesh 'lab'\n"), errors
    status, output, errors = await outcome(inviting)
    assert (status, output) == (0, '{"joined": "cellar"}\n')
    assert "sending the secret to cellar at 127.0.0.1" in errors
    ours, theirs = (covey.Secret.load(tmp_path / name / "covey/lab/secret") for name in ("kitchen", "cellar"))
    assert ours == theirs


async def test_an_own_secret_becomes_a_membership_only_once_it_was_accepted(machine, tmp_path):
    member = tmp_path / "cellar/covey/covey/secret"
    member.parent.mkdir(parents=True)
    covey.Secret.generate().save(member)
    inviting, (code,) = await invite(machine)
    status, _, errors = await outcome(await machine("cellar", "join", code))
    assert (status, "run here: covey invite." in errors) == (2, True)
    assert (await outcome(inviting))[0] == 2
    assert not (tmp_path / "kitchen/covey/covey").exists()

    (own,) = (tmp_path / "kitchen/covey/.own").glob("[!.]*")
    secret = covey.Secret.load(own)
    inviting, (code,) = await invite(machine)
    assert (await outcome(await machine("garage", "join", code)))[0] == (await outcome(inviting))[0] == 0
    for name in ("kitchen", "garage"):
        assert covey.Secret.load(tmp_path / name / "covey/covey/secret") == secret
    assert not own.exists()


async def test_the_printed_command_is_complete(machine):
    inviting = await machine("kitchen", "invite", "--new", "--replace", "--system")
    assert (await inviting.readline()).endswith(" --replace --system")


async def test_a_machine_is_also_told_how_to_install(machine):
    inviting = await machine("kitchen", "invite", "--new", "--system")
    code = (await inviting.readline()).split()[-2]
    assert (await inviting.readline()).endswith(f": sudo /opt/covey/bin/covey install {code}")


async def test_join_refuses_to_replace_another_membership_than_the_one_in_use(machine, tmp_path):
    path = Path(os.environ["COVEY_SYSTEM_DIR"], "lab", "secret")
    path.parent.mkdir(parents=True)
    covey.Secret.generate().save(path)
    _, (code,) = await invite(machine, "--new", "--mesh", "lab", "--secret-file", str(tmp_path / "new"))
    status, _, errors = await outcome(await machine("cellar", "join", code, "--replace"))
    assert (status, "sudo covey join CODE --replace --system" in errors) == (2, True)
    assert not (tmp_path / "cellar/covey").exists()


async def test_join_names_the_machines_membership_that_it_hides(machine, tmp_path):
    path = Path(os.environ["COVEY_SYSTEM_DIR"], "lab", "secret")
    path.parent.mkdir(parents=True)
    covey.Secret.generate().save(path)
    _, (code,) = await invite(machine, "--new", "--mesh", "lab", "--secret-file", str(tmp_path / "new"))
    status, _, errors = await outcome(await machine("cellar", "join", code))
    assert (status, "sudo covey join CODE --replace --system" in errors) == (0, True)


@pytest.mark.promise("invitations")
async def test_a_wrong_code_invalidates_the_invitation(machine, tmp_path):
    inviting, (code,) = await invite(machine, "--new", "--mesh", "lab")
    number, *words = code.split("-")
    wrong = "-".join((number, *words[::-1])) if words[0] != words[1] else f"{number}-acid-acid"
    status, _, errors = await outcome(await machine("cellar", "join", wrong))
    assert (status, "covey invite" in errors) == (2, True)
    status, _, errors = await outcome(inviting)
    assert (status, "no longer valid" in errors) == (2, True)
    assert not (tmp_path / "cellar/covey").exists()


async def test_replace_keeps_a_backup_of_the_previous_secret(machine, tmp_path):
    folder = tmp_path / "cellar/covey/lab"
    folder.mkdir(parents=True)
    former = covey.Secret.generate()
    former.save(folder / "secret")
    _, (code,) = await invite(machine, "--new", "--mesh", "lab")
    status, output, errors = await outcome(await machine("cellar", "join", code, "--replace", "--json"))
    assert status == 0, errors
    assert covey.Secret.load(json.loads(output)["former"]) == former
    assert "restart" not in errors


@pytest.mark.parametrize("is_stored", [True, False])
async def test_new_with_replace_replaces_the_secret_and_keeps_a_backup(machine, tmp_path, is_stored):
    path = tmp_path / "kitchen/covey/lab/secret"
    path.parent.mkdir(parents=True)
    former = covey.Secret.generate()
    former.save(path)
    options = ["--new", "--mesh", "lab", *([] if is_stored else ["--secret-file", str(path)])]
    status, _, errors = await outcome(await machine("kitchen", "invite", *options))
    assert (status, "--replace" in errors, covey.Secret.load(path)) == (2, True, former)
    inviting, (code,) = await invite(machine, *options, "--replace")
    await outcome(await machine("cellar", "join", code))
    assert "covey join CODE --replace" in (await outcome(inviting))[2]
    assert covey.Secret.load(tmp_path / "cellar/covey/lab/secret") == covey.Secret.load(path) != former
    assert [covey.Secret.load(backup) for backup in path.parent.glob("secret.*")] == [former]


@pytest.mark.parametrize("is_copy", [True, False])
@pytest.mark.parametrize(
    "way", ["invite", "invite --system", "invite --secret-file", "join", "join --system"]
)
async def test_a_new_secret_replaces_its_copies_and_names_other_memberships(machine, tmp_path, way, is_copy):
    command, *options = way.split()
    paths = [tmp_path / "kitchen/covey/lab/secret", Path(os.environ["COVEY_SYSTEM_DIR"], "lab", "secret")]
    selected, other = reversed(paths) if options else paths
    options += [str(selected)] * ("--secret-file" in options)
    former = covey.Secret.generate()
    second = former if is_copy else covey.Secret.generate()
    for path, secret in ((selected, former), (other, second)):
        path.parent.mkdir(parents=True)
        secret.save(path)
    if command == "invite":
        replacing, (code,) = await invite(machine, "--new", "--replace", "--mesh", "lab", *options)
        await outcome(await machine("cellar", "join", code))
    else:
        _, (code,) = await invite(machine, "--new", "--mesh", "lab", "--secret-file", str(tmp_path / "new"))
        replacing = await machine("kitchen", "join", code, "--replace", *options)
    assert ("replace it too" in (await outcome(replacing))[2]) == (not is_copy)
    assert covey.Secret.load(selected) != former
    assert covey.Secret.load(other) == (covey.Secret.load(selected) if is_copy else second)


async def test_further_codes_after_a_replacement_have_a_command_for_the_machines_that_stay(machine, tmp_path):
    former = covey.Secret.generate()
    paths = [tmp_path / name / "covey/covey/secret" for name in ("kitchen", "garage")]
    for path in paths:
        path.parent.mkdir(parents=True)
        former.save(path)
    _, (code,) = await invite(machine, "--new", "--replace")
    await outcome(await machine("cellar", "join", code))
    inviting = await machine("kitchen", "invite")
    assert "--replace" not in await inviting.readline()
    _, _, arguments = (await inviting.readline()).partition("old secret: covey ")
    assert (await outcome(await machine("garage", *arguments.split())))[0] == 0
    assert covey.Secret.load(paths[1]) == covey.Secret.load(paths[0]) != former


@pytest.mark.parametrize(
    ("options", "advice"), [(["--new"], "Select one with --mesh"), (["--mesh", "lab"], "needs --new")]
)
async def test_replace_changes_nothing_if_it_would_remove_nobody(machine, tmp_path, options, advice):
    path = tmp_path / "kitchen/covey/lab/secret"
    path.parent.mkdir(parents=True)
    covey.Secret.generate().save(path)
    status, _, errors = await outcome(await machine("kitchen", "invite", "--replace", *options))
    assert (status, advice in errors) == (2, True)
    assert list((tmp_path / "kitchen").rglob("secret*")) == [path]


async def test_an_authority_certifies_the_new_machine(machine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert (await outcome(await machine("kitchen", "authority", "new", "farm", "--no-passphrase")))[0] == 0
    inviting, (code,) = await invite(machine, "--authority", "farm.authority", "--role", "robot")
    status, output, errors = await outcome(
        await machine("cellar", "join", code, "--name", "cellar", "--json")
    )
    assert (status, json.loads(output)["trust"]) == (0, "authority"), errors
    assert "restart all running programs of the mesh 'farm'" in errors
    assert (await outcome(inviting))[0] == 0
    certificate = covey.Authority(tmp_path / "cellar/covey/farm").papers.membership.certificate
    assert (certificate.name, certificate.roles) == ("cellar", ("robot",))


async def test_machines_in_other_networks_join_at_a_seed(machine, tmp_path, loopback):
    secret = covey.Secret.generate()
    secret.save(tmp_path / "secret")
    place = f"127.0.0.1:{free_port()}"
    options = ["--mesh", "lab", "--secret-file", str(tmp_path / "secret"), "--seed", place]
    async with covey.Node(mesh="lab", secret=secret, interface=loopback, gossip_bind=f"tcp://{place}"):
        inviting, codes = await invite(machine, *options)
        assert codes[1] == f"{codes[0]}@{place}"
        status, output, errors = await outcome(await machine("cellar", "join", codes[1], "--json"))
        assert (status, json.loads(output)["seeds"]) == (0, [place]), errors
        assert (await outcome(inviting))[0] == 0


async def test_a_member_of_another_mesh_is_reminded_of_it(machine, tmp_path):
    path = tmp_path / "kitchen/covey/lab/secret"
    path.parent.mkdir(parents=True)
    covey.Secret.generate().save(path)
    status, _, errors = await outcome(await machine("kitchen", "invite"))
    assert (status, "select it with --mesh lab" in errors) == (2, True)


async def test_certificate_options_need_an_authority(machine):
    status, _, errors = await outcome(await machine("kitchen", "invite", "--role", "robot"))
    assert (status, "--role needs --authority" in errors) == (2, True)


async def test_it_listens_only_at_the_given_port_and_interface(machine, unused_tcp_port):
    await invite(machine, "--new", "--port", str(unused_tcp_port), "--interface", "127.0.0.1")
    socket.create_connection(("127.0.0.1", unused_tcp_port)).close()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", unused_tcp_port))
