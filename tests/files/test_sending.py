"""Transfers between nodes in this process."""

import asyncio
import threading
from contextlib import AsyncExitStack

import pytest
from aiohttp import ClientSession, web

import covey
import covey.blocking
from covey.files import wire
from covey.files.bandwidth import Bandwidth
from covey.files.calls import open_stream
from covey.files.destinations import Destinations
from covey.files.download import Download, SenderLost
from covey.files.staging import Staging
from covey.mesh.headers import HEADER_HOST
from covey.mesh.internal import agents_in_maintenance
from covey.mqtt.broker import ClientLimits
from covey.mqtt.http.api import WebApi
from covey.mqtt.http.listener import HttpListener
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import Guest, OpenAccess
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from tests.files.trees import MIB, noise, read_tree, write_tree
from tests.mesh.key_helpers import CertificateAuthority
from tests.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("covey_network")]
TREE = {"big": noise(3 * MIB + 1), "sub/small": b"small", "zeros": bytes(1000), "empty": None}
PATIENT = 60


@pytest.fixture
def source(tmp_path):
    return write_tree(tmp_path / "data", TREE)


@pytest.fixture
async def start(tmp_path):
    """Start a node; with a folder, it receives there."""
    async with AsyncExitStack() as stack:

        async def start(name, folder=None, **options):
            node = await stack.enter_async_context(covey.Node(name, **options))
            if folder is not None:
                start.inboxes[name] = await stack.enter_async_context(
                    covey.receive_files(node, tmp_path / folder)
                )
            return node

        start.inboxes = {}
        yield start


class Gate:
    """Makes the disk of one folder hang before it writes a block."""

    def __init__(self, monkeypatch, folder):
        self.is_reached = False
        self._opened = threading.Event()
        self.open = self._opened.set
        write = Staging.write

        def hang(staging, *arguments):
            if staging._state.inbox.endswith(b"/" + folder.encode()):
                self.is_reached = True
                self._opened.wait()
            write(staging, *arguments)

        monkeypatch.setattr(Staging, "write", hang)


def outcomes(results):
    return [(result.machine, result.outcome) for result in results]


async def test_a_folder_reaches_every_machine_and_is_not_sent_twice(start, source, tmp_path):
    for name in "abc":
        await start(name, name)
    head = await start("head")
    results = await covey.send_files(head, source, count=3, wait=PATIENT)
    assert outcomes(results) == [(name, "updated") for name in "abc"]
    assert {result.received for result in results} == {3 * MIB + 6}
    assert all(read_tree(tmp_path / name / "data") == TREE for name in "abc")
    arrival = await anext(start.inboxes["a"])
    assert (arrival.name, arrival.sender, arrival.outcome) == ("data", "head", "updated")
    (source / "sub/small").write_bytes(b"other")
    for outcome, received in (("updated", 5), ("unchanged", 0)):
        results = await covey.send_files(head, source, count=3, wait=PATIENT)
        assert {(result.outcome, result.received) for result in results} == {(outcome, received)}
    assert not head.own_services


def test_blocking_programs_send_and_receive(source, tmp_path):
    with (
        covey.blocking.Node("a") as node,
        covey.blocking.receive_files(node, tmp_path / "a", inbox="models") as arrivals,
        covey.blocking.Node("head") as head,
    ):
        results = covey.blocking.send_files(
            head, source / "big", name="weights", inbox="models", wait=PATIENT
        )
        assert outcomes(results) == [("a", "updated")]
        assert arrivals.next(timeout=PATIENT).name == "weights"
    assert (tmp_path / "a/weights").read_bytes() == TREE["big"]


async def test_names_and_tags_choose_machines_and_missing_ones_fail(start, source):
    await (await start("a-receive-17", "a")).join("gpu")
    await start("b", "b")
    head = await start("head")
    await until(lambda: sum(bool(peer.groups) for peer in head.peers()))
    await head.wait_for_service("files/default", 2)

    async def chosen(**options):
        return outcomes(await covey.send_files(head, source, dry_run=True, **options))

    assert await chosen(tags="gpu") == await chosen(to="a") == [("a", "outdated")]
    assert await chosen(to="nobody", wait=0) == [("nobody", "failed")]
    assert await chosen(inbox="other", wait=0) == [("", "failed")]


