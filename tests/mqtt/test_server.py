"""Clients of one broker, with and without other mesh nodes."""

import asyncio
import time

import pytest

import covey
from covey.mqtt.broker import ClientLimits
from covey.mqtt.protocol.packets import DISCONNECT_CODES, field, packet
from covey.mqtt.sessions import sessions
from covey.mqtt.sessions.access import SecretPasswords, password_of
from tests.waiting import until


@pytest.mark.integration
async def test_clients_of_both_versions_reach_each_other(serve, connect):
    port, _ = await serve()
    old, new = await connect(port, "old"), await connect(port, "new", version=5)
    await old.subscribe("t/+")
    await new.subscribe("t/#", qos=1)
    old.publish("t/1", b"hello")
    assert await new.message() == ("t/1", b"hello", False)
    new.publish("t/2", b"there")
    assert [await old.message() for _ in range(2)] == [("t/1", b"hello", False), ("t/2", b"there", False)]


@pytest.mark.integration
async def test_no_local_keeps_only_a_clients_own_messages_from_it(serve, connect):
    port, _ = await serve()
    one, other = await connect(port, "one", version=5), await connect(port, "other", version=5)
    await one.subscribe("t", options=4)
    await other.subscribe("t", options=4)
    one.publish("t", b"question")
    assert await other.message() == ("t", b"question", False)
    other.publish("t", b"answer")
    assert await one.message() == ("t", b"answer", False)


async def test_programs_of_the_mesh_and_clients_reach_each_other(serve, connect, loopback):
    port, _ = await serve()
    client = await connect(port, "esp32")
    await client.subscribe("cmd/#")
    async with covey.Node("program", interface=loopback) as node, node.subscribe("temp/") as readings:
        await node.wait_subscribed("cmd/x", timeout=60)
        await node.publish("cmd/lamp", {"on": True})
        assert await client.message() == ("cmd/lamp", b'{"on":true}', False)
        client.publish("temp/kitchen", b"21.5")
        async with asyncio.timeout(60):
            reading = await anext(readings)
        assert (reading.topic, reading.data) == ("temp/kitchen", b"21.5")


@pytest.mark.integration
async def test_overlapping_filters_bring_each_message_of_the_mesh_once(serve, connect, loopback):
    port, _ = await serve()
    client = await connect(port, "one")
    await client.subscribe("a/#", "a/b", "a/+")
    async with covey.Node("program", interface=loopback) as node:
        await node.wait_subscribed("a/b", timeout=60)
        for number in range(50):
            await node.publish("a/b", b"%d" % number)
        assert [await client.message() for _ in range(50)] == [("a/b", b"%d" % n, False) for n in range(50)]


@pytest.mark.integration
async def test_retained_messages_come_from_clients_and_from_the_mesh(serve, connect, loopback):
    port, _ = await serve()
    async with covey.Node("program", interface=loopback) as node:
        await node.publish("state/program", b"up", keep=True)
        first = await connect(port, "first")
        first.publish("state/first", b"up", retain=True, qos=1)
        await first.read()
        second = await connect(port, "second")
        await second.subscribe("state/#")
        got = {await second.message(), await second.message()}
        assert got == {("state/first", b"up", True), ("state/program", b"up", True)}
        kept = await node.get("state/")
        assert [message.data for message in kept if message.topic == "state/first"] == [b"up"]


@pytest.mark.integration
async def test_a_will_is_published_for_a_lost_client_but_not_after_disconnect(serve, connect):
    port, _ = await serve()
    watcher = await connect(port, "watcher")
    await watcher.subscribe("will/#")
    polite = await connect(port, "polite", will=("will/polite", b"lost", 0, False))
    await polite.close()
    lost = await connect(port, "lost", will=("will/lost", b"lost", 1, True))
    lost.abort()
    assert await watcher.message() == ("will/lost", b"lost", False)


@pytest.mark.integration
async def test_only_a_normal_disconnect_discards_the_will(serve, connect):
    port, _ = await serve()
    watcher = await connect(port, "watcher")
    await watcher.subscribe("will")
    for reason in sorted(DISCONNECT_CODES):
        client = await connect(port, "c", version=5, will=("will", bytes((reason,)), 0, False))
        client.send(packet(0xE0, bytes((reason,))))
        await client.ended()
    watcher.publish("will", b"")
    published = []
    while payload := (await watcher.message())[1]:
        published += payload
    assert published == sorted(DISCONNECT_CODES - {0})


@pytest.mark.integration
async def test_a_session_resumes_where_its_connection_broke(serve, connect):
    port, _ = await serve()
    client = await connect(port, "c", version=5, clean=False, expiry=100)
    assert client.connack[0] == 0
    await client.subscribe("t", qos=1)
    client.abort()
    other = await connect(port, "other")
    for number in range(3):
        other.publish("t", b"%d" % number, qos=1, identifier=number + 1)
        await other.read()
    client = await connect(port, "c", version=5, clean=False, expiry=100)
    assert client.connack[0] == 1
    assert [(await client.message())[1] for _ in range(3)] == [b"0", b"1", b"2"]


