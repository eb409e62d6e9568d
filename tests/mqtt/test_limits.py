"""Limits count memory, unauthenticated clients cost little, and no accepted message is lost without being counted."""

import asyncio
import gc
import random
import time
import tracemalloc
from contextlib import suppress
from uuid import UUID

import pytest

import covey
from covey.messaging.admission import BURST
from covey.mqtt import broker as broker_module
from covey.mqtt import buffers, connection
from covey.mqtt.broker import ClientLimits
from covey.mqtt.connection import CONNECT_TIMEOUT
from covey.mqtt.exchange.retention import retained
from covey.mqtt.protocol.messages import Batch
from covey.mqtt.protocol.packets import (
    ALIAS,
    PUBACK,
    PUBCOMP,
    PUBREC,
    USER,
    PacketRefused,
    field,
    packet,
    varint,
)
from covey.mqtt.protocol.requests import Options
from covey.mqtt.sessions import accounting, admission, router, session, sessions
from covey.mqtt.sessions.access import Guest, SecretPasswords, password_of
from covey.mqtt.sessions.accounting import Accounts
from covey.mqtt.sessions.session import ClientRoute, ClientSession, Subscription
from tests.waiting import until

NAMES = {
    "short": lambda number: f"device/{number}/state",
    "deep": lambda number: f"{number}" + "/" * 199,
    "long": lambda number: f"{number}".ljust(20_000, "x"),
    "wide": lambda number: f"{number}\U0001f4a1".ljust(5000, "x"),
}
LIMIT = 1 << 20


def memory_of(fill):
    """Return the bytes that stay allocated for what a function returns."""
    gc.collect()
    tracemalloc.start()
    try:
        kept = fill()  # noqa: F841 - it must be alive for the measurement
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


@pytest.mark.promise("limits")
@pytest.mark.integration
@pytest.mark.parametrize("name", NAMES.values(), ids=NAMES)
@pytest.mark.parametrize("table", ["retained", "cleared", "subscriptions", "routes", "queue"])
def test_a_full_table_takes_no_more_memory_than_its_limit(monkeypatch, table, name):
    monkeypatch.setattr(retained, "MAX_RETAINED_BYTES", LIMIT)
    monkeypatch.setattr(retained, "_MAX_CLEARED_BYTES", LIMIT)
    monkeypatch.setattr(router, "MAX_SESSION_BYTES", LIMIT)
    monkeypatch.setattr(router, "_CACHE_BYTES", LIMIT)
    monkeypatch.setattr(session, "MAX_QUEUED_BYTES", LIMIT)

    def fill():
        accounts = Accounts()
        store, index, client = (
            retained.RetainedMessages(),
            router.Router(accounts, lambda *_: True),
            ClientSession("c", Guest(""), accounts),
        )
        for number in range(1500 if len(name(0)) < 100 else 300):
            batch = Batch(name(number), [b"x"], 1, properties=bytes(1000))
            if table == "retained" and store.has_room(batch):
                store.put(batch, 1.0, UUID(int=1))
            elif table == "cleared":
                store.clear(batch.topic, 1.0)
            elif table == "subscriptions":
                with suppress(PacketRefused):
                    index.add(batch.topic, Subscription(client, batch.topic, Options(1), wants_retained=True))
            elif table == "routes":
                index.route(batch)
            elif table == "queue":
                client.deliver(batch, ClientRoute(client, 1, False, False, ()))
        return store, index, client

    assert memory_of(fill) < 1.1 * LIMIT


class Wire:
    """Stands in for a connection."""

    address, aliases, is_congested = "", None, False

    def __init__(self, max_packet):
        self.max_packet = max_packet

    def has_room(self, _size):
        return not self.is_congested

    def send(self, _data):
        pass


