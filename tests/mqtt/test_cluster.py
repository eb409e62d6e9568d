"""Several brokers that serve the same clients."""

from __future__ import annotations

import asyncio
import sys

import pytest

import covey

pytestmark = pytest.mark.integration


@pytest.fixture
async def brokers(serve):
    """Return the ports of two brokers that know each other, and their nodes."""
    (first, one), (second, other) = await serve("one"), await serve("other")
    for node in (one, other):
        await node.wait_for_service("$covey/mqtt/tell", timeout=10)
    await asyncio.sleep(1.1)  # subscriptions of a node that has only just entered get earlier messages, too
    return first, second, one, other


async def knows(port, connect, topic):
    """Wait until a broker gives a retained message to its clients."""
    async with asyncio.timeout(20):
        while True:
            client = await connect(port, "curious", version=5)
            await client.subscribe(topic)
            client.publish("$SYS/x", b"", qos=1)  # refused, so its answer shows that nothing else comes
            if (await client.read())[0] >> 4 == 3:
                return
            await client.close()


async def test_clients_of_different_brokers_reach_each_other(brokers, connect):
    first, second, _, other = brokers
    reader, writer = await connect(first, "reader"), await connect(second, "writer")
    await reader.subscribe("t/#")
    await other.wait_subscribed("t/x", timeout=10)
    for number in range(20):
        writer.publish("t/x", b"%d" % number)
    assert [(await reader.message())[1] for _ in range(20)] == [b"%d" % number for number in range(20)]


async def test_a_session_follows_its_client(brokers, connect):
    first, second, *_ = brokers
    client = await connect(first, "c", clean=False)
    await client.subscribe("t", qos=1)
    client.abort()
    boss = await connect(first, "boss")
    boss.publish("t", b"missed", qos=1)
    await boss.read()
    client = await connect(second, "c", clean=False)
    assert client.connack[0] == 1
    assert await client.message() == ("t", b"missed", False)
    boss.publish("t", b"next", qos=1)
    assert (await client.message())[1] == b"next"


async def test_a_client_that_connects_elsewhere_loses_its_former_connection(brokers, connect):
    first, second, *_ = brokers
    former = await connect(first, "c", version=5)
    await connect(second, "c", version=5)
    assert await former.ended() == b"\xe0\x01\x8e"


async def test_the_newest_retained_message_counts_at_every_broker(brokers, connect):
    first, second, *_ = brokers
    one, other = await connect(first, "one"), await connect(second, "other")
    one.publish("lamp", b"on", retain=True, qos=1)
    await one.read()
    await asyncio.sleep(0.3)
    other.publish("lamp", b"off", retain=True, qos=1)
    await other.read()
    await asyncio.sleep(0.3)
    for port in (first, second):
        client = await connect(port, f"new{port}")
        await client.subscribe("lamp")
        assert await client.message() == ("lamp", b"off", True)
    one.publish("lamp", b"", retain=True, qos=1)
    await one.read()
    await asyncio.sleep(0.3)
    client = await connect(second, "last")
    await client.subscribe("lamp", "other")
    one.publish("other", b"no retained one came before")
    assert (await client.message())[0] == "other"


async def test_shared_subscriptions_span_brokers(brokers, connect):
    first, second, one, _ = brokers
    workers = [await connect(port, f"w{port}") for port in (first, second)]
    for worker in workers:
        await worker.subscribe("$share/g/jobs")
    await one.wait_subscribed("jobs", 1, timeout=10)
    await asyncio.sleep(0.5)
    boss = await connect(first, "boss")
    for number in range(10):
        boss.publish("jobs", b"%d" % number)
    assert [(await workers[0].message())[1] for _ in range(10)] == [b"%d" % number for number in range(10)]


async def test_one_broker_after_the_other_keeps_what_a_lost_one_retained(serve, connect, loopback):
    async with covey.Node("program", interface=loopback) as program:
        last = None
        for number in range(3):
            port, node = await serve(f"broker{number}")
            if last is None:
                client = await connect(port, "c")
                client.publish("lamp", b"on", retain=True, qos=1)
                await client.read()
            else:
                await knows(port, connect, "lamp")
                await serve.stops[last]()
            last = node
            expected = [(b"on", node.uuid)]
            async with asyncio.timeout(20):
                while [(one.data, one.sender.uuid) for one in await program.get("lamp")] != expected:
                    pass


