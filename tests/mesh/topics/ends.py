"""The two ends of topics without a node around them."""

import inspect
from annotationlib import Format, get_annotations
from uuid import uuid4

from covey.mesh.members.interface import Members
from covey.mesh.peer import Peer
from covey.mesh.topics.host import AccessPolicy, NodeCounters
from covey.mesh.topics.publishing.publication import Publication
from covey.mesh.topics.state.tombstones import TombstoneLog
from covey.mesh.topics.subscribing.manager import SubscriptionManager

_EMPTY = {"bool": False, "int": 0, "float": 0.0, "str": ""} | dict.fromkeys(
    ("Collection", "Iterable", "list", "tuple"), ()
)


class NoMembers:
    """Replaces `Members` for a node outside any mesh. A method that is not defined here returns an empty result."""

    multicast = False
    is_protected = False

    def __init__(self):
        self.uuid = uuid4()

    def __getattr__(self, name):
        method = getattr(Members, name)
        kind = get_annotations(method, format=Format.STRING)["return"].partition("[")[0]
        result = None if kind.endswith("None") else _EMPTY[kind]

        async def wait(*_, **__):
            return result

        return wait if inspect.iscoroutinefunction(method) else lambda *_, **__: result

    def as_peer(self):
        return Peer(self.uuid, "", "")

    def may_hold(self, _uuid, _pattern):
        return True

    def may_want(self, _uuid, _topic):
        return True

    def name_of(self, uuid):
        return uuid.hex

    def peer_name(self, uuid):
        return uuid.hex()

    def transport_to(self, _peer, direct):
        return direct


class _Host(NoMembers):
    """Takes every node for a peer, until `Publisher.lose` declares it dead."""

    def __init__(self):
        super().__init__()
        self.dead = set()

    def may_subscribe(self, uuid):
        return uuid not in self.dead


class Publisher(Publication):
    """A publication that sends each message at once, and owns its socket."""

    def __init__(self, tombstones=None):
        host = _Host()
        super().__init__(
            host,
            AccessPolicy(),
            tombstones or TombstoneLog(),
            lambda: NodeCounters("machine"),
            start_multicast=lambda *_: None,
            linger=0,
        )
        self.log = self.socket.log
        self.bind = self.socket.bind
        self.subscribers = self.socket.recipients.subscribers

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.socket.close()

    @property
    def dropped(self):
        return self.socket.statistics().dropped

    def publish(self, name, data, flags=0, keep=0):
        count = self.batcher.publish(name, data, flags, keep)
        self.log.flush()
        return count

    def set_will(self, name, encoding, data, *, always=False):
        super().set_will(name, encoding, data, always=always)

    async def wait_for_room(self, name, size=0, count=1):
        await super().wait_for_room(name, size, count)

    def cut(self):
        """Break all connections. The cursors stay."""
        self.socket.refuse_peers(lambda _peer: True, "a test")

    def lose(self, reader):
        """Declare a reader's node dead, which deletes its cursors."""
        self._host.dead.add(reader.host.uuid)
        self.handle_exited(reader.host.uuid, has_died=True)

    def release_recent(self):
        """Leave nothing to replay for a subscription without a cursor."""
        self.log.recent.release(self.log.now())


def new_reader(tasks, **options):
    """Return a reader with an identity of its own."""
    return SubscriptionManager(tasks, NoMembers(), **options)


def protocol_of(reader, publisher):
    """Return a reader's end of its connection to the node with this UUID, or None before the first."""
    source = reader._connections.get(publisher)
    return None if source is None else source._protocol


def connected_subscribers(node):
    """Return the connections that subscribers have to a running node."""
    return [*node._running.topics.publisher.recipients.subscribers]