@pytest.mark.parametrize("seed", range(10))
def test_every_message_is_sent_or_counted_and_its_memory_is_released(monkeypatch, seed):
    monkeypatch.setattr(session, "MAX_QUEUED", 20)
    monkeypatch.setattr(session, "MAX_QUEUED_BYTES", 30_000)
    rng, accounts, offered = random.Random(seed), Accounts(), 0
    client = ClientSession("c", Guest(""), accounts)
    client.window, client.outlet = 5, Wire(rng.choice([0, 500]))

    def acknowledge():
        identifier, pending = rng.choice(list(client.unacknowledged().items()))
        kind = PUBCOMP if pending is None else PUBACK if pending.first & 2 else PUBREC
        if kind == PUBACK and rng.random() < 0.5:
            client.handle_pubacks([identifier])
        else:
            client.handle_ack(kind, identifier)

    for _ in range(400):
        if rng.random() < 0.5:
            payloads = [bytes(rng.choice([0, 10, 1000])) for _ in range(rng.choice([1, 1, 8]))]
            offered += len(payloads)
            route = ClientRoute(client, 2, False, False, ())
            client.deliver(Batch("t", payloads, rng.randrange(3)), route, is_replay=rng.random() < 0.1)
        elif rng.random() < 0.2:
            client.outlet.is_congested ^= True
            client.flush()
        elif client.unacknowledged():
            acknowledge()
    client.outlet.is_congested = False
    client.flush()
    while client.waiting:
        acknowledge()
    assert accounts.sent + accounts.dropped == offered
    assert (accounts.queue_bytes, client.waiting_memory) == (0, 0)


@pytest.mark.integration
async def test_all_memory_is_released_when_clients_have_gone(serve, connect):
    port, node = await serve()
    broker, rng = serve.brokers[node], random.Random(1)
    clients = [await connect(port, f"c{number % 7}", will=("w", b"x", 1, False)) for number in range(10)][3:]
    for _ in range(100):
        name = rng.choice(["", "$share/g/"]) + "/".join(rng.choices("ab+", k=rng.randint(1, 4)))
        await rng.choice(clients).subscribe(name, qos=1)
    clients[0].publish("a/b", b"x", qos=1)
    for client in clients:
        client.abort()
    await until(lambda: not broker.connections)
    assert (broker.accounts.state_bytes, broker.accounts.queue_bytes, len(broker.sessions)) == (0, 0, 0)


@pytest.mark.integration
@pytest.mark.parametrize("version", [4, 5])
async def test_refusals_are_counted_and_mqtt_5_learns_why(serve, connect, monkeypatch, caplog, version):
    monkeypatch.setattr(retained, "MAX_RETAINED_BYTES", 10_000)
    port, node = await serve()
    client, broker = await connect(port, "c", version=version), serve.brokers[node]
    assert await client.ack("t", b"small", retain=True) == 0
    assert await client.ack("t", bytes(10_000), retain=True) == (0x97 if version == 5 else 0)
    assert broker.exchange.retention.messages.get("t").batch.payloads == [b"small"]
    assert broker.status.values()["publish/messages/dropped"] == 1
    assert "no room for more retained messages" in caplog.text


@pytest.mark.integration
async def test_properties_that_the_mesh_cannot_carry_are_refused(serve, connect):
    port, _ = await serve()
    client = await connect(port, "c", version=5)
    assert await client.ack("t", b"x", properties={USER: [("k", "v" * 4000)]}) < 0x80
    assert await client.ack("t", b"x", properties={USER: [("k", "v" * 5000)]}) == 0x97


async def test_subscriptions_beyond_the_limit_are_refused(serve, connect, monkeypatch):
    monkeypatch.setattr(accounting, "MAX_STATE_BYTES", 20_000)
    port, _ = await serve()
    client = await connect(port, "c", version=5)
    codes = await client.subscribe(*(f"t/{number}" for number in range(50)))
    assert (codes[0], codes[-1]) == (0, 0x97)


@pytest.mark.integration
async def test_a_client_that_does_not_read_has_bounded_queues(serve, connect, monkeypatch):
    monkeypatch.setattr(session, "MAX_QUEUED_BYTES", 8 << 20)
    monkeypatch.setattr(session, "_MAX_UNACKNOWLEDGED_BYTES", 4 << 20)
    port, node = await serve()
    slow, camera = await connect(port, "slow", version=5), await connect(port, "camera")
    await slow.subscribe("frames", qos=1)
    for number in range(40):
        await camera.ack("frames", bytes([number]) * (1 << 20))
    accounts = serve.brokers[node].accounts
    assert accounts.queue_bytes <= 8 << 20
    got = [(await slow.message())[1][0] for _ in range(40 - accounts.dropped)]
    assert (got, got[-1]) == (sorted(got), 39)