async def reach(host, connect, name, port=1883, **options):
    """Connect to the broker of a host, which may still be starting."""
    while True:
        sock = host.socket()
        sock.setblocking(False)
        try:
            await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", port))
        except ConnectionRefusedError:
            sock.close()
            await asyncio.sleep(0.1)
        else:
            return await connect(sock, name, version=5 if not options else 4, **options)


async def retains(host, connect, topics, port=1883):
    """Wait until the broker of a host retains messages on these lamps and on no others."""
    async with asyncio.timeout(40):
        found = None
        while found != topics:
            client, found = await reach(host, connect, "curious", port), set()
            await client.subscribe("lamp/#")
            client.publish("$SYS/x", b"", qos=1)  # refused, so its answer shows that nothing else comes
            while (packet := await client.read())[0] >> 4 == 3:
                found.add(packet[1][2:8].decode())


async def retain(client, topic, payload):
    client.publish(topic, payload, retain=True, qos=1)
    await client.read()


@pytest.mark.lan
async def test_what_was_cleared_while_the_network_was_cut_does_not_come_back(lan, connect):
    here, there = hosts = lan(hosts=2).hosts
    for host in hosts:
        await host.start([sys.executable, "-m", "covey", "mqtt"])
    client = await reach(here, connect, "boss")
    await retain(client, "lamp/1", b"on")
    await retain(client, "lamp/2", b"on")
    await retains(there, connect, {"lamp/1", "lamp/2"})
    there.cut()
    await retain(client, "lamp/1", b"")
    await retain(await reach(there, connect, "other"), "lamp/3", b"on")
    await asyncio.sleep(10)  # they give each other up
    there.heal()
    for host in hosts:
        await retains(host, connect, {"lamp/2", "lamp/3"})


async def states(client):
    """Return the payloads that a client gets, without repetitions, until cancelled."""
    last = None
    while True:
        _, payload, _ = await client.message()
        if payload != last:
            yield (last := payload)


@pytest.mark.lan
async def test_a_device_moves_between_brokers_that_are_killed(lan, connect):
    host = lan(hosts=1).hosts[0]
    command = [sys.executable, "-m", "covey", "mqtt", "--port"]
    ports = (1883, 1884)
    brokers = {port: await host.start([*command, str(port)]) for port in ports}
    will = ("lamp/1", b"offline", 1, True)
    device = await reach(host, connect, "device", 1883, will=will)
    for lost, other in (ports, ports[::-1], ports):
        await retain(device, "lamp/1", b"online")
        await retains(host, connect, {"lamp/1"}, other)
        watcher = await reach(host, connect, "watcher", other)
        await watcher.subscribe("lamp/1")
        heard = states(watcher)
        assert await anext(heard) == b"online"
        brokers[lost].kill()
        assert await anext(heard) == b"offline"
        late = await reach(host, connect, "late", other)
        await late.subscribe("lamp/1")
        assert await late.message() == ("lamp/1", b"offline", True)
        device = await reach(host, connect, "device", other, will=will)
        await retain(device, "lamp/1", b"online")
        assert await anext(heard) == b"online"
        brokers[lost] = await host.start([*command, str(lost)])


@pytest.mark.lan
async def test_a_device_behind_a_cut_cable_is_online_again_when_it_is_mended(lan, connect):
    here, there = hosts = lan(hosts=2).hosts
    for host in hosts:
        await host.start([sys.executable, "-m", "covey", "mqtt"])
    device = await reach(here, connect, "device", will=("lamp/1", b"offline", 1, True))
    await retain(device, "lamp/1", b"online")
    await retains(there, connect, {"lamp/1"})
    watcher = await reach(there, connect, "watcher")
    await watcher.subscribe("lamp/1")
    heard = states(watcher)
    assert await anext(heard) == b"online"
    there.cut()
    assert await anext(heard) == b"offline"
    there.heal()
    assert await anext(heard) == b"online"
    for host in hosts:
        late = await reach(host, connect, "late")
        await late.subscribe("lamp/1")
        while (await late.message())[1] != b"online":
            pass
