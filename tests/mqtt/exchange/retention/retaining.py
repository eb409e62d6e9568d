"""A `Retention` whose surroundings only note what it asks of them.

The simulator's `test_holders.py` and `test_state.py` test the same rules with real brokers, keepers and clients.
"""

import math
import time
from unittest.mock import create_autospec
from uuid import UUID

from covey.mesh.peer import Peer
from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.properties import encode_properties
from covey.mqtt.exchange.mesh import MeshLink
from covey.mqtt.exchange.retention.retention import Retention
from covey.mqtt.exchange.retention.statements import Retained
from covey.mqtt.protocol.messages import Batch
from covey.mqtt.sessions.accounting import Accounts
from covey.mqtt.sessions.router import Router

TOPIC = "door"
SMALLER, OWN, LARGER, PROGRAM = (UUID(int=number) for number in range(1, 5))


class Brokers(set):
    def __init__(self, uuids):
        super().__init__(uuids)
        self.told = []

    def broadcast(self, statement):
        self.told.append(statement)


class Broker(Retention):
    def __init__(self, *others, lifetime=math.inf):
        self.others = Brokers(others)
        self.mesh, self.router = create_autospec(MeshLink), create_autospec(Router)
        self.mesh.timestamp.side_effect = time.time_ns
        accounts = create_autospec(Accounts)
        super().__init__(
            OWN, self.others, self.router, self.mesh, accounts, lifetime=lifetime, write=lambda: None
        )

    def hear(self, broker, payload, at):
        """Apply another broker's statement; return whether it has won."""
        change = Retained.of(batch(payload), at)
        return self.replication.merge(change, broker, -math.inf, change.dating(0.0))

    @property
    def message(self):
        return self.messages.get(TOPIC)

    @property
    def payload(self):
        return self.message and self.message.batch.payloads[0]


def batch(payload, **options):
    return Batch(TOPIC, [payload], 1, retain=True, **options)


def value(data, sent, marks=None, **fields):
    """Return a kept value of `PROGRAM`."""
    sender, properties = Peer(PROGRAM, "program", ""), encode_properties(marks)
    return TopicMessage(TOPIC, data, sender, int(sent * 1e9), keep=True, _properties=properties, **fields)