@pytest.mark.promise("limits")
@pytest.mark.integration
async def test_the_queues_of_all_clients_together_are_bounded(serve, connect, monkeypatch):
    for module in (sessions, broker_module):
        monkeypatch.setattr(module, "MAX_QUEUE_BYTES", 100_000)
    port, node = await serve()
    boss, accounts = await connect(port, "boss"), serve.brokers[node].accounts
    for number in range(10):
        absent = await connect(port, f"c{number}", clean=False)
        await absent.subscribe(f"t/{number}", qos=1)
        await absent.leave()
        await boss.ack(f"t/{number}", bytes(30_000))
    await until(lambda: accounts.queue_bytes <= 100_000)
    assert accounts.dropped + sum(session.waiting for session in serve.brokers[node].sessions) == 10


@pytest.mark.integration
@pytest.mark.parametrize(("qos", "count", "size"), [(1, 1500, 1), (0, 16, 1 << 20)])
async def test_all_retained_messages_arrive_as_the_client_reads(
    serve, connect, monkeypatch, qos, count, size
):
    monkeypatch.setattr(session, "MAX_QUEUED", 100)
    port, _ = await serve()
    writer, reader = await connect(port, "writer"), await connect(port, "reader")
    for number in range(count):
        await writer.ack(f"t/{number}", bytes(size), retain=True)
    await reader.subscribe("t/#", qos=qos)
    await writer.ack("t/0", b"newer", retain=True)
    got = [await reader.message() for _ in range(count + 1)]
    assert len({topic for topic, _, is_retained in got if is_retained}) == count
    assert got[-1] == ("t/0", b"newer", False)


@pytest.fixture
async def protected(serve):
    """Return the port, node and broker of a mesh with a secret, and the login of a client."""
    secret = covey.Secret.generate()
    port, node = await serve(secret=secret, access=SecretPasswords(secret, "covey", lambda _name: None))
    return port, node, serve.brokers[node], {"user": "lamp", "password": password_of(secret, "covey", "lamp")}


@pytest.mark.promise("limits")
async def test_wrong_passwords_are_counted_and_reported_briefly(protected, connect, caplog):
    port, node, broker, _ = protected
    for number in range(30):
        name = f"{number}; touch x".ljust(20_000, "x")
        assert (await connect(port, "c", user=name, password="wrong")).connack[1] == 4
    assert node.statistics().offences["handshake"] == 30
    assert len(caplog.text) < 3000
    assert "touch" not in caplog.text
    for _ in range(BURST):
        broker.admission.failed("192.0.2.1")
    assert (broker.admission.admits("192.0.2.1"), broker.admission.admits("192.0.2.2")) == (False, True)


@pytest.mark.promise("limits")
async def test_unfinished_connects_have_a_memory_budget_and_a_deadline(protected, connect, monkeypatch):
    monkeypatch.setattr(admission, "_SHARED_BYTES", 100_000)
    port, _, broker, login = protected
    writers = [(await asyncio.open_connection("127.0.0.1", port))[1] for _ in range(5)]
    await until(lambda: len(broker.connections) == 5)
    for writer in writers:
        writer.write(b"\x10" + varint(200_000) + bytes(45_000))
    await until(lambda: len(broker.connections) <= 2)
    client = await connect(port, "c", **login)
    for client_connection in list(broker.connections):
        client_connection.check_timeout(time.monotonic() + CONNECT_TIMEOUT + 1)
    await until(lambda: len(broker.connections) == 1)
    await client.sync()
    for writer in writers:
        writer.close()


async def test_a_packet_with_huge_properties_ends_the_connection(serve, connect):
    port, _ = await serve()
    client = await connect(port, "c", version=5)
    properties = (b"\x26" + field("") + field("")) * 60_000
    client.send(packet(0x30, field("t") + varint(len(properties)) + properties))
    assert await client.ended() == b"\xe0\x01\x95"


@pytest.fixture
def small_buffers(monkeypatch):
    monkeypatch.setattr(buffers, "MAX_BUFFER_BYTES", 4 << 20)
    monkeypatch.setattr(buffers, "MAX_BUFFER_BYTES_HARD", 0)
    monkeypatch.setattr(broker_module, "_CHECK_INTERVAL", 0.02)
    return ClientLimits(largest=9 << 20)  # The hard limit is 40 MiB.


def buffered(broker):
    return sum(connection.buffered() for connection in broker.connections)


