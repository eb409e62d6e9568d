"""Several brokers that serve the same clients."""

import asyncio
import sys
import time

import pytest
from msgspec.msgpack import decode, encode
from msgspec.structs import replace

import covey
from covey.mesh.topics.publishing.session import Session
from covey.mqtt.cluster import wire
from covey.mqtt.protocol.packets import RESPONSE_TOPIC, field, packet
from covey.mqtt.sessions.access import Guest, OpenAccess
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import UNRESTRICTED
from tests.mesh.topics.ends import protocol_of
from tests.mqtt.helpers import meet
from tests.waiting import until

pytestmark = pytest.mark.integration


@pytest.fixture
async def brokers(serve):
    """Return the ports of two brokers that know each other, and their nodes."""
    (first, one), (second, other) = await serve("one"), await serve("other")
    await meet(serve, one, other)
    return first, second, one, other


def retained_at(serve, node, topic):
    """Return the payload that a broker retains."""
    known = serve.brokers[node].exchange.retention.messages.get(topic)
    return known and known.batch.payloads[0]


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
    await other.wait_subscribed("t/x", timeout=60)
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


async def test_the_newest_retained_message_counts_at_every_broker(brokers, serve, connect):
    first, second, *nodes = brokers

    async def all_retain(payload):
        await until(lambda: all(retained_at(serve, node, "lamp") == payload for node in nodes))

    one, other = await connect(first, "one"), await connect(second, "other")
    one.publish("lamp", b"on", retain=True, qos=1)
    await one.read()
    await all_retain(b"on")
    other.publish("lamp", b"off", retain=True, qos=1)
    await other.read()
    await all_retain(b"off")
    for port in (first, second):
        client = await connect(port, f"new{port}")
        await client.subscribe("lamp")
        assert await client.message() == ("lamp", b"off", True)
    one.publish("lamp", b"", retain=True, qos=1)
    await one.read()
    await all_retain(None)
    client = await connect(second, "last")
    await client.subscribe("lamp", "other")
    one.publish("other", b"no retained one came before")
    assert (await client.message())[0] == "other"


async def test_shared_subscriptions_span_brokers(brokers, serve, connect):
    first, second, one, _ = brokers
    workers = [await connect(port, f"w{port}") for port in (first, second)]
    for worker in workers:
        await worker.subscribe("$share/g/jobs")
    await one.wait_subscribed("jobs", 1, timeout=60)
    await serve.brokers[one].cluster.flush()
    boss = await connect(first, "boss")
    for number in range(10):
        boss.publish("jobs", b"%d" % number)
    assert [(await workers[0].message())[1] for _ in range(10)] == [b"%d" % number for number in range(10)]


class _Readers(OpenAccess):
    """Lets each client read the topics that its user name matches."""

    def admit(self, name, password):
        return Guest(name, replace(UNRESTRICTED, subscribe=Patterns((name,))) if name else UNRESTRICTED)


async def test_a_shared_message_goes_to_a_broker_whose_member_may_read_it(serve, connect, loopback):
    (first, one), (second, other) = [await serve(name, access=_Readers()) for name in ("one", "other")]
    await meet(serve, one, other)
    narrow, wide = await connect(first, "n", user="jobs/a"), await connect(second, "w", user="jobs/**")
    for worker in (narrow, wide):
        await worker.subscribe("$share/g/jobs/#")
    for node in (one, other):
        await serve.brokers[node].cluster.flush()
    boss = await connect(first, "boss")
    async with covey.Node("program", interface=loopback) as program:
        await program.wait_subscribed("jobs/b", 2)
        await one.wait_subscribed("jobs/b")
        for number in range(20):
            await program.publish("jobs/b", b"%d" % number)
            boss.publish("jobs/b", b"%d" % (20 + number))
        assert sorted([int((await wide.message())[1]) for _ in range(40)]) == [*range(40)]


