"""What a broker logs when persistent sessions end."""

import pytest

from covey.mqtt.broker import ClientLimits
from tests.waiting import until


@pytest.mark.parametrize("count", [0, 3])
async def test_a_broker_that_stops_logs_the_sessions_that_it_drops(serve, connect, caplog, count):
    port, node = await serve()
    collector = await connect(port, "collector", clean=False)
    await collector.subscribe("meter", qos=1)
    await collector.leave()
    meter = await connect(port, "meter")
    for _ in range(count):
        await meter.ack("meter", b"1")
    await serve.stops[node]()
    assert f"persistent sessions: 1, queued messages: {count}" in caplog.text


@pytest.mark.integration
async def test_the_queue_of_a_session_that_expires_is_logged(serve, connect, caplog):
    port, node = await serve(limits=ClientLimits(expiry=0.01))
    collector = await connect(port, "collector", clean=False)
    await collector.subscribe("meter", qos=1)
    await (await connect(port, "meter")).ack("meter", b"1")
    collector.abort()
    await until(lambda: "has expired: 'collector'" in caplog.text)
    assert serve.brokers[node].accounts.dropped == 1
