"""Persistent sessions that outlive their broker."""

import asyncio
import random
import shutil
import sqlite3
import time
from contextlib import closing
from pathlib import Path

import pytest

from covey.errors import ResourceError
from covey.mqtt.broker import ClientLimits
from covey.mqtt.protocol.messages import Batch
from covey.mqtt.protocol.packets import PUBACK, PUBCOMP, PUBREC
from covey.mqtt.sessions.access import (
    CertifiedGuests,
    Guest,
    OpenAccess,
    SecretPasswords,
    key_of,
    password_of,
)
from covey.mqtt.sessions.accounting import Accounts
from covey.mqtt.sessions.session import ClientRoute, ClientSession, SessionJournal
from covey.mqtt.store import file as broker_file
from covey.mqtt.store.schema import migrate
from covey.mqtt.store.sessions import SessionUpdate, read_sessions
from covey.security.secret import Secret
from covey.security.sodium import public_key_of
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import UNRESTRICTED, Permissions
from tests.mqtt.helpers import meet
from tests.waiting import until


@pytest.fixture
def store(tmp_path):
    return str(tmp_path / "broker.db")


def rows(store, table):
    with closing(sqlite3.connect(store)) as database:
        return database.execute(f"SELECT count(*) FROM {table}").fetchone()[0]


def is_resumed(client):
    return bool(client.connack[0])


async def leave_session(connect, port, name="logger", **options):
    client = await connect(port, name, clean=False, **options)
    await client.subscribe("#", qos=2)
    await client.leave()


@pytest.mark.integration
@pytest.mark.parametrize("end", ["stop", "crash"])
async def test_a_session_keeps_its_subscriptions_and_messages(serve, connect, store, end):
    port, node = await serve(store=store, commit_interval=3600)
    logger = await connect(port, "logger", clean=False)
    await logger.subscribe("meter/#", qos=1)
    meter = await connect(port, "meter")
    await meter.ack("meter/a", b"acknowledged")
    await logger.message()
    await logger.sync()
    await meter.ack("meter/a", b"in flight")
    await logger.read()
    if end == "crash":
        await meter.ack("door", b"open", retain=True)
        await serve.files[node].wait_written("door")  # The sessions share its transaction.
        store = await asyncio.to_thread(copy_of, store)
    await serve.stops[node]()

    port, node = await serve(store=store)
    await (await connect(port, "meter")).ack("meter/b", b"queued")
    await serve.stops[node]()

    port, node = await serve(store=store)
    logger = await connect(port, "logger", clean=False)
    assert is_resumed(logger)
    assert [(await logger.message())[1] for _ in range(2)] == [b"in flight", b"queued"]
    await logger.sync()
    await serve.stops[node]()
    assert rows(store, "batches") == rows(store, "deliveries") == 0


@pytest.mark.integration
@pytest.mark.parametrize(
    ("is_idle", "downtime", "survives"), [(False, 400, True), (False, 440, False), (True, 440, True)]
)
async def test_messages_in_flight_at_a_crash_expire_with_their_session(
    serve, connect, store, is_idle, downtime, survives
):
    port, node = await serve(store=store, commit_interval=300)
    bridge = await connect(port, "bridge", clean=False, version=5, expiry=120)
    await bridge.subscribe("cmd/#", qos=1)
    panel = await connect(port, "panel")
    if not is_idle:
        await panel.ack("cmd/move", b"left")
        await bridge.read()
    await panel.ack("door", b"open", retain=True)
    await serve.files[node].wait_written("door")
    store = await asyncio.to_thread(copy_of, store)
    await serve.stops[node]()
    with closing(sqlite3.connect(store)) as database, database:
        database.execute("UPDATE broker SET written_at = written_at - ?", (downtime,))

    port, node = await serve(store=store, commit_interval=300)
    assert is_resumed(await connect(port, "bridge", clean=False, version=5, expiry=120)) == survives


def copy_of(store):
    """Return what a crash would leave."""
    for suffix in ("", "-wal"):
        shutil.copy(store + suffix, f"{store}.copy{suffix}")
    return f"{store}.copy"


@pytest.mark.integration
async def test_an_unfinished_exchange_with_qos_2_delivers_its_message_once(serve, connect, store):
    port, node = await serve(store=store)
    await leave_session(connect, port)
    for _ in range(2):
        meter = await connect(port, "meter", clean=False)
        meter.publish("meter", b"1", qos=2, identifier=7)
        await meter.read()
        await serve.stops[node]()
        port, node = await serve(store=store)
    logger = await connect(port, "logger", clean=False)
    assert await logger.message() == ("meter", b"1", False)
    assert (await logger.read())[0] == 0x62
    await logger.sync()


