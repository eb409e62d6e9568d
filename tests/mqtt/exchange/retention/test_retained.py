"""The lifetime of retained messages, and the ordering of updates."""

import time
from uuid import UUID

import pytest

from covey.mqtt.broker import ClientLimits
from covey.mqtt.exchange.retention.retained import RetainedMessages
from covey.mqtt.exchange.retention.statements import LastWill
from covey.mqtt.protocol.messages import Batch
from tests.waiting import until

HERE = UUID(int=1)


def test_an_update_wins_over_its_predecessor_even_with_a_wrong_clock():
    messages = RetainedMessages()
    ahead = time.time() + 3600
    messages.put(Batch("t", [b"x"], retain=True), ahead, HERE)
    cleared = messages.now("t")
    messages.clear("t", cleared)
    assert ahead < cleared < messages.now("t")


@pytest.mark.integration
async def test_the_will_of_a_client_whose_broker_died_stays_as_long_as_other_messages(serve):
    _, node = await serve(limits=ClientLimits(retain_for=100.0))
    retention = serve.brokers[node].exchange.retention
    will = LastWill.of("state", Batch("state", [b"offline"], retain=True)).message
    retention.presumed_wills.broker_lost(UUID(int=2), [will], time.time())
    assert [retained.batch.payloads for retained in retention.messages.within("#")] == [[b"offline"]]
    assert [message.data for message in await node.get("state")] == [b"offline"]


@pytest.mark.integration
async def test_retained_messages_end_after_their_lifetime_in_the_mesh_as_well(serve, connect):
    port, node = await serve(limits=ClientLimits(retain_for=1.0))
    client = await connect(port, "c")
    client.publish("t", b"x", retain=True, qos=1)
    await client.read()
    await client.subscribe("t")
    assert await client.message() == ("t", b"x", True)

    async def is_forgotten():
        return not await node.get("t")

    await until(is_forgotten)
    await client.subscribe("t", "u")
    client.publish("u", b"nothing retained came before")
    assert (await client.message())[0] == "u"
