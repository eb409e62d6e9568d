"""What the publishing socket counts as dropped."""

import asyncio
from uuid import UUID

from covey.mesh.peer import Peer
from covey.mesh.topics.latest import LatestSubscription
from covey.mesh.topics.properties import WAITED
from tests.mesh.topics.ends import Publisher, new_reader


async def test_a_viewer_whose_connection_ends_while_a_batch_is_pending_is_no_loss():
    async with Publisher() as publisher, asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        reader = new_reader(tasks)
        reader.peer_entered(Peer(UUID(int=2), "b", ""), await publisher.bind("tcp://127.0.0.1:*"))
        async with LatestSubscription("", reader.open, reader.remove) as viewer:
            await reader.wait_complete(viewer)
            (pipe,) = publisher.subscribers
            for _ in range(20):
                publisher.batcher.publish("t", b"x", WAITED, 0)
            pipe.link.close()
            pipe.link = None
            publisher.socket._connections.forget(pipe, "a test")
            assert publisher.dropped == 0
        await reader.close()