@pytest.mark.integration
async def test_a_message_for_many_sessions_is_stored_once_and_leaves_with_the_last(serve, connect, store):
    port, node = await serve(store=store)
    for name in "abc":
        await leave_session(connect, port, name)
    await (await connect(port)).ack("meter", b"1")
    await serve.stops[node]()
    assert (rows(store, "batches"), rows(store, "deliveries")) == (1, 3)
    port, node = await serve(store=store)
    for name in "abc":
        await connect(port, name, clean=True)
    await serve.stops[node]()
    assert [rows(store, table) for table in ("sessions", "progress", "deliveries", "batches")] == [0] * 4


@pytest.mark.integration
async def test_an_idle_broker_writes_nothing(serve, connect, store):
    port, node = await serve(store=store)
    await leave_session(connect, port)
    await (await connect(port)).ack("meter", b"1", retain=True)
    await serve.stops[node]()
    port, node = await serve(store=store, commit_interval=0.01)
    broker = serve.brokers[node]
    assert not broker.exchange.retention.messages.changed
    assert not broker.sessions.journal.changes.added
    await until(lambda: not broker.sessions.journal.changes)
    unwritten = broker.sessions.journal.changes
    await asyncio.sleep(0.1)
    assert broker.sessions.journal.changes is unwritten  # Each write takes it.


@pytest.mark.integration
async def test_a_session_expires_while_its_broker_is_down(serve, connect, store, caplog):
    port, node = await serve(store=store, limits=ClientLimits(expiry=0.01))
    await (await connect(port, "logger", clean=False)).subscribe("#", qos=1)
    await leave_session(connect, port, "patient", version=5, expiry=3600)
    await (await connect(port)).ack("meter", b"1")
    await serve.stops[node]()
    await asyncio.sleep(0.1)
    port, node = await serve(store=store)
    assert not is_resumed(await connect(port, "logger", clean=False))
    assert is_resumed(await connect(port, "patient", clean=False, version=5, expiry=3600))
    assert "has expired: 'logger'" in caplog.text


def passwords(secret):
    return SecretPasswords(secret, "lab", print), password_of(secret, "lab", "lamp")


def guests(permissions):
    return CertifiedGuests({public_key_of(key_of(b"lamp")): permissions}.get), "lamp"


OPEN = OpenAccess(), ""
SECRET = passwords(Secret.generate())
GUEST = guests(UNRESTRICTED)
LAMPS = Patterns(("lamp/**",))


@pytest.mark.integration
@pytest.mark.parametrize(
    ("before", "after", "topics"),
    [
        (SECRET, SECRET, ["door/1", "lamp/1"]),
        (SECRET, passwords(Secret.generate()), None),
        (SECRET, OPEN, None),
        (OPEN, SECRET, ["door/1", "lamp/1"]),
        (GUEST, GUEST, ["door/1", "lamp/1"]),
        (GUEST, guests(Permissions(subscribe=LAMPS)), ["lamp/1"]),
        (GUEST, guests(None), None),
    ],
    ids=["same secret", "new secret", "opened", "protected", "same guest", "restricted", "revoked"],
)
async def test_a_restored_session_passes_the_present_checks(serve, connect, store, before, after, topics):
    access, password = before
    port, node = await serve(store=store, access=access)
    await leave_session(connect, port, user="lamp", password=password)
    writer = await connect(port, user="lamp", password=password)
    for topic in ("door/1", "lamp/1"):
        await writer.ack(topic, b"1")
    await serve.stops[node]()
    access, password = after
    port, node = await serve(store=store, access=access)
    assert len(serve.brokers[node].sessions) == (topics is not None)
    if topics:
        logger = await connect(port, "logger", clean=False, user="lamp", password=password)
        assert [(await logger.message())[0] for _ in topics] == topics
        await logger.sync()
    await serve.stops[node]()
    assert rows(store, "deliveries") == 0


@pytest.mark.integration
async def test_a_session_is_stored_only_by_the_broker_that_it_has_moved_to(serve, connect, store):
    first_port, first = await serve("first", store=store)
    second_port, second = await serve("second", store=f"{store}2")
    await meet(serve, first, second)
    await leave_session(connect, first_port)
    await (await connect(first_port)).ack("meter", b"1")
    await (await connect(second_port, "logger", clean=False)).read()
    for node in (first, second):
        await serve.stops[node]()
    assert (rows(store, "sessions"), rows(store, "deliveries")) == (0, 0)
    port, _ = await serve(store=f"{store}2")
    assert await (await connect(port, "logger", clean=False)).message() == ("meter", b"1", False)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("days", "is_alone", "is_kept"), [(2, False, False), (2, True, True), (0.5, False, True)]
)
async def test_an_old_file_yields_its_retained_messages_to_running_brokers(
    serve, connect, store, days, is_alone, is_kept
):
    port, node = await serve(store=store)
    await (await connect(port)).ack("pump", b"on", retain=True)
    await leave_session(connect, port)
    await serve.stops[node]()
    with closing(sqlite3.connect(store, isolation_level=None)) as database:
        database.execute("UPDATE broker SET written_at = ?", (time.time() - days * 86400,))
    if not is_alone:
        _, other = await serve("other")
        await until(lambda: "$covey/mqtt/tell" in other.own_services)
    _, node = await serve(store=store)
    broker = serve.brokers[node]
    assert len(broker.exchange.retention.messages) == is_kept
    assert len(broker.sessions) == 1
    await serve.stops[node]()
    assert rows(store, "retained") == is_kept
    assert is_kept or rows(f"{store}.old", "retained") == 1


