"""What nodes see of each other's ports and machines."""

import asyncio
import socket
import sys
from contextlib import AsyncExitStack

import pytest

from covey.errors import CallFailed, NoService, PermissionDenied, StateError
from covey.mesh import Node
from covey.mesh.catalog import catalog, machine
from covey.mesh.catalog.choice import CHECKING
from covey.mesh.catalog.machine import first_host_name
from covey.mesh.catalog.offer import report_failure
from covey.mesh.headers import HEADER_HOST
from covey.mesh.trust.revocations import REVOCATIONS_PREFIX
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import Permissions
from tests.mesh.key_helpers import CertificateAuthority
from tests.waiting import until

pytestmark = pytest.mark.integration
DATABASE = Permissions(groups=Patterns(("rack=*", "hear:**")), offer=Patterns(("port://postgres **",)))


async def test_ports_have_the_tags_of_their_node_and_their_own(enter):
    server, client = await enter("server", headers={HEADER_HOST: "Kitchen_PC"}), await enter("client")
    await server.join("gpu=a100")
    async with (
        server.offer("postgres", 5432, tags=["role=primary"], check="none"),
        server.offer("postgres", 5432, address="10.0.0.9", check="none"),
    ):
        both = await client.find("postgres", tags="gpu=a100", count=2, timeout=60)
        assert [(str(instance), instance.machine, instance.node) for instance in both] == [
            ("10.0.0.9:5432", "kitchen-pc", server.uuid),
            ("127.0.0.1:5432", "kitchen-pc", server.uuid),
        ]
        assert await client.find("postgres", tags=["gpu=a100", "role=primary"]) == both[1:]
        assert await server.find("postgres") == both
        assert [(str(instance), instance.tags) for instance in await client.find()] == [
            ("127.0.0.1", ("gpu=a100",))
        ]
        with pytest.raises(TimeoutError, match="2 of 3 are healthy"):
            await client.find("postgres", count=3, timeout=0)


async def test_a_follower_sees_each_change_without_a_gap(enter):
    server, client = await enter("server"), await enter("client")
    async with server.offer("web", 80, check="none") as offer:
        await client.find("web", count=1, timeout=60)
        for changes in (client.follow("web"), server.follow("web")):
            assert len(await anext(changes)) == 1
            for version in ("v=1", "v=2"):
                await offer.set_tags(version)
                assert [instance.tags for instance in await anext(changes)] == [(version,)]
            await server.join("blue")
            assert [instance.tags for instance in await anext(changes)] == [("blue", "v=2")]
            await server.leave("blue")
            await until(lambda: client.instances()[0].tags == ("v=2",))
    assert await anext(changes) == []


async def test_a_new_node_finds_offers_that_do_not_fit_into_an_announcement(enter):
    server = await enter("server")
    async with AsyncExitStack() as stack:
        for port in range(1, 101):
            await stack.enter_async_context(server.offer("worker", port, check="none"))
        client = await enter("client", settle=2)
        assert len(await client.find("worker")) == 100


async def test_a_node_without_a_catalog_sees_an_ordinary_service(enter):
    server, client = await enter("server"), await enter("client")
    async with server.offer("web", 80, tags="v=2", check="none"):
        await client.wait_for_service("port://web 80 up v=2", timeout=60)
        with pytest.raises(CallFailed, match="covey find"):
            await client.call("port://web 80 up v=2", b"")


@pytest.mark.parametrize("others", [0, 100], ids=["announced", "connected"])
async def test_other_nodes_see_why_a_check_fails(enter, others):
    server, client = await enter("server"), await enter("client")
    check = [sys.executable, "-c", "print('a'); raise SystemExit('first\\nreplica\\x1b is late')"]
    async with AsyncExitStack() as stack:
        for port in range(1, others + 1):
            await stack.enter_async_context(server.offer("worker", port, check="none"))
        await stack.enter_async_context(server.offer("db", 5432, check=check, check_timeout=60))
        (found,) = await until(lambda: [instance for instance in client.instances() if instance.name == "db"])
        assert (found.state, found.reason) == (
            "down",
            f"{sys.executable} exited with status 1: replica  is late",
        )


async def test_a_failed_port_stays_lost_although_it_is_withdrawn_before_the_goodbye(enter):
    server, client = await enter("server", headers={HEADER_HOST: "attic"}), await enter("client")
    async with server.offer("web", 80, check="none") as offer, server.offer("db", 81, check="none"):
        await until(lambda: len(client.instances()) == 2)
        await report_failure(offer, "it crashed")
        await until(lambda: client.instances()[1].state == "lost")
    await until(lambda: not client.peers()[0].services)
    assert [(found.name, found.state, found.reason) for found in client.instances()] == [
        ("web", "lost", "it crashed")
    ]
    async with server.offer("web", 80, check="none"):
        await until(lambda: [found.state for found in client.instances()] == ["up"])


async def test_the_tags_of_an_agent_apply_to_the_other_ports_of_its_machine(enter):
    agent = await enter("agent", headers={HEADER_HOST: first_host_name()})
    server, client = await enter("server"), await enter("client")
    async with server.offer("web", 80, tags={"role": ["a", "b"], "v": 2}, check="none"):
        await agent.join("gpu=a100")
        (found,) = await client.find("web", tags={"gpu": "a100"}, count=1, timeout=60)
        assert found.tags == ("gpu=a100", "role=a", "role=b", "v=2")
        await agent.leave("gpu=a100")
        await until(lambda: "gpu=a100" not in client.instances()[0].tags)


