import asyncio
import random
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from uuid import UUID, uuid4

import pytest

from covey.discovery.beacon import SealedBeacons
from covey.discovery.gossip import hubs
from covey.discovery.gossip.source import GossipNetwork, GossipSource
from covey.discovery.gossip.wire import ControlMessage, OpenTuples, Publish, SealedTuples, encode
from covey.discovery.medium import Announcement
from covey.discovery.sighting import Sighting
from covey.errors import EndpointError, ResourceError
from covey.messaging.dealer_router import Dealer, Router
from covey.security.mesh_seals import BeaconSealer
from covey.security.secret import Secret
from covey.transports.lookup import SocketAddress, lookup, numeric_family
from tests.discovery.sighting_log import SightingLog
from tests.waiting import until

KEY = bytes(range(32))


def source(log: SightingLog, uuid: UUID, port: int, via: str = "gossip", **place: object) -> GossipSource:
    return GossipSource(Announcement(uuid, port), log, GossipNetwork(**place), via=via)  # type: ignore[arg-type]


async def test_clients_of_a_hub_know_each_other_and_the_hub(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("covey.discovery.gossip.source.own_address", lambda *_: "127.0.0.1")
    logs = [SightingLog(), SightingLog(), SightingLog()]
    uuids = [uuid4() for _ in logs]
    async with (
        source(logs[0], uuids[0], 4000, bind="tcp://127.0.0.1:*") as hub,
        source(logs[1], uuids[1], 4001, connect=(hub.endpoint,)),
        source(logs[2], uuids[2], 4002, connect=(hub.endpoint,)),
    ):
        for log, mine in zip(logs, uuids, strict=True):
            for number, other in enumerate(uuids):
                if other != mine:
                    seen = await log.about(other)
                    assert (seen.endpoint, seen.via) == (f"tcp://127.0.0.1:{4000 + number}", "gossip")
        assert len(hub._core.clients) == 2


async def test_a_hub_on_all_interfaces_is_reached_by_ipv4_and_ipv6() -> None:
    async with source(SightingLog(), hub := uuid4(), 4000, bind="tcp://*:*") as gossip:
        port = gossip.endpoint.rpartition(":")[2]
        for address in ("127.0.0.1", "[::1]"):
            async with source(log := SightingLog(), uuid4(), 4001, connect=(f"tcp://{address}:{port}",)):
                await log.about(hub)


@pytest.mark.unexpected_errors
async def test_an_error_about_one_node_affects_no_other() -> None:
    log, bad, good, failed = SightingLog(), uuid4(), uuid4(), asyncio.Event()

    def sink(sighting: Sighting) -> None:
        if sighting.uuid == bad:
            failed.set()
            raise ZeroDivisionError
        log(sighting)

    hub = GossipSource(Announcement(uuid4(), 4000), sink, GossipNetwork(bind="tcp://127.0.0.1:*"))
    async with hub, source(SightingLog(), bad, 4001, connect=(hub.endpoint,)) as first:
        await failed.wait()
        async with source(SightingLog(), good, 4002, connect=(hub.endpoint,)):
            await log.about(good)
        assert len(first.hubs.addresses) == 1
    assert hub.reporter._contained.errors == 1


async def test_a_node_has_one_key() -> None:
    hub, log = uuid4(), SightingLog()
    async with GossipSource(Announcement(hub, 4000), log, GossipNetwork(bind="tcp://127.0.0.1:*")) as gossip:
        node = uuid4()
        async with Dealer() as client:
            await client.connect(gossip.endpoint)
            await client.send(encode(ControlMessage.HELLO))
            for number, key in enumerate((node.hex.upper(), node.hex.lower(), uuid4().hex)):
                await client.send(encode(Publish(key, f"tcp://10.0.0.{number + 1}:5")))
            await log.until(lambda sighting: sighting.uuid != node)
        assert [sighting.endpoint for sighting in log.heard if sighting.uuid == node] == ["tcp://10.0.0.1:5"]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> dict[str, Callable[[], list[str]]]:
    """A fake resolver for names that are not in DNS."""
    known: dict[str, Callable[[], list[str]]] = {}

    async def fake_lookup(host: str, port: int) -> list[SocketAddress]:
        if numeric_family(host):
            return await lookup(host, port)
        await asyncio.sleep(0)
        return [(socket.AF_INET, (address, port)) for address in known[host]()]

    monkeypatch.setattr(hubs, "lookup", fake_lookup)
    return known


@asynccontextmanager
async def pods(count: int, port: int) -> AsyncIterator[tuple[list[UUID], list[SightingLog]]]:
    """Nodes at 127.0.0.1, 127.0.0.2 ..., each a hub that is configured only with the name `members`."""
    uuids, logs = [uuid4() for _ in range(count)], [SightingLog() for _ in range(count)]
    async with AsyncExitStack() as stack:
        for number, (uuid, log) in enumerate(zip(uuids, logs, strict=True), 1):
            bind = f"tcp://127.0.0.{number}:{port}"
            network = GossipNetwork(bind=bind, connect=(f"tcp://members:{port}",))
            pod = GossipSource(Announcement(uuid, 4000 + number), log, network)
            await stack.enter_async_context(pod)
        yield uuids, logs


async def all_meet(uuids: list[UUID], logs: list[SightingLog]) -> None:
    for uuid, log in zip(uuids, logs, strict=True):
        for other in uuids:
            if other != uuid:
                await log.about(other)


async def test_a_name_may_resolve_to_all_nodes(names: dict[str, Callable[[], list[str]]]) -> None:
    names["members"] = lambda: ["127.0.0.3", "127.0.0.1", "127.0.0.4", "127.0.0.2"]
    async with pods(4, 5701) as (uuids, logs):
        await all_meet(uuids, logs)


async def test_a_silent_name_server_delays_neither_start_nor_end(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = asyncio.Event()

    async def silent(host: str, port: int) -> list[SocketAddress]:
        asked.set()
        return await asyncio.Future()

    monkeypatch.setattr(hubs, "lookup", silent)
    async with (
        asyncio.timeout(60),
        source(SightingLog(), uuid4(), 4000, connect=("tcp://away.example:5670",)),
    ):
        await asked.wait()


@pytest.mark.integration
async def test_changes_of_a_name_are_followed(names: dict[str, Callable[[], list[str]]]) -> None:
    addresses = ["127.0.0.9"]
    names["members"] = lambda: addresses
    async with pods(2, 5702) as (uuids, logs):
        await asyncio.sleep(0.1)
        addresses[:] = ["127.0.0.1", "127.0.0.2"]
        await all_meet(uuids, logs)


async def test_groups_behind_one_balancer_become_one(
    names: dict[str, Callable[[], list[str]]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hubs, "_LOOKUP_INTERVAL", 0.2)
    monkeypatch.setattr(hubs, "_FIRST_VISIT", 0.05)
    chance = random.Random(1)
    names["members"] = lambda: [f"127.0.0.{chance.randint(1, 6)}"]
    async with pods(6, 5703) as (uuids, logs):
        await all_meet(uuids, logs)


async def test_a_long_tuple_of_another_program_does_no_harm() -> None:
    log, node = SightingLog(), uuid4()
    async with Router() as hub, source(log, uuid4(), 4001, connect=(await hub.bind("tcp://127.0.0.1:*"),)):
        client, _ = await hub.recv_multipart()
        long = encode(Publish("config", "x"))[:-9] + (500_000).to_bytes(4, "big") + bytes(500_004)
        for frame in (long, encode(Publish(node.hex.upper(), "tcp://10.0.0.1:5"))):
            await hub.send_multipart([client, frame])
        await log.about(node)


async def test_hubs_forward_to_hubs() -> None:
    first, last = SightingLog(), SightingLog()
    one, three = uuid4(), uuid4()
    async with (
        source(first, one, 4001, bind="tcp://127.0.0.1:*") as left,
        source(SightingLog(), uuid4(), 4002, bind="tcp://127.0.0.1:*", connect=(left.endpoint,)) as middle,
        source(last, three, 4003, connect=(middle.endpoint,)),
    ):
        await first.about(three)
        await last.about(one)


async def test_a_lost_hub_is_survived_and_its_return_noticed() -> None:
    first, second = SightingLog(), SightingLog()
    one, two, three = uuid4(), uuid4(), uuid4()
    async with source(SightingLog(), uuid4(), 4000, bind="tcp://127.0.0.1:*") as steady:
        flaky = source(SightingLog(), uuid4(), 4009, bind="tcp://127.0.0.1:*")
        async with flaky:
            endpoint = flaky.endpoint
            alone = source(second, two, 4002, connect=(endpoint,))
            await alone.__aenter__()
            async with source(
                first,
                one,
                4001,
                connect=(
                    endpoint,
                    steady.endpoint,
                ),
            ):
                await second.about(one)
                await flaky.__aexit__(None, None, None)
                newcomer = SightingLog()
                async with source(newcomer, three, 4003, connect=(steady.endpoint,)):
                    await newcomer.about(one)
                    await first.about(three)
                    again = source(SightingLog(), uuid4(), 4009, bind=endpoint)
                    async with again:
                        await second.about(three)
            await alone.__aexit__(None, None, None)


async def test_members_of_a_secret_mesh_read_each_other_alone() -> None:
    def member(mesh: str, tag: str) -> SealedTuples:
        return SealedTuples(SealedBeacons(BeaconSealer(Secret(bytes(32)), mesh), 1), tag)

    hub_log, logs, uuids = SightingLog(), [SightingLog() for _ in range(4)], [uuid4() for _ in range(4)]
    async with (
        GossipSource(
            Announcement(uuid4(), 4000), hub_log, GossipNetwork(bind="tcp://127.0.0.1:*"), codec=OpenTuples()
        ) as hub,
        AsyncExitStack() as stack,
    ):
        codecs = [member("lab", "1"), member("lab", "2"), member("other", "3"), member("other", "4")]
        for uuid, log, codec in zip(uuids, logs, codecs, strict=True):
            network = GossipNetwork((hub.endpoint,))
            await stack.enter_async_context(
                GossipSource(Announcement(uuid, 4001, KEY), log, network, codec=codec)
            )
        for one, other in ((0, 1), (1, 0), (2, 3), (3, 2)):
            assert (await logs[one].about(uuids[other])).public_key == KEY
            assert {seen.uuid for seen in logs[one].heard} == {uuids[other]}
        assert hub_log.heard == []
        assert len(hub._core.store.entries) == 1 + len(uuids)


async def test_one_contact_shares_the_nodes_that_it_has_verified() -> None:
    log, friend = SightingLog(), uuid4()
    async with source(SightingLog(), uuid4(), 4000, bind="tcp://127.0.0.1:*") as hub:
        hub.keep_published(Announcement(friend, 4009), "10.0.0.9", may_register=False)
        async with source(log, uuid4(), 4001, connect=(hub.endpoint,), via="seed"):
            seen = await log.about(friend)
            assert (seen.endpoint, seen.via) == ("tcp://10.0.0.9:4009", "seed")
        hub.unshare(friend)
        hub.unshare(friend)


async def test_a_port_in_use_is_tolerated_if_binding_is_optional() -> None:
    async with source(SightingLog(), uuid4(), 4000, bind="tcp://127.0.0.1:*") as hub:
        async with source(SightingLog(), uuid4(), 4001, bind=hub.endpoint, must_bind=False) as second:
            assert second.endpoint == ""
        with pytest.raises(ResourceError, match="--gossip-connect"):
            async with source(SightingLog(), uuid4(), 4001, bind=hub.endpoint):
                pass


async def test_a_failed_start_can_be_retried() -> None:
    async with source(SightingLog(), uuid4(), 4000, bind="tcp://127.0.0.1:*") as hub:
        successor = source(SightingLog(), uuid4(), 4001, bind=hub.endpoint)
        with pytest.raises(ResourceError):
            await successor.__aenter__()
    async with successor:
        assert successor._timer.handle is not None


async def test_a_wrong_endpoint_is_the_users_error() -> None:
    with pytest.raises(EndpointError):
        async with source(SightingLog(), uuid4(), 4000, connect=("nonsense",)):
            pass


def sealed(secret: Secret, first_sequence: int, tag: str) -> SealedTuples:
    return SealedTuples(SealedBeacons(BeaconSealer(secret, "lab"), first_sequence), tag)


async def test_a_new_address_is_accepted_after_sharing_but_a_replay_is_not() -> None:
    secret, member, seen = Secret.generate(), Announcement(uuid4(), 4000, KEY), []
    own, hearsay = sealed(secret, 100, "own"), sealed(secret, 900, "seed")
    receiver = GossipSource(
        Announcement(uuid4(), 1), seen.append, GossipNetwork(), codec=sealed(secret, 1, "us")
    )
    _, recorded = first = own.encode(member, "10.0.0.1")
    for key, value in (first, hearsay.encode(member, "10.0.0.1"), own.encode(member, "10.0.0.2")):
        receiver.reporter.handle_tuple(key, value, 0.0)
    receiver.reporter.handle_tuple("covey-other", recorded, 0.0)
    receiver.reporter.handle_tuple(first[0], recorded, 0.0)
    assert [sighting.endpoint for sighting in seen] == [f"tcp://10.0.0.{number}:4000" for number in (1, 1, 2)]


@pytest.mark.parametrize("is_missing", [True, False])
async def test_a_missing_node_is_reported_again_when_its_tuple_is_renewed(is_missing: bool) -> None:
    seen: list[Sighting] = []
    receiver = GossipSource(
        Announcement(uuid4(), 1), seen.append, GossipNetwork(), is_missing=lambda _: is_missing
    )
    frame = encode(Publish(uuid4().hex, "tcp://10.0.0.1:4000", 60_000))
    for now in (0.0, 20.0):
        receiver._core.remote_message(1, frame, now)
        receiver._flush()
    await receiver.__aexit__()
    assert len(seen) == 1 + is_missing


@pytest.mark.parametrize("shares_a_hub", [True, False])
async def test_a_visit_exchanges_tuples_only_with_another_group(shares_a_hub: bool) -> None:
    log, visited_uuid = SightingLog(), uuid4()
    async with source(SightingLog(), uuid4(), 4000, bind="tcp://127.0.0.1:*") as seed:
        upstream = (seed.endpoint,) if shares_a_hub else ()
        async with (
            source(SightingLog(), visited_uuid, 4001, bind="tcp://127.0.0.1:*", connect=upstream) as visited,
            source(log, uuid4(), 4002, connect=(seed.endpoint,)) as visitor,
        ):
            await asyncio.gather(visited.synced, visitor.synced)
            address = socket.AF_INET, ("127.0.0.1", int(visited.endpoint.rpartition(":")[2]))
            visit = visitor.hubs._connect(address, hubs.HubChoice(), is_visit=True)
            await log.about(visited_uuid)
            if shares_a_hub:
                await visit.task
            assert bool(visited._core._synced_at) != shares_a_hub


async def test_a_hub_forgets_a_client_that_disconnects() -> None:
    async with source(SightingLog(), uuid4(), 4000, bind="tcp://127.0.0.1:*") as hub:
        async with source(SightingLog(), uuid4(), 4001, connect=(hub.endpoint,)) as client:
            await client.synced
            assert len(hub._core.clients) == 1
        await until(lambda: not hub._core.clients)


@pytest.mark.parametrize("end", ["client", "hub"])
async def test_unsent_gossip_causes_no_warning_about_sockets(caplog, end):
    log, uuid = SightingLog(), uuid4()
    hub = source(SightingLog(), uuid, 4000, bind="tcp://127.0.0.1:*")
    async with hub, source(log, uuid4(), 4001, connect=(hub.endpoint,)) as member:
        await log.about(uuid)
        (client,) = member.hubs._clients.values()
        sock = client.dealer if end == "client" else hub._router
        pipe = next(iter(sock._connections.pipes))
        for _ in range(64):  # This is more than the kernel takes at once.
            pipe.write(bytes(1 << 19))
        assert await sock.close(0) > 0
    assert "unsent" not in caplog.text
