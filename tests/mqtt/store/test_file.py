"""The file of a broker, and the retained messages in it."""

import asyncio
import shutil
import sqlite3
import subprocess
import sys
import threading
import time
from contextlib import closing
from uuid import UUID

import pytest

import covey
from covey.errors import ResourceError
from covey.mqtt.exchange.retention.retained import RetainedMessages
from covey.mqtt.protocol.messages import Batch
from covey.mqtt.store import file as broker_file
from covey.mqtt.store.file import BrokerFile
from covey.util.unexpected import stop_task
from tests.marks import not_on_windows
from tests.mesh.topics.storage.test_store import full_disk
from tests.waiting import until


async def is_never():
    return False


async def say(client, topic, payload, **options):
    client.publish(topic, payload, qos=1, retain=True, **options)
    await client.read()


@pytest.mark.integration
async def test_retained_messages_outlive_a_restart_and_cleared_ones_do_not_come_back(
    serve, connect, tmp_path
):
    store = str(tmp_path / "retained.db")
    port, node = await serve(store=store)
    client = await connect(port, "c", version=5)
    for number in range(3):
        await say(client, f"lamp/{number}", b"on", properties={0x26: [("a", "b")]})
    await say(client, "lamp/1", b"")
    await serve.stops[node]()
    port, node = await serve(store=store)
    client = await connect(port, "d", version=5)
    await client.subscribe("lamp/#")
    got = sorted([await client.read(), await client.read()])
    assert [heard[1] for heard in got] == [b"\0\6lamp/%d\7\x26\0\1a\0\1bon" % number for number in (0, 2)]
    assert [message.topic for message in await node.get("lamp/")] == ["lamp/0", "lamp/2"]


@pytest.mark.integration
async def test_a_file_serves_one_broker_and_nothing_else(serve, tmp_path):
    store = str(tmp_path / "retained.db")
    await serve(store=store)
    with pytest.raises(ResourceError, match="another broker uses it"):
        await serve("other", store=store)
    opening = f"import sqlite3; sqlite3.connect({store!r}, timeout=0).execute('SELECT * FROM retained')"
    elsewhere = await asyncio.to_thread(subprocess.run, [sys.executable, "-c", opening], capture_output=True)
    assert b"database is locked" in elsewhere.stderr
    other = str(tmp_path / "other.db")
    with sqlite3.connect(other) as database:
        database.execute("CREATE TABLE mine (x)")
    database.close()
    with pytest.raises(ResourceError, match="is not a file of"):
        await serve("third", store=other)


@not_on_windows("Windows cannot delete an open file")
@pytest.mark.parametrize("deleted", ["file", "journal", "folder"])
async def test_a_file_that_is_deleted_while_it_is_open_is_written_again(tmp_path, caplog, deleted):
    path, retained = tmp_path / "state" / "retained.db", RetainedMessages()
    file = BrokerFile(str(path), retained, 0.0, is_default=True)
    await file.open(is_never)
    retained.put(Batch("before", [b"1"]), time.time(), UUID(int=1))
    await file._write()
    if deleted == "folder":
        await asyncio.to_thread(shutil.rmtree, path.parent)
    else:
        await asyncio.to_thread(path.with_suffix(".db" if deleted == "file" else ".db-wal").unlink)
    retained.put(Batch("after", [b"2"]), time.time(), UUID(int=1))
    await file._write()
    await file.close()
    assert caplog.text.count("is written again") == 1
    file = BrokerFile(str(path), RetainedMessages())
    assert {batch.topic for batch, *_ in (await file.open(is_never)).retained} == {"before", "after"}
    await file.close()


@pytest.mark.promise("broker-file")
@not_on_windows("Windows has no modes")
async def test_an_existing_file_and_its_journal_become_private(tmp_path):
    path = tmp_path / "retained.db"
    path.touch()
    path.chmod(0o644)
    file = BrokerFile(str(path), RetainedMessages())
    await file.open(is_never)
    assert [one.stat().st_mode & 0o777 for one in (path, path.with_suffix(".db-wal"))] == [0o600, 0o600]
    await file.close()


@pytest.mark.parametrize("is_default", [False, True])
async def test_a_newer_format_is_refused_and_left_in_place(tmp_path, is_default):
    path = str(tmp_path / "retained.db")
    with closing(sqlite3.connect(path)) as database:
        database.executescript(f"{VERSION_1} PRAGMA user_version = 99;")
    with pytest.raises(ResourceError, match="written by a newer covey"):
        await BrokerFile(path, RetainedMessages(), is_default=is_default).open(is_never)
    with closing(sqlite3.connect(path)) as database:
        assert database.execute("PRAGMA user_version").fetchone() == (99,)


