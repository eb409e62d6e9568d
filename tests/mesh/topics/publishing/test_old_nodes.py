"""Where the subscriptions of earlier releases start. `test_earlier_topics.py` runs those releases themselves."""

from unittest.mock import Mock
from uuid import UUID

from covey.mesh.peer import Peer
from covey.mesh.topics.inbox import Inbox
from covey.mesh.topics.subscribing import old_nodes
from tests.mesh.topics.ends import use_old_protocol

PEER = Peer(UUID(int=1), "a", "")


async def test_a_subscriber_that_returns_continues_at_its_position_although_it_states_no_age(
    reader, publisher, monkeypatch
):
    use_old_protocol(monkeypatch)
    endpoint = await publisher.bind("tcp://127.0.0.1:*")
    reader.peer_entered(PEER, endpoint)
    async with Inbox("t", reader.open, reader.remove) as heard:
        await reader.wait_complete(heard)
        publisher.publish("t", b"before")
        await anext(heard)
        reader.peer_exited(PEER.uuid, at_once=True, has_died=True)
        publisher.publish("t", b"away")
        fields = old_nodes.SUBSCRIBE
        with_age = Mock(pack=lambda number, flags, since, _age: fields.pack(number, flags, since, 0))
        monkeypatch.setattr(old_nodes, "SUBSCRIBE", with_age)
        reader.peer_entered(PEER, endpoint)
        await reader.wait_complete(heard)
        assert [message.data for message in heard.take_all()] == [b"away"]