@pytest.mark.integration
async def test_the_will_of_a_replaced_connection_precedes_what_the_client_says_next(serve, connect):
    port, _ = await serve()
    watcher = await connect(port, "watcher")
    await watcher.subscribe("state")
    await connect(port, "device", will=("state", b"offline", 0, True))
    again = await connect(port, "device", will=("state", b"offline", 0, True))
    again.publish("state", b"online", retain=True)
    assert [(await watcher.message())[1] for _ in range(2)] == [b"offline", b"online"]


@pytest.mark.integration
async def test_shared_subscriptions_give_each_message_to_one_client(serve, connect):
    port, _ = await serve()
    workers = [await connect(port, f"w{number}", version=5) for number in range(2)]
    for worker in workers:
        await worker.subscribe("$share/group/jobs", qos=1)
    boss = await connect(port, "boss")
    for number in range(10):
        boss.publish("jobs", b"%d" % number)
    got = [[(await worker.message())[1] for _ in range(5)] for worker in workers]
    assert sorted(got[0] + got[1]) == sorted(b"%d" % number for number in range(10))


@pytest.mark.integration
async def test_clients_call_and_offer_services(serve, connect, loopback):
    port, _ = await serve()
    client = await connect(port, "client")
    await client.subscribe("$answer/+", "$error/+", "$serve/reverse/+")
    async with (
        covey.Node("program", interface=loopback) as node,
        node.serve("upper", lambda call: call.data.upper()),
    ):
        await node.wait_for_service("reverse", timeout=60)
        client.publish("$call/upper/7", b"hello")
        assert await client.message() == ("$answer/7", b"HELLO", False)
        client.publish("$call/nothing/8", b"")
        topic, reason, _ = await client.message()
        assert (topic, b"nothing" in reason) == ("$error/8", True)
        call = asyncio.create_task(node.call("reverse", b"abc", timeout=60))
        topic, data, _ = await client.message()
        client.publish(topic.replace("$serve/reverse", "$answer"), data[::-1])
        assert await call == b"cba"


async def test_a_secret_mesh_asks_for_passwords(serve, connect):
    secret, former = covey.Secret.generate(), []
    port, _ = await serve(secret=secret, access=SecretPasswords(secret, "covey", former.append))
    wrong = await connect(port, "a", user="lamp", password="guess")
    assert wrong.connack[1] == 4
    right = await connect(port, "a", user="lamp", password=password_of(secret, "covey", "lamp"))
    assert right.connack[1] == 0


@pytest.mark.integration
async def test_silent_clients_are_disconnected_and_others_learn_the_limits(serve, connect):
    port, _ = await serve(limits=ClientLimits(keep_alive=1))
    client = await connect(port, "c", version=5)
    assert b"\x13\0\1" in client.connack
    assert await client.ended() == b"\xe0\x01\x8d"


@pytest.mark.integration
async def test_a_slow_client_loses_the_oldest_messages(serve, connect):
    port, _ = await serve()
    away = await connect(port, "away", clean=False)
    await away.subscribe("t", qos=1)
    away.abort()
    boss = await connect(port, "boss")
    for number in range(10_050):
        boss.publish("t", b"%d" % number, qos=1, identifier=1)
    for _ in range(10_050):
        await boss.read()
    away = await connect(port, "away", clean=False)
    assert (await away.message())[1] == b"50"


@pytest.mark.integration
async def test_dashboards_read_the_brokers_status(serve, connect):
    port, _ = await serve()
    client = await connect(port, "dashboard")
    client.publish("t", b"x", qos=1, retain=True)
    await client.read()
    await client.subscribe("$SYS/#")
    values = {}
    while "$SYS/broker/bytes/sent" not in values:
        topic, value, is_retained = await client.message()
        assert is_retained
        values[topic] = value
    assert values["$SYS/broker/clients/connected"] == b"1"
    assert values["$SYS/broker/retained messages/count"] == b"1"
    assert values["$SYS/broker/messages/received"] == b"1"


async def test_excess_clients_are_refused_and_this_is_logged_once(serve, connect, monkeypatch, caplog):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 1)
    port, _ = await serve()
    await connect(port, "first")
    for version, reason in ((5, 0x97), (5, 0x97), (4, 3)):
        late = await connect(port, "late", version=version)
        assert late.connack[1] == reason
    await connect(port, "first")
    assert caplog.text.count("1 clients have a session here") == 1