@pytest.mark.integration
@pytest.mark.parametrize("damage", ["text", "truncated", "row"])
async def test_a_damaged_default_file_is_set_aside(serve, connect, store, caplog, damage):
    port, node = await serve(store=store, is_default=True)
    await leave_session(connect, port)
    await serve.stops[node]()
    if damage == "row":
        with closing(sqlite3.connect(store, isolation_level=None)) as database:
            database.execute("UPDATE sessions SET content = x'c1'")
    else:
        content = await asyncio.to_thread(Path(store).read_bytes)
        await asyncio.to_thread(
            Path(store).write_bytes, b"text" * 100 if damage == "text" else content[:5000]
        )
    with pytest.raises(ResourceError):
        await serve(store=store)
    _, node = await serve(store=store, is_default=True)
    assert not serve.brokers[node].sessions
    (record,) = [record for record in caplog.records if record.levelname == "ERROR"]
    assert f"{store}.damaged" in record.getMessage()
    caplog.clear()


@pytest.mark.integration
async def test_a_default_file_is_not_shared_and_needs_a_folder(serve, store, monkeypatch, caplog):
    monkeypatch.setattr(broker_file, "_LOCK_TIMEOUT", 0)
    await serve(store=store, is_default=True)
    await serve("second", store=store, is_default=True)
    assert "broker-2.db" in caplog.text
    with pytest.raises(ResourceError, match=r"--store.*--no-store"):
        await serve("third", store=f"{store}/folder/broker.db", is_default=True)


class _Outlet:
    max_packet = 0
    aliases = None

    def has_room(self, size):
        return True

    def send(self, data):
        pass


def _state(session):
    def plain(pending):
        return pending and (pending.batch.payloads, pending.first, pending.ids)

    sent = [(identifier, plain(pending)) for identifier, pending in session.unacknowledged().items()]
    return sent, [*map(plain, session.queued())], session.waiting_memory


@pytest.mark.parametrize("seed", range(5))
def test_the_file_matches_the_session_after_any_changes_and_failed_writes(seed, monkeypatch):
    monkeypatch.setattr("covey.mqtt.sessions.session.MAX_QUEUED", 20)
    chance, journal = random.Random(seed), SessionJournal()
    session = ClientSession("logger", Guest(""), Accounts())
    session.window = 4
    session.start_journal(journal)
    unwritten = None
    with closing(sqlite3.connect(":memory:")) as database:
        migrate(database, ":memory:", 0.0)
        for step in range(500):
            action = chance.choice(["publish", "acknowledge", "acknowledge", "toggle", "write", "fail"])
            if action == "publish":
                payloads = [b"%d.%d" % (step, index) for index in range(chance.randint(1, 6))]
                route = ClientRoute(session, 2, no_local=False, as_published=False, ids=(step + 1,))
                session.deliver(Batch("a", payloads, chance.randint(1, 2)), route, is_replay=step % 7 == 0)
            elif action == "acknowledge" and (sent := session.unacknowledged()):
                identifier, pending = chance.choice([*sent.items()])
                session.handle_ack(
                    PUBCOMP if pending is None else (PUBACK, PUBREC)[pending.qos - 1], identifier
                )
            elif action == "toggle":
                session.outlet = None if session.outlet else _Outlet()
                session.flush()
            elif unwritten is not None:
                journal.put_back(unwritten)
                unwritten = None
            elif action == "fail":
                unwritten = journal.take()
            elif action == "write":
                SessionUpdate(journal.take(), journal).write(database.cursor())
                (stored,) = read_sessions(database, SessionJournal())
                restored = ClientSession("logger", Guest(""), Accounts())
                restored.restore(SessionJournal(), stored.serial, stored.progress, stored.deliveries)
                assert _state(restored) == _state(session)
                assert database.execute("SELECT count(*) FROM batches").fetchone() == (
                    len(stored.deliveries),
                )
