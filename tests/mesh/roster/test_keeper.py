"""Running nodes spread the list of members, and follow its secret."""

import asyncio
import shutil
import socket
import uuid

import pytest

from covey import Node, Secret
from covey.discovery.relay.framing import COMPARE_HEAD
from covey.mesh.roster.host import short
from covey.mesh.roster.keeper import announced_id
from covey.security.roster import store
from covey.security.secret import read_secret_file
from tests.mesh.timings import with_timings
from tests.security.roster.helpers import FIRST, invite, mesh_of, remove, save
from tests.waiting import until

pytestmark = pytest.mark.integration


@pytest.fixture
async def start(loopback, tmp_path, monkeypatch):
    """Return a function that stores a membership, and enters a node with it."""
    monkeypatch.setenv("COVEY_STATE_DIR", str(tmp_path / "state"))
    mesh = uuid.uuid4().hex
    stop = asyncio.Event()

    async def run(node, entered):
        async with node:
            entered.set()
            await stop.wait()

    async def start(name, listing):
        secret = await asyncio.to_thread(lambda: Secret.load(save(listing, tmp_path / name)))
        node = with_timings(Node(name, mesh=mesh, interface=loopback, secret=secret), secret_check=0.05)
        entered = asyncio.Event()
        tasks.append(asyncio.create_task(run(node, entered)))
        await entered.wait()
        return node

    tasks = []
    yield start
    stop.set()
    await asyncio.gather(*tasks)


def keeper(node):
    return node._running.enforcer.roster


def names(node):
    return {peer.name for peer in node.peers()}


async def test_peers_with_the_same_list_show_their_entries_and_do_not_connect(start):
    first, second = mesh_of("office", "cellar")
    office, cellar = await start("office", first), await start("cellar", second)
    await until(lambda: office.peers() and cellar.peers())
    assert announced_id(office.peers()[0].headers) == short(second.id)
    assert not office._running.connections.is_open
    assert "comparisons" not in vars(keeper(office))


async def test_an_entry_that_a_command_has_stored_reaches_the_peers(start, tmp_path):
    first, second = mesh_of("office", "cellar")
    office, cellar = await start("office", first), await start("cellar", second)
    await until(office.peers)
    path = str(tmp_path / "office" / "secret")
    outcome = await asyncio.to_thread(store.update, path, lambda listing: invite(listing, "tablet")[0])
    await until(lambda: keeper(cellar).record.digest == outcome.record.digest)
    stored = await asyncio.to_thread(Secret.load, tmp_path / "cellar" / "secret")
    assert (stored, stored.member.digest) == (FIRST, outcome.record.digest)


@pytest.mark.promise("catching-up")
@pytest.mark.parametrize("order", [("office", "cellar", "laptop"), ("laptop", "cellar", "office")])
async def test_nodes_with_an_older_secret_catch_up_or_learn_of_their_removal(start, order, caplog):
    listings = dict(zip(("office", "cellar", "laptop"), mesh_of("office", "cellar", "laptop"), strict=True))
    listings["office"] = remove(listings["office"], listings["laptop"])
    nodes = {name: await start(name, listings[name]) for name in order}
    await until(lambda: not keeper(nodes["laptop"]).is_member)
    await until(lambda: names(nodes["cellar"]) == {"office"} and not nodes["laptop"].peers())
    assert keeper(nodes["laptop"]).record.secret not in (FIRST.text(), listings["office"].roster.secret)
    assert "this machine was removed" in caplog.text


@pytest.mark.promise("durable")
async def test_a_running_node_repairs_a_restored_backup(start, tmp_path):
    first, second = mesh_of("office", "laptop")
    await asyncio.to_thread(save, first, tmp_path / "backup")
    office = await start("office", remove(first, second))
    secret = keeper(office).trust.secret
    current = secret.text()
    await until(lambda: not keeper(office).is_busy())

    def restore():
        shutil.rmtree(tmp_path / "state")
        shutil.copytree(tmp_path / "backup", tmp_path / "office", dirs_exist_ok=True)

    await asyncio.to_thread(restore)
    await until(lambda: keeper(office).trust.secret.version and (tmp_path / "state").exists())
    assert (await asyncio.to_thread(read_secret_file, secret.path)).text() == current
    assert secret.replacements == 0


@pytest.mark.parametrize("message", [b"\xff\xff\xff\xff", b"\0\0\0\x40" + bytes(64), b"\0\0\0\0"])
async def test_an_invalid_comparison_is_closed_without_an_answer(start, message):
    office = await start("office", mesh_of("office")[0])
    loop = asyncio.get_running_loop()
    with socket.socket() as sock:
        sock.setblocking(False)
        await loop.sock_connect(sock, ("127.0.0.1", office._running.ports.port))
        await loop.sock_sendall(sock, COMPARE_HEAD + message)
        assert await loop.sock_recv(sock, 1) == b""