async def test_brokers_take_over_the_retained_messages_of_a_lost_one_in_turn(serve, connect, loopback):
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

            async def is_kept(expected=((b"on", node.uuid),)):
                return tuple((one.data, one.sender.uuid) for one in await program.get("lamp")) == expected

            await until(is_kept)


async def test_a_session_moves_while_its_former_connection_is_open(brokers, connect):
    first, second, *_ = brokers
    former = await connect(first, "plug", clean=False)
    await former.subscribe("orders/#", qos=1)
    assert (await connect(second, "plug", clean=False)).connack[0] == 1
    await former.ended()


@pytest.mark.parametrize("qos", [1, 2])
async def test_a_client_that_moves_misses_nothing_and_gets_qos_2_once(brokers, serve, connect, qos):
    *ports, one, other = brokers
    mover = await connect(ports[0], "mover", clean=False)
    await mover.subscribe("orders", qos=qos)
    await mover.leave()
    boss, count = await connect(ports[0], "boss"), 0

    async def publish():
        nonlocal count
        while True:
            boss.publish("orders", b"%d" % count, qos=qos)
            count += 1
            await boss.read()
            if qos == 2:
                boss.send(b"\x62\2\0\1")
                await boss.read()
            await asyncio.sleep(0.002)

    publishing = asyncio.create_task(publish())
    for port in (ports[1], ports[0], ports[1]):  # It acknowledges nothing, so all messages move with it.
        mover = await connect(port, "mover", clean=False)
    publishing.cancel()
    got = []
    while len(set(got)) < count:
        first, content = await mover.read()
        assert first >> 1 & 3 == qos
        got.append(int(content[10:]))
        mover.send(b"\x40\2" + content[8:10] if qos == 1 else b"")
    assert list(dict.fromkeys(got)) == list(range(count))
    assert qos == 1 or len(got) == count
    assert [serve.brokers[node].accounts.dropped for node in (one, other)] == [0, 0]


@pytest.mark.parametrize("is_too_late", [False, True], ids=["delivered", "counted"])
async def test_a_session_moves_with_the_messages_of_a_publisher_that_hears_of_it_late(
    brokers, serve, connect, loopback, monkeypatch, is_too_late
):
    first, second, *nodes = brokers
    mover = await connect(first, "mover", clean=False)
    await mover.subscribe("orders", qos=1)
    async with covey.Node("program", interface=loopback) as program:
        await program.wait_subscribed("orders")
        await until(lambda: all(len(node.peers()) == 2 for node in nodes))
        await nodes[1].get("nothing")
        answer, unread = Session.receive, []

        def stalled(*arguments):
            if arguments[0] in program._running.topics.publisher.recipients:
                unread.append(arguments)
            else:
                answer(*arguments)

        monkeypatch.setattr(Session, "receive", stalled)
        if is_too_late:
            monkeypatch.setattr("covey.mqtt.exchange.ingress._SYNC_TIMEOUT", 0.05)
        moving = asyncio.create_task(connect(second, "mover", clean=False))
        await mover.ended()
        await asyncio.wait([moving], timeout=None if is_too_late else 0.3)
        await program.publish("orders", b"1")
        await until(lambda: unread)
        monkeypatch.setattr(Session, "receive", answer)
        for arguments in unread:
            answer(*arguments)
        if is_too_late:
            former = serve.brokers[nodes[0]]
            await until(lambda: not former.exchange.router.has_subscribers("orders"))
            assert former.accounts.dropped == 1
        else:
            assert await (await moving).message() == ("orders", b"1", False)


async def test_a_broker_warns_if_a_session_arrives_while_a_publisher_does_not_answer(
    brokers, connect, loopback, monkeypatch, caplog
):
    first, second, *nodes = brokers
    monkeypatch.setattr("covey.mqtt.exchange.ingress._SYNC_TIMEOUT", 0.05)
    await (await connect(first, "mover", clean=False)).subscribe("orders", qos=1)
    async with covey.Node("program", interface=loopback) as program:
        await program.wait_subscribed("orders")
        protocol = await until(lambda: protocol_of(nodes[1]._running.topics._subscribing, program.uuid))
        protocol.is_muted = True
        await connect(second, "mover", clean=False)
        assert "an unknown number of MQTT messages may be lost" in caplog.text