@pytest.mark.integration
@pytest.mark.parametrize("qos", [0, 1])
async def test_a_large_message_waits_for_room_and_reaches_every_subscriber(
    serve, connect, small_buffers, qos
):
    port, node = await serve(limits=small_buffers)
    devices, boss = [await connect(port, f"d{number}") for number in range(10)], await connect(port, "boss")
    for device in devices:
        await device.subscribe("firmware", qos=qos)
    await boss.subscribe("progress")
    await boss.ack("firmware", bytes(8 << 20))
    assert buffered(serve.brokers[node]) < 17 << 20
    boss.publish("progress", b"small messages do not wait")
    await boss.message()
    for _, payload, _ in await asyncio.gather(*(device.message() for device in devices)):
        assert len(payload) == 8 << 20


@pytest.mark.integration
async def test_clients_that_do_not_read_make_room_for_others(
    serve, connect, small_buffers, monkeypatch, caplog
):
    port, node = await serve(limits=small_buffers)
    deaf, boss = [await connect(port, f"d{number}") for number in range(3)], await connect(port, "boss")
    for client in deaf:
        await client.subscribe("frames")
    for _ in range(2):
        await boss.ack("frames", bytes(8 << 20))
    assert serve.brokers[node].buffers._waiting
    monkeypatch.setattr(buffers, "_STALL", 0.0)
    await until(lambda: not serve.brokers[node].buffers._waiting)
    assert "the buffers of all clients are full" in caplog.text
    await boss.sync()


@pytest.mark.integration
@pytest.mark.parametrize("filler", ["incomplete packet", "aliases"])
async def test_input_from_all_clients_takes_bounded_memory(serve, connect, small_buffers, filler):
    port, node = await serve(limits=small_buffers)
    broker, sensor = serve.brokers[node], await connect(port, "sensor")
    for number in range(8):
        client = await connect(port, f"c{number}", version=5)
        if filler == "aliases":
            for alias in range(1, 33):
                client.publish("\U0001f4a1".ljust(60_000, "x"), b"", properties={ALIAS: alias})
        else:
            client.send(b"\x30" + varint(9 << 20) + bytes(8 << 20))
    await until(lambda: broker.buffers.measure() or len(broker.sessions) < 9)
    await until(lambda: broker.buffers.measure() or buffered(broker) <= 40 << 20)
    await sensor.sync()


async def test_the_packet_identifiers_of_an_absent_client_are_counted(serve, connect):
    port, node = await serve()
    client, accounts = await connect(port, "c", clean=False), serve.brokers[node].accounts
    before = accounts.state_bytes
    for number in range(1, 101):
        client.publish("t", b"", qos=2, identifier=number)
    await client.leave()
    assert accounts.state_bytes >= before + 100 * 60
    await connect(port, "c")
    assert accounts.state_bytes == before


async def test_a_service_whose_name_is_too_long_is_refused(serve, connect):
    client = await connect((await serve())[0], "c", version=5)
    assert await client.subscribe(f"$serve/{'x' * 255}/+", f"$serve/{'x' * 256}/+") == b"\0\x8f"


async def test_the_names_of_shared_subscriptions_are_bounded(serve, connect, monkeypatch):
    monkeypatch.setattr(router, "MAX_GROUP_BYTES", 1000)
    port, _ = await serve()
    names = [f"$share/g{number}/t" for number in range(5)]
    for _ in range(2):  # The second connection ends the first session.
        client = await connect(port, "c", version=5)
        assert list(await client.subscribe(*names, "t")) == [0, 0, 0, 0, 0x97, 0]


async def test_a_client_with_expensive_requests_does_not_hold_up_others(serve, connect, monkeypatch):
    monkeypatch.setattr(connection, "_MAX_TURN", -1.0)
    port, node = await serve()
    greedy, other = await connect(port, "greedy"), await connect(port, "other")
    await other.ack("t", b"x", retain=True)
    greedy.send(packet(0x82, b"\0\1" + (field("#") + b"\0") * 3) * 500 + b"\xc0\0")
    assert (await greedy.read())[0] == 0x90
    await other.sync()
    assert serve.brokers[node].accounts.sent < 500
    assert [(await greedy.read())[0] for _ in range(1000)] == [0x31, 0x90] * 499 + [0x31, 0xD0]