async def test_the_name_of_a_machine_selects_its_agent_in_a_call(enter):
    server, client = await enter("server", headers={HEADER_HOST: "Lab_PC"}), await enter("client")
    async with server.serve("hello", lambda _call: "hi"):
        (found,) = await client.find(count=1, timeout=60)
        await client.wait_for_service("hello", timeout=60)
        assert await client.call("hello", b"", peer=found.machine) == "hi"


async def test_the_new_name_of_a_machine_selects_its_agent_in_a_call(enter, monkeypatch):
    server, client = await enter("server", headers={HEADER_HOST: first_host_name()}), await enter("client")
    async with server.serve("hello", lambda _call: "hi"):
        await client.wait_for_service("hello", timeout=60)
        monkeypatch.setattr(machine, "_host_name", lambda: "kitchen")
        async for machines in client.follow():
            if [found.machine for found in machines] == ["kitchen"]:
                break
        assert await client.call("hello", b"", peer="kitchen") == "hi"


async def test_a_node_cannot_keep_queries_waiting_for_probes(enter, monkeypatch):
    monkeypatch.setattr(catalog, "_PROBE_WAIT", 0.1)
    server, client = await enter("server"), await enter("client")
    async with server.offer("web", 80, check="none"), server.offer("web", 81, check="none") as offer:
        await report_failure(offer, CHECKING)
        await until(lambda: [found.reason for found in client.instances()] == ["", CHECKING])
        async with asyncio.timeout(60):
            assert len(await client.find("web", unhealthy=True)) == 2


async def test_a_seed_that_never_answers_does_not_block_queries_for_ever(enter, monkeypatch, caplog):
    monkeypatch.setattr(catalog, "_PATIENCE", 0.0)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        node = await enter("client", seeds=[f"127.0.0.1:{closed.getsockname()[1]}"])
        async with asyncio.timeout(60):
            assert await node.find("web") == []
            assert "the catalog may be incomplete: no seed" in caplog.text
            with pytest.raises(TimeoutError, match="no seed"):
                await node.find("web", timeout=0)
            changes = node.follow("web")
            async with node.offer("web", 80, check="none"):
                assert len(await anext(changes)) == 1
            assert await anext(changes) == []


async def test_queries_end_with_the_node(loopback):
    async with Node(interface=loopback) as node:
        finding = asyncio.create_task(node.find("web", count=1))
        following = asyncio.create_task(anext(node.follow("web"), "ended"))
        offer = await node.offer("db", 1).__aenter__()
    with pytest.raises(StateError):
        await finding
    assert await following in ("ended", [])
    await offer.__aexit__()


@pytest.fixture
async def members(tmp_path, loopback):
    """An authority with a client, and with a server that may offer only `postgres` and tags like `rack=7`."""
    ca = CertificateAuthority(tmp_path)
    trusts = ca.member("db1", DATABASE), ca.member("client")
    server = Node(trust=trusts[0], interface=loopback, headers={HEADER_HOST: "gateway"})
    client = Node(trust=trusts[1], interface=loopback)
    async with server, client:
        yield ca, trusts[0], server, client


async def test_a_certificate_limits_names_and_tags_and_names_the_machine(members):
    _, _, server, client = members
    for name, tags in (("web", ()), ("postgres", ["role=primary"])):
        with pytest.raises(PermissionDenied):
            server.offer(name, 5432, tags=tags)
    # The reader checks, too: the name of a service can have any tag, and this member may listen to any group.
    await server.join("role=primary")
    async with server.serve("port://postgres 5432 up rack=7 role=primary", print) as serving:
        (found,) = await client.find("postgres", count=1, timeout=60)
        assert (found.machine, found.tags) == ("db1", ("rack=7",))
        await until(lambda: "role=primary" in client.peers()[0].groups)
        with pytest.raises(NoService):
            await anext(client.call_all("uptime", b"", tags=["role=primary"]))
        with pytest.raises(PermissionDenied):
            serving.rename("port://web 80 up")


async def test_offers_follow_new_certificates(members):
    ca, _, server, client = members
    async with server.offer("postgres", 5432, tags="rack=7", check="none", check_interval=0.1):
        for permissions, expected in (
            (DATABASE, [("rack=7",)]),
            (Permissions(groups=Patterns(())), [()]),
            (Permissions(offer=Patterns(())), []),
            (DATABASE, [("rack=7",)]),
        ):
            ca.certify("db1", permissions)
            await until(
                lambda expected=expected: [instance.tags for instance in client.instances()] == expected
            )


async def test_a_revoked_member_is_removed_even_from_monitoring(members, loopback):
    ca, revoked, server, client = members
    async with (
        server.offer("postgres", 5432, check="none"),
        Node(trust=ca.member("admin"), interface=loopback) as admin,
    ):
        await client.find("postgres", count=1, timeout=60)
        await until(lambda: client.uuid in [peer.uuid for peer in admin.peers()])
        await admin.whisper(client.uuid, [REVOCATIONS_PREFIX, ca.revoke(revoked)])
        await until(lambda: not client.instances())
        assert await client.find("", unhealthy=True) == []