async def test_a_lagging_broker_does_not_repeat_a_qos_2_message_that_was_completed(brokers, serve, connect):
    first, second, one, other = brokers
    watcher, boss = await connect(second, "watcher"), await connect(first, "boss")
    mover = await connect(first, "mover", clean=False)
    await watcher.subscribe("orders")
    await mover.subscribe("orders", qos=2)
    await one.wait_subscribed("orders")
    for cover in serve.brokers[other].exchange.ingress._open:
        cover.task.cancel()  # Messages now stay in its queue.
    boss.publish("orders", b"once", qos=2)
    await mover.message()
    mover.send(b"\x70\2" + (await mover.read())[1])
    await mover.leave()
    await (await connect(second, "mover", clean=False)).sync()


async def test_the_answer_to_a_call_does_not_move_with_a_session(brokers, connect):
    first, second, one, other = brokers
    caller = await connect(first, "c", version=5, clean=False, expiry=60)
    await caller.subscribe("replies", qos=1)
    async with other.serve("secret", lambda _call: b"answer"):
        await one.wait_for_service("secret")
        await caller.ack("$call/secret/1", b"", properties={RESPONSE_TOPIC: "replies"})
        assert (await caller.read())[1].endswith(b"answer")
    caller = await connect(second, "c", version=5, clean=False, expiry=60)
    assert caller.connack[0] == 1
    await caller.sync()


async def test_qos_and_order_across_topics_are_preserved_between_brokers(brokers, connect):
    first, second, one, _ = brokers
    reader, writer = await connect(second, "reader", version=5), await connect(first, "writer")
    await reader.subscribe("a/#", "b/#", "+/x", qos=2)
    for topic in ("a/x", "b/y", "c/x"):
        await one.wait_subscribed(topic)
    sent = [(("a/x", "b/y", "c/x", "b/y")[number % 4], number % 3) for number in range(60)]
    for number, (topic, qos) in enumerate(sent):
        writer.publish(topic, b"%d" % number, qos=qos, identifier=number + 1)
    for number, (topic, qos) in enumerate(sent):
        first_byte, content = await reader.read()
        without_properties = b"\0%d" % number
        assert (content[2:5].decode(), first_byte >> 1 & 3) == (topic, qos)
        assert content[5 + 2 * bool(qos) :] == without_properties


async def test_packets_after_connect_are_processed_although_the_client_has_closed(brokers, connect):
    first, *_ = brokers
    reader = await connect(first, "reader")
    await reader.subscribe("temp")
    _, writer = await asyncio.open_connection("127.0.0.1", first)
    hello = packet(0x10, field("MQTT") + b"\4\2\0\0" + field("sensor"))
    writer.write(hello + packet(0x30, field("temp") + b"21.5") + b"\xe0\0")
    writer.close()
    assert await reader.message() == ("temp", b"21.5", False)


async def test_a_subscriber_of_a_new_broker_gets_each_retained_message_of_the_others_once(serve, connect):
    first, one = await serve("one")
    writer = await connect(first, "writer")
    for number in range(300):
        writer.publish(f"config/{number}", b"x", retain=True)
    await writer.sync()
    second, other = await serve("other")
    reader = await connect(second, "reader")
    await reader.subscribe("config/#")
    assert len({(await reader.message())[0] for _ in range(300)}) == 300
    await meet(serve, one, other)
    await until(lambda: len(serve.brokers[other].exchange.retention.messages) == 300)
    await one.wait_subscribed("config/end")
    writer.publish("config/end", b"")
    assert (await reader.message())[0] == "config/end"


