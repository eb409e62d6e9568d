"""One machine invites another; both commands run as processes with separate home directories."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest

import covey
import covey.blocking
from tests.ports import free_port

pytestmark = pytest.mark.integration


@pytest.fixture
def machine(tmp_path, monkeypatch, loopback):
    """Return a function that starts a command on a machine."""
    monkeypatch.setenv("COVEY_INTERFACE", loopback)

    def start(name, *arguments):
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / name))
        command = [sys.executable, "-m", "covey", *arguments]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    return start


@contextmanager
def invited(machine, *options):
    """Run `covey invite` on a machine; yield the process and the codes."""
    with machine("kitchen", "invite", "--json", *options) as inviting:
        try:
            line = inviting.stdout.readline()
            assert line, inviting.stderr.read()
            yield inviting, json.loads(line)["codes"]
        finally:
            inviting.kill()


def outcome(process):
    output, errors = process.communicate(timeout=60)
    return process.returncode, output, errors


def test_a_new_machine_gets_the_secret_by_a_code(machine, tmp_path):
    with invited(machine, "--new", "--mesh", "lab") as (inviting, (code,)):
        status, output, errors = outcome(
            machine("cellar", "join", *f"\xa0{code}".split("-"), "--name", "cellar")
        )
        assert (status, output) == (0, "this account is a member of the mesh 'lab'\n"), errors
        status, output, errors = outcome(inviting)
        assert (status, output) == (0, '{"joined": "cellar"}\n')
        assert "sending the secret to cellar at 127.0.0.1" in errors
    ours, theirs = (covey.Secret.load(tmp_path / name / "covey/lab/secret") for name in ("kitchen", "cellar"))
    assert ours == theirs


def test_a_wrong_code_invalidates_the_invitation(machine, tmp_path):
    with invited(machine, "--new", "--mesh", "lab") as (inviting, (code,)):
        number, *words = code.split("-")
        wrong = "-".join((number, *words[::-1])) if words[0] != words[1] else f"{number}-acid-acid"
        status, _, errors = outcome(machine("cellar", "join", wrong))
        assert (status, "covey invite" in errors) == (2, True)
        status, _, errors = outcome(inviting)
        assert (status, "no longer valid" in errors) == (2, True)
    assert not (tmp_path / "cellar/covey").exists()


def test_replace_keeps_a_backup_of_the_previous_secret(machine, tmp_path):
    folder = tmp_path / "cellar/covey/lab"
    folder.mkdir(parents=True)
    former = covey.Secret.generate()
    former.save(folder / "secret")
    with invited(machine, "--new", "--mesh", "lab") as (_, (code,)):
        status, output, errors = outcome(machine("cellar", "join", code, "--replace", "--json"))
        assert status == 0, errors
    assert covey.Secret.load(json.loads(output)["former"]) == former


def test_an_authority_certifies_the_new_machine(machine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert outcome(machine("kitchen", "authority", "new", "farm", "--no-passphrase"))[0] == 0
    with invited(machine, "--authority", "farm.authority", "--role", "robot") as (inviting, (code,)):
        status, output, errors = outcome(machine("cellar", "join", code, "--name", "cellar", "--json"))
        assert (status, json.loads(output)["trust"]) == (0, "authority"), errors
        assert outcome(inviting)[0] == 0
    certificate = covey.Authority(tmp_path / "cellar/covey/farm").papers.membership.certificate
    assert (certificate.name, certificate.roles) == ("cellar", ("robot",))


def test_machines_in_other_networks_join_at_a_seed(machine, tmp_path, loopback):
    secret = covey.Secret.generate()
    secret.save(tmp_path / "secret")
    place = f"127.0.0.1:{free_port()}"
    options = ["--mesh", "lab", "--secret-file", str(tmp_path / "secret"), "--seed", place]
    with (
        covey.blocking.Node(mesh="lab", secret=secret, interface=loopback, gossip_bind=f"tcp://{place}"),
        invited(machine, *options) as (inviting, codes),
    ):
        assert codes[1] == f"{codes[0]}@{place}"
        status, output, errors = outcome(machine("cellar", "join", codes[1], "--json"))
        assert (status, json.loads(output)["seeds"]) == (0, [place]), errors
        assert outcome(inviting)[0] == 0


def test_without_a_secret_it_explains_how_to_create_one(machine):
    status, _, errors = outcome(machine("kitchen", "invite"))
    assert (status, "covey invite --new" in errors) == (2, True)


def test_certificate_options_need_an_authority(machine):
    status, _, errors = outcome(machine("kitchen", "invite", "--role", "robot"))
    assert (status, "--role needs --authority" in errors) == (2, True)


def test_it_listens_only_at_the_given_port_and_interface(machine, unused_tcp_port):
    with invited(machine, "--new", "--port", str(unused_tcp_port), "--interface", "127.0.0.1"):
        socket.create_connection(("127.0.0.1", unused_tcp_port)).close()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.2", unused_tcp_port))
