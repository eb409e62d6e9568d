import asyncio
import sys
from types import SimpleNamespace
from uuid import uuid4

import pytest

from covey.discovery.medium import Announcement
from covey.discovery.sighting import Sighting
from covey.errors import ResourceError, UsageError
from covey.mesh import Node
from covey.mesh.config import Discover, checked_discovery
from covey.mesh.media import manager as sources
from covey.mesh.media.manager import DelayedMdns, configured_media
from covey.mesh.medium import DiscoveryContext, ListeningMedium
from covey.security.secret import Secret
from covey.transports.tipc import availability
from covey.transports.tipc.availability import Availability
from tests.lan.host import environment


@pytest.mark.parametrize("is_member", [False, True])
async def test_the_cluster_is_used_by_those_who_are_in_one(
    is_member: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sources, "knows_tipc", lambda: True)
    found = SimpleNamespace(available=True, bearers=["eth:eth0"] * is_member)
    monkeypatch.setattr(availability, "probe", lambda: found)
    chosen = await configured_media(Discover(), DiscoveryContext((), None, "lab"))
    assert sum(isinstance(medium, ListeningMedium) for medium in chosen) == is_member


@pytest.fixture
def _no_tipc(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have the kernel say that it has none, whatever it has."""
    nothing = Availability(available=False, reason="load it with `modprobe tipc`")
    monkeypatch.setattr(availability, "probe", lambda: nothing)


@pytest.mark.usefixtures("_no_tipc")
async def test_a_node_that_was_given_tipc_alone_fails_where_there_is_none() -> None:
    with pytest.raises(ResourceError, match="modprobe tipc"):
        await node(discover="tipc").__aenter__()


@pytest.mark.usefixtures("_no_tipc")
async def test_a_node_that_has_others_goes_on_without_tipc_and_says_so(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with node(discover=("beacon", "tipc")):
        assert "modprobe tipc" in caplog.text


async def test_tipc_chosen_by_name_is_used_without_a_bearer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(availability, "probe", lambda: Availability(available=True))
    (medium,) = await configured_media(Discover(("tipc",)), DiscoveryContext((), None, "lab"))
    assert isinstance(medium, ListeningMedium)


def test_what_needs_a_place_is_read_when_the_node_is_made() -> None:
    discover = checked_discovery("beacon", ["a", "b:7"], "tcp://*:5999", "c")
    assert discover.media == ("beacon",)
    assert discover.seeds == ("tcp://a:5670", "tcp://b:7")
    assert (discover.gossip_bind, discover.gossip_connect) == ("tcp://*:5999", ("tcp://c:5670",))


@pytest.mark.parametrize(("media", "seeds"), [("beacons", ()), ("beacon", "tcp://")])
def test_what_cannot_be_read_is_refused(media: str, seeds: str) -> None:
    with pytest.raises(UsageError):
        checked_discovery(media, seeds, None, ())


@pytest.mark.integration
async def test_a_start_imports_no_mdns_and_no_gossip() -> None:
    program = """
import asyncio, sys, covey
async def main():
    async with covey.Node(interface="lo", discover=("beacon", "mdns")):
        await asyncio.sleep(0.2)
        print(sorted(name for name in sys.modules if "mdns" in name or "gossip" in name or "zeroconf" in name))
asyncio.run(main())
"""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", program, stdout=asyncio.subprocess.PIPE, env=environment()
    )
    printed, _ = await process.communicate()
    assert printed.decode().strip() == "[]"


def seen_by_nobody(_: Sighting) -> None:
    """Take no sighting."""


async def test_mdns_waits_longer_when_more_peers_arrive(monkeypatch: pytest.MonkeyPatch) -> None:
    now, seen = 100.0, [0]

    async def sleep(seconds: float) -> None:
        nonlocal now
        now += seconds

    def peer_count() -> int:
        seen.append(min(seen[-1] + 1, 3))
        return seen[-1]

    clock = SimpleNamespace(
        Event=asyncio.Event, sleep=sleep, get_running_loop=lambda: SimpleNamespace(time=lambda: now)
    )
    monkeypatch.setattr("covey.mesh.media.manager.asyncio", clock)
    monkeypatch.setattr("random.random", lambda: 0.5)
    late = DelayedMdns(
        Announcement(uuid4(), 4000), seen_by_nobody, DiscoveryContext((), None, "lab", peer_count=peer_count)
    )
    await late._wait_jitter()
    assert now == pytest.approx(100 + 0.5 * 0.003 * 3**2)


@pytest.mark.parametrize(("peers", "longest"), [(50, 7.5), (100, 500), (1000, 1800)])
def test_mdns_starts_soon_among_fifty_peers_and_is_spread_out_among_more(peers, longest) -> None:
    context = DiscoveryContext((), None, "lab", peer_count=lambda: peers)
    late = DelayedMdns(Announcement(uuid4(), 4000), seen_by_nobody, context)
    assert late._max_jitter() == pytest.approx(longest)


def node(**options: object) -> Node:
    return Node(interface="lo", **options)  # type: ignore[arg-type]


@pytest.mark.parametrize("secret", [None, Secret.generate()], ids=["open", "secret"])
async def test_contacting_one_member_introduces_the_others(secret: Secret | None) -> None:
    async with (
        node(name="a", trust=secret or "open", discover="beacon", gossip_bind="tcp://127.0.0.1:5691") as a,
        node(name="late", trust=secret or "open", discover=()) as late,
    ):
        assert a.peers() == late.peers() == ()
        await late.connect("tcp://127.0.0.1:5691")
        await late.connect("tcp://127.0.0.1:5691")
        await asyncio.gather(late.wait_for_peers(1, timeout=60), a.wait_for_peers(1, timeout=60))
        assert [(peer.name, peer.via) for peer in late.peers()] in ([("a", "manual")], [("a", "hello")])


async def test_a_mailbox_is_connected_by_its_uuid() -> None:
    async with node(trust="open", discover=()) as a, node(trust="open", discover=()) as b:
        await b.connect(a.endpoint, uuid=a.uuid)
        await asyncio.gather(a.wait_for_peers(1, timeout=60), b.wait_for_peers(1, timeout=60))
        assert b.peers()[0].via in ("manual", "hello")


async def test_a_mailbox_of_a_secret_mesh_needs_its_key() -> None:
    secret = Secret.generate()
    async with node(secret=secret, discover=()) as a, node(secret=secret, discover=()) as b:
        with pytest.raises(UsageError, match="public_key"):
            await b.connect(a.endpoint, uuid=a.uuid)
        await b.connect(a.endpoint, uuid=a.uuid, public_key=a.public_key)
        await asyncio.gather(a.wait_for_peers(1, timeout=60), b.wait_for_peers(1, timeout=60))
