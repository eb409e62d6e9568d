import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

from covey.transports.tipc.address import ServiceRange
from covey.transports.tipc.sockets import own_node
from covey.transports.tipc.topology import (
    TOPOLOGY_SERVICE,
    LinkDown,
    LinkUp,
    NodeDown,
    NodeUp,
    ServicePublished,
    ServiceWithdrawn,
    TopologyClient,
    TopologyEvent,
    encode_subscription,
)
from tests.tipc.cluster import Cluster, Node

SERVICE = ServiceRange(7001, 5, 5)
BIND_AND_WAIT = f"""
import socket
with socket.socket(socket.AF_TIPC, socket.SOCK_RDM) as sock:
    sock.bind({SERVICE.to_tuple()})
    print("bound")
    input()
"""


@contextlib.asynccontextmanager
async def watching(node: Node, events: asyncio.Queue[TopologyEvent]) -> AsyncIterator[TopologyClient]:
    async with contextlib.AsyncExitStack() as stack:
        with node.entered():
            client = await stack.enter_async_context(TopologyClient(events.put_nowait))
        yield client


async def next_of(events: asyncio.Queue[TopologyEvent], *kinds: type[TopologyEvent]) -> TopologyEvent:
    async with asyncio.timeout(60):
        while not isinstance(event := await events.get(), kinds):
            pass
    return event


def address_of(node: Node) -> int:
    with node.entered(), socket.socket(socket.AF_TIPC, socket.SOCK_RDM) as sock:
        return own_node(sock)


async def test_a_killed_process_is_withdrawn(cluster: Cluster) -> None:
    here, there = cluster.nodes
    events: asyncio.Queue[TopologyEvent] = asyncio.Queue()
    async with watching(here, events) as watch:
        watch.subscribe(SERVICE.type)
        process = there.spawn_python(BIND_AND_WAIT)
        published = await next_of(events, ServicePublished)
        assert isinstance(published, ServicePublished)
        assert (published.type, published.lower, published.upper) == (7001, 5, 5)
        assert published.socket.node == address_of(there)
        process.kill()
        withdrawn = await next_of(events, ServiceWithdrawn)
        assert isinstance(withdrawn, ServiceWithdrawn)
        assert withdrawn.socket == published.socket
        process.communicate()


async def test_a_cut_link_is_reported_and_again_when_it_heals(cluster: Cluster) -> None:
    here, there = cluster.nodes
    other = address_of(there)
    events: asyncio.Queue[TopologyEvent] = asyncio.Queue()
    async with watching(here, events) as watch:
        watch.subscribe_nodes()
        watch.subscribe_links()
        assert await next_of(events, LinkUp) == LinkUp(other, 0)
        cluster.cut()
        try:
            assert await next_of(events, LinkDown, NodeDown) in (LinkDown(other, 0), NodeDown(other))
        finally:
            cluster.restore()
        while await next_of(events, NodeUp) != NodeUp(other):
            pass


def test_the_kernel_disconnects_a_client_that_writes_garbage() -> None:
    with socket.socket(socket.AF_TIPC, socket.SOCK_SEQPACKET) as sock:
        sock.settimeout(60)
        sock.connect(TOPOLOGY_SERVICE.to_tuple())
        sock.send(encode_subscription(7003)[:-1])
        with contextlib.suppress(ConnectionResetError):
            assert sock.recv(100) == b""