async def test_a_receiver_answers_for_its_agent_even_if_it_is_found_later(start, source, monkeypatch):
    agent = await start("agent", headers={HEADER_HOST: "gpu1"})
    await agent.join("gpu")
    head = await start("head")
    await until(lambda: any(peer.groups for peer in head.peers()))
    added = []
    add = Destinations.add
    monkeypatch.setattr(Destinations, "add", lambda *arguments: added.append(add(*arguments)))
    sending = asyncio.create_task(covey.send_files(head, source, tags="gpu", wait=PATIENT))
    await until(lambda: added)
    await start("trainer", "trainer")
    assert outcomes(await sending) == [("trainer", "updated")]


@pytest.mark.parametrize("path", ["call", "call_all", "send_files"])
async def test_the_tags_of_a_provider_and_of_its_agent_count_together(start, source, path):
    await (await start("agent", headers={HEADER_HOST: "gpu1"})).join("gpu")
    await start("other", "other")
    provider = await start("llama", "llama")
    await provider.join("llama")
    head = await start("head")
    tags = ["gpu", "llama"]
    async with provider.serve("name", lambda _call: "llama"):
        await head.wait_for_service("name", tags=tags, timeout=PATIENT)
        if path == "call":
            names = [await head.call("name", tags=tags)]
        elif path == "call_all":
            names = [result.value async for result in head.call_all("name", tags=tags)]
        else:
            names = [result.machine for result in await covey.send_files(head, source, tags=tags)]
    assert names == ["llama"]


@pytest.mark.parametrize("tags", [(), "gpu"])
async def test_a_machine_in_maintenance_is_listed_and_served_if_it_is_needed_and_returns(
    start, source, tmp_path, tags
):
    agent = await start("b", headers={HEADER_HOST: "b"})
    await agent.join("gpu")
    machine = agent._running.start_machine()
    machine.set_maintenance("new disk")
    await (await start("a", "a", headers={HEADER_HOST: "a"})).join("gpu")
    head = await start("head")
    await head.wait_for_service("files/default", tags="gpu")
    await until(lambda: agents_in_maintenance(head))
    results = await covey.send_files(head, source, tags=tags, wait=PATIENT)
    assert outcomes(results) == [("a", "updated"), ("b", "maintenance")]
    (needed,) = await covey.send_files(head, source, tags=tags, to="b", wait=0)
    assert (needed.outcome, needed.error) == ("failed", "it is in maintenance: new disk")
    sending = asyncio.create_task(covey.send_files(head, source, tags=tags, count=2, wait=PATIENT))
    await until(lambda: head.own_services)
    async with covey.receive_files(agent, tmp_path / "b"):
        machine.set_maintenance("")
        assert outcomes(await sending) == [("a", "unchanged"), ("b", "updated")]