async def test_a_late_will_does_not_replace_what_its_client_has_retained_elsewhere(brokers, serve, connect):
    first, second, one, other = brokers
    will = ("state", b"offline", 1, True)
    former = await connect(first, "plug", will=will)
    await serve.brokers[one].cluster.flush()
    # The first broker is stalled: it hears neither the claim nor that the client has connected elsewhere.
    serve.brokers[one].sessions.get = lambda _key: None
    device = await connect(second, "plug", will=will)
    await device.ack("state", b"online", retain=True)
    await until(lambda: retained_at(serve, one, "state") == b"online")
    await device.subscribe("state")
    assert await device.message() == ("state", b"online", True)
    former.abort()
    assert await device.message() == ("state", b"online", False)
    await until(lambda: [retained_at(serve, node, "state") for node in (one, other)] == [b"online"] * 2)


@pytest.mark.promise("invalid-data")
async def test_a_broker_takes_only_the_valid_statements_of_another(serve, connect, loopback):
    port, node = await serve()
    message = {
        "type": "retained",
        "topic": "old/1",
        "payload": b"1",
        "qos": 1,
        "properties": b"",
        "at": time.time(),
    }
    queued = {"topic": "q", "payload": b"waited", "qos": 1, "properties": b"", "expires_in": 0.0}
    session = {"client": "c", "wants": {"q": {"qos": 1}}, "received": [], "sent": {}, "dropped": 0}
    session["queue"] = [queued | {"first": 0x32, "ids": []}]
    received = []

    def update(call):
        received.extend(decode(call.data)["statements"])
        return encode(time.time())

    def hand_over(call):
        return encode(session if call.data == b"c" else None)

    async with (
        covey.Node("other", interface=loopback) as other,
        other.serve(wire.UPDATE, update),
        other.serve(wire.HOLD, hand_over),
        other.serve(wire.CLAIM, hand_over),
        other.serve(wire.TELL, lambda _: encode({"now": time.time(), "statements": [message], "next": 0})),
    ):

        async def send(statements):
            await other.call(wire.UPDATE, encode({"statements": statements}), peer=node.uuid)

        await until(lambda: retained_at(serve, node, "old/1"))
        with pytest.raises(covey.ServiceError, match="invalid update"):
            await send([message | {"topic": "bad", "at": float("nan")}])
        invalid = [{"properties": b"\xff"}, {"qos": 3}, {"topic": "a\0"}, {"topic": "$SYS/x"}]
        await send([message | {"topic": "bad"} | fields for fields in invalid])
        await send([message | {"topic": "old/2"}])
        assert retained_at(serve, node, "old/2")
        assert len(serve.brokers[node].exchange.retention.messages) == 2
        client = await connect(port, "c", clean=False)
        assert await client.message() == ("q", b"waited", False)
        await client.ack("new", b"x", retain=True)
        await until(lambda: any(statement.get("topic") == "new" for statement in received))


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
async def test_a_value_cleared_during_a_partition_does_not_come_back(lan, connect):
    here, there = hosts = lan(hosts=2).hosts
    for host in hosts:
        await host.start([sys.executable, "-m", "covey", "mqtt", "--trust", "open"])
    client = await reach(here, connect, "boss")
    await retain(client, "lamp/1", b"on")
    await retain(client, "lamp/2", b"on")
    await retains(there, connect, {"lamp/1", "lamp/2"})
    there.cut()
    await retain(client, "lamp/1", b"")
    await retain(await reach(there, connect, "other"), "lamp/3", b"on")
    await asyncio.sleep(10)  # each declares the other lost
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
    command = [sys.executable, "-m", "covey", "mqtt", "--trust", "open", "--port"]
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
async def test_a_device_behind_a_cut_cable_is_online_again_when_it_is_repaired(lan, connect):
    here, there = hosts = lan(hosts=2).hosts
    for host in hosts:
        await host.start([sys.executable, "-m", "covey", "mqtt", "--trust", "open"])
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