VERSION_1 = """PRAGMA application_id = 1668249197;
CREATE TABLE retained (
    topic TEXT PRIMARY KEY, payload BLOB NOT NULL, qos INTEGER NOT NULL, properties BLOB NOT NULL, at REAL NOT NULL,
    ends REAL);
"""
VERSION_2 = f"""{VERSION_1}
ALTER TABLE retained ADD COLUMN sent REAL;
ALTER TABLE retained ADD COLUMN silent_since REAL NOT NULL DEFAULT 0;
ALTER TABLE retained ADD COLUMN presumed_dead BLOB;
PRAGMA user_version = 2;
"""


@pytest.mark.integration
@pytest.mark.parametrize("schema", [VERSION_1, VERSION_2], ids=["version 1", "version 2"])
async def test_an_earlier_file_opens_completely_and_stays_usable_for_earlier_releases(
    serve, tmp_path, schema
):
    store = str(tmp_path / "retained.db")
    at = time.time() - 600
    rows = [("door", b"", 0, b"", at, None), ("lamp", b"on", 1, b"\x26\0\1a\0\1b", at, at + 3600)]
    with closing(sqlite3.connect(store, isolation_level=None)) as database:
        database.executescript(schema)
        database.executemany(
            "INSERT INTO retained (topic, payload, qos, properties, at, ends) VALUES (?, ?, ?, ?, ?, ?)", rows
        )

    _, node = await serve(store=store)
    (lamp,) = await node.get("**")
    assert (lamp.topic, lamp.data, lamp.properties["a"]) == ("lamp", b"on", "b")
    assert lamp.sent == pytest.approx(at, abs=1)
    await serve.stops[node]()

    with closing(sqlite3.connect(store, isolation_level=None)) as database:
        assert database.execute("PRAGMA user_version").fetchone() == (4,)
        found = database.execute("SELECT * FROM retained ORDER BY topic").fetchall()
        assert [row[:5] for row in found] == [row[:5] for row in rows]
        assert [row[5] for row in found] == [None, pytest.approx(at + 3600, abs=1)]
        # This is how e159cee4 replaces and deletes messages.
        replacement = "lamp", b"off", 0, b"", at + 1, None, at + 1, 0.0, None
        database.execute("INSERT OR REPLACE INTO predecessors SELECT topic, x'', 1 FROM retained")
        database.execute("INSERT OR REPLACE INTO retained VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", replacement)
        database.execute("DELETE FROM retained WHERE payload = x''")
        assert database.execute("SELECT topic, origin FROM predecessors").fetchall() == [("lamp", 0)]

    _, node = await serve(store=store)
    assert [message.data for message in await node.get("**")] == [b"off"]


async def test_closing_stores_all_changes_although_a_write_is_in_progress(tmp_path):
    path, retained = str(tmp_path / "retained.db"), RetainedMessages()
    file, has_begun, may_end = BrokerFile(path, retained, 0.0), threading.Event(), threading.Event()
    await file.open(is_never)
    store = file._store

    def slow_store(rows, sessions):
        if not has_begun.is_set():
            has_begun.set()
            may_end.wait()
        store(rows, sessions)

    file._store = slow_store
    writing = asyncio.create_task(file.run())
    retained.put(Batch("a", [b"old"]), time.time(), UUID(int=1))
    retained.put(Batch("b", [b"old"]), time.time(), UUID(int=1))
    await until(has_begun.is_set)
    retained.put(Batch("a", [b"new"]), time.time(), UUID(int=1))
    await stop_task(writing)
    asyncio.get_running_loop().call_later(0.05, may_end.set)
    await file.close()
    file = BrokerFile(path, RetainedMessages())
    assert {batch.topic: batch.payloads[0] for batch, *_ in (await file.open(is_never)).retained} == {
        "a": b"new",
        "b": b"old",
    }
    await file.close()


@pytest.mark.unexpected_errors
async def test_closing_logs_an_unexpected_error_of_the_write_in_progress(tmp_path, caplog):
    retained = RetainedMessages()
    file = BrokerFile(str(tmp_path / "retained.db"), retained, 0.0)
    has_begun, may_end = threading.Event(), threading.Event()
    await file.open(is_never)

    def fail_once(_rows, _sessions):
        del file._store
        has_begun.set()
        may_end.wait()
        raise MemoryError

    file._store = fail_once
    writing = asyncio.create_task(file.run())
    retained.put(Batch("a", [b"on"]), time.time(), UUID(int=1))
    await until(has_begun.is_set)
    await stop_task(writing)
    may_end.set()
    await file.close()
    assert "MemoryError" in caplog.text


