"""Which broker keeps and states a message."""

import time
from uuid import UUID

import pytest

from tests.mqtt.exchange.retention.retaining import LARGER, OWN, SMALLER, Broker


@pytest.mark.parametrize(("remaining", "owner"), [(LARGER, OWN), (SMALLER, UUID(int=9))])
def test_only_the_smallest_uuid_adopts_a_message_at_once(remaining, owner):
    broker = Broker(remaining)
    broker.hear(UUID(int=9), b"open", time.time())
    broker.ownership.expect_orphans()
    assert broker.message.owner == owner
    stated = [statement.payload for statement in broker.ownership.statements()]
    assert stated == [statement.payload for statement in broker.others.told] == [b"open"] * (owner == OWN)
