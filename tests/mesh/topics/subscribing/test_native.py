"""How a subscriber takes the frames of a publisher, also of one that does not keep to the protocol."""

from uuid import UUID

import pytest
from msgspec import msgpack

from covey.mesh.peer import Peer
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.log.frames import Data, encode
from covey.transports.stream import StreamLink
from tests.waiting import until

VALID = {
    "reason": 0,
    "last": {"a": 2, "b": 1},
    "index": [0, 1, 0],
    "times": [1, 2, 3],
    "numbers": [],
    "flags": [0],
    "data": [b"", b"x", b"y"],
}


@pytest.mark.parametrize(
    "change",
    [
        {"reason": 99},
        {"last": {}},
        {"last": {"a": -1, "b": 1}},
        {"index": []},
        {"index": [0, 2, 0]},
        {"index": [0, -1, 0]},
        {"times": [1, 2, 1 << 63]},
        {"numbers": [1]},
        {"flags": []},
        {"flags": [0x80]},
        {"data": [b""]},
        {"data": [1, 2, 3]},
    ],
    ids=str,
)
async def test_an_invalid_batch_ends_the_connection_and_delivers_nothing(reader, publisher, change):
    reader.peer_entered(Peer(UUID(int=1), "a", ""), await publisher.bind("tcp://127.0.0.1:*"))
    async with Inbox("", reader.open, reader.remove) as heard:
        await reader.wait_complete(heard)
        ((pipe, subscriber),) = publisher.subscribers.items()
        position = subscriber.cursors[heard.id].position
        content = msgpack.encode([*(VALID | change).values()])
        subscriber.send_control(
            encode(Data({heard.id: position}, position + 1, 0, len(content), b"", content))
        )
        await until(lambda: pipe not in publisher.subscribers)
        publisher.publish("t", b"next")
        assert ((await anext(heard)).data, heard.missed) == (b"next", 0)


async def test_the_end_is_acknowledged_at_once_so_that_the_publisher_can_exit(reader, publisher, monkeypatch):
    acknowledged = []
    monkeypatch.setattr(StreamLink, "acknowledge_now", lambda link: acknowledged.append(link))
    reader.peer_entered(Peer(UUID(int=1), "a", ""), await publisher.bind("tcp://127.0.0.1:*"))
    async with Inbox("", reader.open, reader.remove) as heard:
        await reader.wait_complete(heard)
        assert acknowledged == []
        (subscriber,) = publisher.subscribers.values()
        subscriber.finish()
        await until(lambda: acknowledged)
