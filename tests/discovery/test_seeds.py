import asyncio
from uuid import UUID, uuid4

import pytest

from covey.discovery.gossip.source import GossipNetwork, GossipSource
from covey.discovery.medium import Announcement, SightingSink
from covey.discovery.seeds import seed_endpoint
from covey.discovery.sighting import Sighting
from covey.errors import EndpointError


@pytest.mark.parametrize(
    ("written", "endpoint"),
    [
        ("10.0.0.1", "tcp://10.0.0.1:5670"),
        (" seed.example.org ", "tcp://seed.example.org:5670"),
        ("seed:7000", "tcp://seed:7000"),
        ("tcp://10.0.0.1:7000", "tcp://10.0.0.1:7000"),
        ("fd00::1", "tcp://[fd00::1]:5670"),
        ("[fd00::1]", "tcp://[fd00::1]:5670"),
        ("[fd00::1]:7000", "tcp://[fd00::1]:7000"),
    ],
)
def test_seeds_accept_the_usual_notations(written: str, endpoint: str) -> None:
    assert seed_endpoint(written) == endpoint


@pytest.mark.parametrize("written", ["", "host:port", "udp://10.0.0.1:1", "host:0", "tcp://host", "a b"])
def test_an_invalid_seed_is_refused(written: str) -> None:
    with pytest.raises(EndpointError):
        seed_endpoint(written)


def seed(uuid: UUID, port: int, sink: SightingSink, *seeds: str, bind: str = "") -> GossipSource:
    network = GossipNetwork(seeds, bind, must_bind=False)
    return GossipSource(Announcement(uuid, port), sink, network, via="seed")


async def test_nodes_that_share_a_seed_learn_of_each_other() -> None:
    heard: asyncio.Queue[Sighting] = asyncio.Queue()
    one, two = uuid4(), uuid4()
    async with (
        asyncio.timeout(60),
        seed(uuid4(), 4000, lambda _: None, bind="tcp://127.0.0.1:*") as first,
        seed(one, 4001, heard.put_nowait, first.endpoint, "tcp://127.0.0.1:1"),
        seed(two, 4002, lambda _: None, first.endpoint),
    ):
        while (seen := await heard.get()).uuid != two:
            pass
        assert (seen.via, seen.endpoint) == ("seed", "tcp://127.0.0.1:4002")