async def test_a_change_that_is_awaited_is_written_at_once_and_durably(tmp_path):
    retained = RetainedMessages()
    file, may_end, written = (
        BrokerFile(str(tmp_path / "retained.db"), retained, 3600),
        threading.Event(),
        [],
    )
    await file.open(is_never)
    store = file._store

    def slow_store(rows, sessions):
        may_end.wait()
        store(rows, sessions)
        written.extend(row.payload for row in rows)

    async def confirm():
        await file.wait_written("a")
        return written[:]

    file._store = slow_store
    writing = asyncio.create_task(file.run())
    retained.put(Batch("a", [b"old"]), time.time(), UUID(int=1))
    before = asyncio.create_task(confirm())
    await until(lambda: not retained.changed)
    during = asyncio.create_task(confirm())
    await file.wait_written("other")
    await asyncio.sleep(0)
    retained.put(Batch("a", [b"new"]), time.time(), UUID(int=1))
    after = asyncio.create_task(confirm())
    await asyncio.sleep(0)
    may_end.set()
    assert (await before)[:1] == (await during)[:1] == [b"old"]
    assert await after == [b"old", b"new"]
    settings = [file._database.execute(f"PRAGMA {name}").fetchone() for name in ("synchronous", "fullfsync")]
    assert settings == [(2,), (1,)]
    await stop_task(writing)
    await file.close()


@not_on_windows("Windows has no limit on the size of files")
async def test_changes_that_cannot_be_written_are_reported(tmp_path, caplog):
    retained = RetainedMessages()
    file = BrokerFile(str(tmp_path / "retained.db"), retained, 0.01)
    await file.open(is_never)
    with full_disk(100_000):
        writing = asyncio.create_task(file.run())
        retained.put(Batch("a", [bytes(200_000)]), time.time(), UUID(int=1))
        with pytest.raises(ResourceError, match="disk"):
            await file.wait_written("a")
        await file.wait_written("other")
        await stop_task(writing)
        await file._writing
        waiting = asyncio.create_task(file.wait_written("a"))
        await asyncio.sleep(0)
        file._writing = asyncio.create_task(
            file._write()
        )  # A retry takes the change, but has not written it.
        with pytest.raises(ResourceError, match="disk"):
            await waiting
        with pytest.raises(ResourceError, match=r"1 retained message could not be stored: .*disk"):
            await file.close()
    assert "rollback" not in caplog.text


@pytest.mark.parametrize("step", ["opening", "background write", "last write"])
async def test_a_cancelled_file_is_free_for_another_broker(tmp_path, monkeypatch, step):
    path, retained = str(tmp_path / "retained.db"), RetainedMessages()
    file, has_begun, may_end = BrokerFile(path, retained, 0.0), threading.Event(), threading.Event()
    name = "_open" if step == "opening" else "_store"
    work = getattr(file, name)

    def slow_work(*arguments):
        result = work(*arguments)
        has_begun.set()
        may_end.wait()
        return result

    monkeypatch.setattr(file, name, slow_work)
    if step != "opening":
        await file.open(is_never)
        retained.put(Batch("a", [b"value"]), time.time(), UUID(int=1))
    if step == "background write":
        writing = asyncio.create_task(file.run())
        await until(has_begun.is_set)
        await stop_task(writing)
    task = asyncio.create_task(file.open(is_never) if step == "opening" else file.close())
    await asyncio.sleep(0)
    await until(has_begun.is_set)
    task.cancel()
    may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    successor = BrokerFile(path, RetainedMessages())
    assert [batch.topic for batch, *_ in (await successor.open(is_never)).retained] == (
        [] if step == "opening" else ["a"]
    )
    await successor.close()


@pytest.mark.integration
async def test_a_commit_interval_delays_only_the_file_and_no_confirmed_change(
    serve, connect, loopback, tmp_path
):
    store = str(tmp_path / "retained.db")
    port, node = await serve(store=store, commit_interval=3600)
    messages = serve.brokers[node].exchange.retention.messages
    client = await connect(port)
    for topic, payload in ("lamp", b"on"), ("lamp", b"off"), ("door", b"open"), ("target", b"18"):
        await client.ack(topic, payload, retain=True)
    await asyncio.sleep(2 * broker_file._COMMIT_INTERVAL)
    assert messages.changed == {"lamp", "door", "target"}
    async with (
        covey.Node("panel", interface=loopback) as panel,
        panel.keeper("target", tmp_path / "keeper.db"),
    ):
        await panel.wait_for_service("$covey/mqtt/tell", timeout=60)
        assert (await panel.current("lamp")).data == b"off"
        await panel.clear("door", timeout=60)
        assert not messages.changed
        await panel.retain("target", b"21", timeout=60)
        await until(lambda: not messages.changed)
    await client.ack("lamp", b"dim", retain=True)
    await serve.stops[node]()
    _, node = await serve(store=store)
    assert {message.topic: message.data for message in await node.get()} == {"lamp": b"dim", "target": b"21"}