async def test_the_session_that_has_been_offline_longest_makes_room(serve, connect, monkeypatch, caplog):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 3)
    port, node = await serve()
    connected = await connect(port, "connected", clean=False)
    for name in ("returns", "oldest", "returns"):
        await (await connect(port, name, clean=False)).leave()
    await connect(port, "new")
    assert {session.client for session in serve.brokers[node].sessions} == {"connected", "returns", "new"}
    assert "the offline client 'oldest' ends" in caplog.text
    await connected.sync()


@pytest.mark.integration
async def test_each_shared_group_has_its_own_turn(serve, connect):
    port, _ = await serve()
    workers = [await connect(port, f"w{number}") for number in range(4)]
    for number, worker in enumerate(workers):
        await worker.subscribe(f"$share/group{number // 2}/jobs")
    boss = await connect(port, "boss")
    for _ in range(6):
        await boss.ack("jobs", b"job")
    for worker in workers:
        assert [(await worker.message())[1] for _ in range(3)] == [b"job"] * 3
        await worker.sync()


async def test_calls_that_arrive_together_are_all_answered(serve, connect):
    port, _ = await serve()
    caller, provider = await connect(port, "caller"), await connect(port, "provider")
    await caller.subscribe("$answer/+")
    await provider.subscribe("$serve/upper/+")
    caller.send(b"".join(packet(0x30, field("$call/upper/1") + word) for word in (b"a", b"b", b"c")))
    for _ in range(3):
        topic, data, _ = await provider.message()
        provider.publish(topic.replace("$serve/upper", "$answer"), data.upper())
    assert sorted([(await caller.message())[1] for _ in range(3)]) == [b"A", b"B", b"C"]


async def test_a_failed_call_is_answered_on_its_response_topic(serve, connect):
    port, _ = await serve(settle=0)
    caller = await connect(port, "caller", version=5)
    await caller.subscribe("reply")
    caller.publish("$call/nothing/1", b"", properties={0x08: "reply"})
    _, content = await caller.read()
    assert content.startswith(field("reply"))
    assert field("error") + field("true") in content


async def test_a_service_can_be_withdrawn_and_offered_again_in_one_step(serve, connect, loopback):
    port, _ = await serve()
    client = await connect(port, "provider")
    offer, withdraw = (
        packet(0x82, b"\0\1" + field("$serve/x/+") + b"\0"),
        packet(0xA2, b"\0\1" + field("$serve/x/+")),
    )
    client.send(offer + withdraw + offer)
    async with covey.Node("program", interface=loopback) as node:
        await node.wait_for_service("x")
        client.send(withdraw)
        await until(lambda: "x" not in node.services())


@pytest.mark.integration
async def test_of_three_connections_only_the_last_stays_and_no_will_is_published(serve, connect):
    port, _ = await serve()
    watcher = await connect(port, "watcher")
    await watcher.subscribe("will")
    *former, last = [
        await connect(port, "c", clean=False, will=("will", b"lost", 0, False)) for _ in range(3)
    ]
    for client in former:
        await client.ended()
        client.abort()
    await last.ack("will", b"here")
    assert (await watcher.message())[1] == b"here"


@pytest.mark.integration
async def test_the_will_does_not_wait_until_a_silent_client_has_read(serve, connect):
    port, node = await serve()
    watcher, silent = (
        await connect(port, "watcher"),
        await connect(port, "c", keep_alive=600, will=("will", b"x", 0, False)),
    )
    await watcher.subscribe("will")
    await silent.subscribe("camera")
    connection = serve.brokers[node].sessions.get("c").outlet
    while not connection.is_congested:
        await watcher.ack("camera", bytes(1 << 20))
    connection.check_timeout(time.monotonic() + 1000)
    assert await watcher.message() == ("will", b"x", False)


@pytest.mark.integration
async def test_a_bridge_of_mosquitto_gets_retain_flags_and_not_its_own_messages(serve, connect):
    port, _ = await serve()
    will = ("$SYS/broker/connection/there/state", b"0", 1, True)
    bridge, client = await connect(port, "bridge", version=0x84, will=will), await connect(port, "client")
    await bridge.subscribe("#")
    await bridge.ack("from/there", b"x")
    await client.ack("from/here", b"y", retain=True)
    assert await bridge.message() == ("from/here", b"y", True)


async def test_mqtt_31_may_mark_a_repeated_pubrel(serve):
    port, _ = await serve()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(packet(0x10, field("MQIsdp") + b"\3\2\0\0" + field("old")) + b"\x6a\2\0\7")
    assert await reader.readexactly(8) == b"\x20\2\0\0\x70\2\0\7"
    writer.close()


@pytest.mark.integration
async def test_mqtt_5_learns_that_nobody_subscribes(serve, connect):
    port, _ = await serve()
    writer, reader = await connect(port, "writer", version=5), await connect(port, "reader")
    assert await writer.ack("t", b"x") == 0x10
    await reader.subscribe("t")
    assert await writer.ack("t", b"x") == 0
