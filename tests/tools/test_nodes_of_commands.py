"""A command's node says what it is, which version it runs, and whether it is encrypted."""

import asyncio
import os
import socket

import click
import pytest

import covey
from covey.security.member_files import user_store
from covey.tools.mqtt_serving import load_tls
from covey.tools.nodes import find_peer, mesh_title, open_node, version_of
from covey.tools.options import mesh_options
from covey.tools.reports import peer_fields, peer_line


def options_of(*words):
    group = click.Group()
    group.command("serve")(mesh_options(lambda options: options))
    return group.main(["serve", *words], standalone_mode=False)


@pytest.mark.integration
@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_peers_see_the_name_and_version_of_a_command(covey_network, tmp_path, is_encrypted):
    covey.Secret.generate().save(tmp_path / "secret")
    words = ["--secret-file", str(tmp_path / "secret")] if is_encrypted else ["--trust", "open"]
    server, client = await asyncio.to_thread(lambda: [open_node(options_of(*words)) for _ in range(2)])
    async with server, client:
        await client.wait_for_peers(1, timeout=60)
        (peer,), host = client.peers(), socket.gethostname()
        assert peer.name == f"{host}-serve-{os.getpid()}"
        for name in (host, f"{host}-serve"):
            assert (await find_peer(client, name, "any", 0.01)).uuid == server.uuid
        assert peer_fields(peer)["version"] == peer_line(peer).split("\t")[-1] == covey.__version__
        assert ("unencrypted" in mesh_title(client)) != is_encrypted


def test_a_peer_that_reports_no_version_is_shown_as_unknown():
    assert version_of(covey.mesh.Peer(None, "old", "")) == "unknown"


@pytest.mark.integration
def test_a_broker_without_a_writable_home_keeps_its_certificate_as_state(monkeypatch, tmp_path):
    monkeypatch.setenv("COVEY_STATE_DIR", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", os.devnull)
    first = load_tls(options_of(), None, None).description
    assert str(tmp_path / "mqtt") in first
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    assert load_tls(options_of(), None, None).description == first
    assert not os.path.exists(user_store().path)
    for name in ("COVEY_STATE_DIR", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, os.devnull)
    with pytest.raises(covey.KeyFileError, match="--certificate"):
        load_tls(options_of(), None, None)