async def test_a_sender_that_stays_gives_each_later_machine_the_source_as_it_is_then(
    start, source, tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr("covey.files.follow_ups._FIRST_PAUSE", 0.1)
    caplog.set_level("INFO", "covey.files.sending")
    await start("a", "a")
    await start("other", "other")
    head = await start("head")
    sending = asyncio.create_task(covey.send_files(head, source, to=["a", "b"], wait=0, keep=True))
    await until(lambda: "cannot send to 'b': it was not found" in caplog.text)
    await until(lambda: "sent to 'a'" in caplog.text and not head.own_services)
    source.rename(tmp_path / "moved")
    await start("b", "b")
    await until(lambda: "cannot send to 'b': at the sender" in caplog.text)
    write_tree(source, {"new": b"version"})
    await until(lambda: "sent to 'b': updated" in caplog.text)
    assert not sending.done()
    sending.cancel()
    await asyncio.wait([sending])
    assert read_tree(tmp_path / "b/data") == {"new": b"version"}
    assert read_tree(tmp_path / "a/data") == TREE
    assert caplog.text.count("sent to 'a'") == 1
    assert not (tmp_path / "other/data").exists()


async def test_a_sender_that_stays_reads_the_source_again_for_a_machine_that_joined_its_transfer(
    start, source, tmp_path, monkeypatch
):
    gate = Gate(monkeypatch, "slow")
    await start("slow", "slow")
    sending = asyncio.create_task(covey.send_files(await start("head"), source, wait=PATIENT, keep=True))
    try:
        await until(lambda: gate.is_reached)
        write_tree(source, {"later": b"1"})
        await start("late", "late")
        await until((tmp_path / "late/data").exists)
        gate.open()
        await until((tmp_path / "late/data/later").exists)
    finally:
        gate.open()
        sending.cancel()
        await asyncio.wait([sending])
    assert read_tree(tmp_path / "slow/data") == TREE


async def test_everything_that_a_limited_sender_sends_is_counted(start, source, tmp_path, monkeypatch):
    taken = []
    take = Bandwidth.take
    monkeypatch.setattr(Bandwidth, "take", lambda link, size: taken.append(size) or take(link, size))
    await start("a", "a")
    (result,) = await covey.send_files(await start("head"), source, bwlimit="20MB", wait=PATIENT)
    assert read_tree(tmp_path / "a/data") == TREE
    assert sum(taken) > result.received
    assert max(taken) < MIB


async def test_machines_of_one_name_count_as_two_and_one_failure_spares_the_other(start, source, tmp_path):
    write_tree(tmp_path / "a/data", {"big": b"the user's own"})
    await start("pi", "a")
    await start("pi", "b")
    results = await covey.send_files(await start("head"), source, count=2, wait=PATIENT)
    assert sorted(outcomes(results)) == [("pi", "failed"), ("pi", "updated")]
    assert any("'data/big' was changed" in result.error for result in results)


async def test_a_restarted_receiver_continues_and_counts_as_one(start, source, tmp_path, monkeypatch):
    gate = Gate(monkeypatch, "a")
    head = await start("head")
    async with covey.Node("a") as node, covey.receive_files(node, tmp_path / "a"):
        sending = asyncio.create_task(covey.send_files(head, source, wait=PATIENT))
        await until(lambda: gate.is_reached)
        asyncio.get_running_loop().call_later(0.05, gate.open)
    await start("a", "a")
    assert outcomes(await sending) == [("a", "updated")]
    assert read_tree(tmp_path / "a/data") == TREE


async def test_a_result_counts_the_bytes_of_an_interrupted_call(start, source, monkeypatch):
    receive = Download._receive

    async def lose_sender(download, store):
        await receive(download, store)
        await until(lambda: not download._is_report_due.is_set() and not download._news)
        raise SenderLost("the cable was pulled")

    await start("a", "a")
    head = await start("head")
    (whole,) = await covey.send_files(head, source, name="first")
    monkeypatch.setattr(Download, "_receive", lose_sender)
    (interrupted,) = await covey.send_files(head, source, name="second")
    assert (interrupted.outcome, interrupted.received) == ("updated", whole.received)


async def test_a_disk_that_hangs_fails_after_the_wait_also_for_the_next_sender(
    start, source, tmp_path, monkeypatch
):
    gate = Gate(monkeypatch, "a")
    await start("a", "a")
    await start("b", "b")
    head = await start("head")
    try:
        sending = asyncio.create_task(covey.send_files(head, source, count=2, wait=PATIENT))
        await until(lambda: gate.is_reached and (tmp_path / "b/data").exists())
        (waiting,) = await covey.send_files(head, source, to="a", wait=2)
        assert waiting.error == "another transfer of that name hangs there"
        sending.cancel()
        await asyncio.wait([sending])
        (hanging,) = await covey.send_files(head, source, to="a", name="other", wait=2)
        assert hanging.error == "its disk hangs"
    finally:
        gate.open()
    assert outcomes(await covey.send_files(head, source, to="a", wait=PATIENT)) == [("a", "updated")]


async def test_two_senders_and_two_receivers_on_one_inbox_leave_one_whole_version(start, source, tmp_path):
    other = {name: content and content[::-1] for name, content in TREE.items()}
    await start("a", "shared")
    await start("b", "shared")
    sources = source, write_tree(tmp_path / "other/data", other)
    senders = [covey.send_files(await start("head"), path, count=2, wait=PATIENT) for path in sources]
    for results in await asyncio.gather(*senders):
        assert [result.error for result in results] == ["", ""]
    assert read_tree(tmp_path / "shared/data") in (TREE, other)


@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_source_that_changes_fails_every_machine(start, source, tmp_path, monkeypatch, is_removed):
    prepare = Staging.prepare

    def change_and_prepare(*arguments):
        if is_removed:
            (source / "big").unlink()
        else:
            (source / "big").write_bytes(b"shorter")
        return prepare(*arguments)

    monkeypatch.setattr(Staging, "prepare", change_and_prepare)
    await start("a", "a")
    (result,) = await covey.send_files(await start("head"), source, wait=PATIENT)
    assert ("the sender cannot read" if is_removed else "has changed at the sender") in result.error
    assert not (tmp_path / "a/data").exists()


async def test_a_full_disk_discards_the_partial_version(start, source, tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("covey.files.staging.write_at", fail)
    await start("a", "a")
    (result,) = await covey.send_files(await start("head"), source, wait=PATIENT)
    assert result.error == "No space left on device"
    assert read_tree(tmp_path / "a/.covey/data").keys() == {"lock"}


@pytest.mark.parametrize(
    ("name", "size", "error"), [(b"..", 1, "cannot be the name"), (b"a", 1 << 40, "512 MiB")]
)
async def test_a_receiver_checks_an_offer_itself(start, name, size, error):
    receiver = await start("a", "a")
    head = await start("head")
    await head.wait_for_service("files/default")
    stream = open_stream(head, "files/default", receiver.uuid, wire.encode(wire.Offer("0" * 32, name, size)))
    reports = [wire.decode(report, wire.Report) async for report in stream]
    assert error in reports[-1].verdict.error


@pytest.mark.promise("files")
async def test_with_an_authority_receivers_cannot_write_to_each_other(start, source, tmp_path):
    authority = CertificateAuthority(tmp_path, "covey")
    nothing, blocks = Patterns(()), Patterns(("blocks/default/**",))
    offers = Patterns(("files/default", "blocks/default/**"))
    receiving = Permissions(publish=nothing, subscribe=blocks, call=blocks, offer=offers)
    sending = Permissions(publish=blocks, subscribe=nothing, call=Patterns(("files/default",)), offer=blocks)
    nodes = [await start("liar", f"in-{name}", trust=authority.member(name, receiving)) for name in "ab"]
    head = await start("head", trust=authority.member("head", sending))
    results = await covey.send_files(head, source, to=["a", "b"], wait=PATIENT)
    assert outcomes(results) == [("a", "updated"), ("b", "updated")]
    with pytest.raises(covey.PermissionDenied):
        await covey.send_files(nodes[0], source)


@pytest.mark.promise("clients")
async def test_clients_of_a_broker_can_neither_send_nor_fetch(start):
    await start("a", "a")
    node = await start("broker")
    await node.wait_for_service("files/default")
    async with MqttServer(node, OpenAccess(), ClientLimits()) as server:
        application = web.Application()
        WebApi(node, server.broker, (), require_tls=False).add_to(application)
        listener = HttpListener(application, None, server.broker.admission)
        try:
            async with ClientSession(f"http://127.0.0.1:{await listener.listen('127.0.0.1', 0)}") as session:
                for service, request in (
                    ("files/default", wire.Offer("0" * 32, b"a", 1)),
                    (wire.relay_service("default"), wire.Fetch("0" * 32, [[0]])),
                ):
                    response = await session.post(f"/services/{service}", data=wire.encode(request))
                    assert "only `covey send` and its receivers" in await response.text()
        finally:
            await listener.close()
    channels = wire.Channels.of("default", "0" * 32)
    assert not Guest("").may_read(channels.wave)
    assert not any(
        Guest("").may_subscribe(f"$serve/{name}/+") for name in (channels.fetch, wire.relay_service("a"))
    )
    assert Guest("").may_read("blocks/default/1")
