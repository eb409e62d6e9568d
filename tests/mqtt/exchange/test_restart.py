"""What stored sessions get from programs across an orderly restart of their broker."""

import sqlite3
from contextlib import closing

import pytest

import covey
from covey.mqtt.cluster.cluster import Cluster
from covey.mqtt.exchange.ingress import MAX_COVERS
from tests.waiting import until

pytestmark = pytest.mark.integration


@pytest.fixture
async def till(loopback):
    async with covey.Node("till", interface=loopback) as node:
        yield node


@pytest.fixture
async def broker(serve, tmp_path):
    """Return a broker with a file, which can `start` and `stop` repeatedly."""

    class Restartable:
        store = str(tmp_path / "broker.db")

        async def start(self):
            self.port, self.node = await serve(store=self.store)

        async def stop(self):
            await serve.stops[self.node]()

    broker = Restartable()
    await broker.start()
    return broker


async def payloads_until(client, last):
    payloads = []
    while last not in payloads:
        payloads.append((await client.message())[1])
    return payloads


@pytest.mark.parametrize("restarts", [1, 2])
@pytest.mark.parametrize(
    "filters",
    [["orders"], ["orders", "#"], ["$share/clerks/orders"], ["orders", *map(str, range(2 * MAX_COVERS))]],
    ids=["one filter", "overlapping", "shared", "merged covers"],
)
async def test_a_session_gets_each_message_once_and_in_order(broker, connect, till, filters, restarts):
    await till.publish("orders", b"before the subscription")
    office = await connect(broker.port, "office", clean=False)
    await office.subscribe(*filters, qos=1)
    await till.wait_subscribed("orders", timeout=60)
    await till.publish("orders", b"acknowledged")
    assert await payloads_until(office, b"acknowledged") == [b"acknowledged"]
    await office.leave()
    await till.publish("orders", b"queued")
    missed = [b"missed %d" % number for number in range(restarts)]
    for payload in missed:
        await broker.stop()
        await till.publish("orders", payload)
        await broker.start()
    await till.publish("orders", b"after")
    office = await connect(broker.port, "office", clean=False)
    assert await payloads_until(office, b"after") == [b"queued", *missed, b"after"]


async def test_a_shared_subscription_does_not_repeat_what_another_broker_has_served(
    broker, serve, connect, till, monkeypatch
):
    other_port, other = await serve("other")
    worker = await connect(broker.port, "worker", clean=False)
    await worker.subscribe("$share/clerks/orders/shared", "$share/alone/orders/#", qos=1)
    colleague = await connect(other_port, "colleague")
    await colleague.subscribe("$share/clerks/orders/shared", qos=1)
    await until(lambda: any(one.groups for one in serve.brokers[broker.node].cluster.others.values()))
    await broker.stop()
    await until(lambda: not serve.brokers[other].cluster.others)
    await till.wait_subscribed("orders/shared", timeout=60)
    await till.publish("orders/shared", b"job")
    await till.publish("orders/end", b"end")
    assert await payloads_until(colleague, b"job") == [b"job"]
    # The publisher's messages usually reach a restarted broker before the other broker's state does.
    monkeypatch.setattr(Cluster, "_scan", lambda _: None)
    await broker.start()
    worker = await connect(broker.port, "worker", clean=False)
    assert await payloads_until(worker, b"end") == [b"job", b"end"]  # Only the group `alone` gets the job.


@pytest.mark.parametrize("kind", ["new client", "QoS 0", "new filter"])
async def test_only_restored_subscriptions_with_qos_get_old_commands(broker, connect, till, kind):
    office = await connect(broker.port, "office", clean=False)
    await office.subscribe("orders", qos=1)
    other = await connect(broker.port, "other", clean=kind == "new client")
    await other.subscribe("unrelated" if kind == "new filter" else "orders", qos=kind != "QoS 0")
    await broker.stop()
    await till.publish("orders", b"old")
    await broker.start()
    other = await connect(broker.port, "other", clean=kind == "new client")
    await other.subscribe("orders", qos=1)
    office = await connect(broker.port, "office", clean=False)
    assert await payloads_until(office, b"old") == [b"old"]
    await till.publish("orders", b"new")
    assert await payloads_until(other, b"new") == [b"new"]


@pytest.mark.parametrize("kind", ["keep", "retain", "stored"])
async def test_a_session_gets_only_the_kept_values_that_have_changed(
    broker, connect, till, loopback, tmp_path, kind
):
    async def set_value(topic, value):
        if kind == "keep":
            await till.publish(topic, value, keep=True)
            return
        async with covey.Node("job", interface=loopback) as job:
            if kind == "retain":
                await job.retain(topic, value, timeout=60)
            else:
                await job.wait_subscribed(topic, timeout=60)
                await job.publish(topic, value, keep=True)

    async with till.keeper("state/", tmp_path / "keeper.db"):
        await set_value("state/same", b"same")
        office = await connect(broker.port, "office", clean=False)
        await office.subscribe("state/#", qos=1)
        assert await payloads_until(office, b"same") == [b"same"]
        await office.leave()
        for value in (b"first", b"second"):
            await broker.stop()
            await set_value("state/changed", value)
            await broker.start()
            newcomer = await connect(broker.port, "newcomer")
            await newcomer.subscribe("state/same")
            assert await payloads_until(newcomer, b"same") == [b"same"]
            office = await connect(broker.port, "office", clean=False)
            received = await payloads_until(office, value)
            await till.publish("state/end", b"end")
            assert received + await payloads_until(office, b"end") == [value, b"end"]
            await office.leave()


async def test_a_stop_no_longer_counts_once_another_run_has_written(broker, connect, till):
    office = await connect(broker.port, "office", clean=False)
    await office.subscribe("orders", qos=1)
    await broker.stop()
    await till.publish("orders", b"handled by the other run")
    with closing(sqlite3.connect(broker.store)) as database, database:
        database.execute("UPDATE broker SET written_at = written_at + 0.001")
    await broker.start()
    await until(lambda: any(peer.uuid == till.uuid for peer in broker.node.peers()))
    await till.publish("orders", b"new")
    office = await connect(broker.port, "office", clean=False)
    assert await payloads_until(office, b"new") == [b"new"]
