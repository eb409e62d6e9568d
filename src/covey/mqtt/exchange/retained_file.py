"""Persists a broker's retained messages in an SQLite file."""

from __future__ import annotations

import asyncio
import sqlite3
import time
from contextlib import ExitStack, closing
from typing import NamedTuple
from uuid import UUID

from covey.errors import ResourceError
from covey.logs import get_logger
from covey.system.checkpoints import CHECK_INTERVAL, IdleCheckpoint
from covey.system.descriptors import closing_on_error
from covey.system.file_thread import FileThread
from covey.system.files import create_if_missing
from covey.timers import wait_event

from ..protocol.messages import Batch
from .retained import TOMBSTONE_LIFETIME, Dating, RestoredMessage, RetainedMessages
from .times import Date, Origin, StatementTime

_log = get_logger(__name__)
_APPLICATION = 0x636F766D
"""Identifies the file as a covey broker's store (SQLite's application_id)."""
_COMMIT_INTERVAL = 0.3
"""Default seconds between writes. The changes of that time share one transaction, and a crash loses them."""
_SCHEMA = """CREATE TABLE retained (
    topic TEXT PRIMARY KEY, payload BLOB NOT NULL, qos INTEGER NOT NULL, properties BLOB NOT NULL, at REAL NOT NULL,
    ends REAL)"""
"""`at` and `ends` are in Unix time. Topics without a payload were cleared at that time."""
_VERSION_2_COLUMNS = ("sent REAL", "silent_since REAL NOT NULL DEFAULT 0", "presumed_dead BLOB")
"""See `Dating` and `RetainedMessage`. The rows of version 1 have no `sent`, for which `at` stands in."""
_VERSION_3 = (
    """CREATE TABLE predecessors (topic TEXT PRIMARY KEY, entries BLOB NOT NULL, origin REAL NOT NULL)
        WITHOUT ROWID""",
    """CREATE TRIGGER delete_predecessors AFTER DELETE ON retained
        BEGIN DELETE FROM predecessors WHERE topic = old.topic; END""",
    """CREATE TRIGGER reset_origin AFTER INSERT ON retained
        BEGIN UPDATE predecessors SET origin = 0 WHERE topic = new.topic AND origin; END""",
)
"""See `Predecessors` and `Dating`. With a table of their own, earlier releases can still write to the file."""
_COLUMNS = "topic, payload, qos, properties, at, ends, sent, silent_since, presumed_dead"


class _Row(NamedTuple):
    """The `_COLUMNS` of a topic, followed by those of its predecessors. The defaults describe a cleared topic."""

    topic: str
    payload: bytes = b""
    qos: int = 0
    properties: bytes = b""
    at: float = 0.0
    ends: float | None = None
    sent: float | None = None
    silent_since: float = 0.0
    presumed_dead: bytes | None = None
    entries: bytes = b""
    origin: float = 0.0

    def restored(self) -> RestoredMessage:
        """Return its message or tombstone."""
        # The file has Unix times, because monotonic ones mean nothing after a reboot.
        expires = 0.0 if self.ends is None else self.ends - time.time() + time.monotonic()
        batch = Batch(
            self.topic, [self.payload], self.qos, retain=True, properties=self.properties, expires=expires
        )
        sent = self.at if self.sent is None else self.sent
        dating = Dating(Date(sent), Date(self.silent_since), is_restored=True, origin=Origin(self.origin))
        presumed_dead = UUID(bytes=self.presumed_dead) if self.presumed_dead else None
        return RestoredMessage(batch, StatementTime(self.at), dating, presumed_dead)


class _Write:
    """One transaction, which may not have begun yet."""

    def __init__(self) -> None:
        self.topics: set[str] = set()
        self.has_ended = asyncio.Event()
        self.failure = ""
        """Why it has failed; empty if it has not."""


class RetainedFile:
    """Writes changes to retained messages in the background.

    Args:
        path: the file, which is created if it is missing.
        retained: the messages. Clients and the mesh are served from those, so they never wait for a commit.
        commit_interval: seconds between writes that nobody waits for; None for the default.
    """

    def __init__(self, path: str, retained: RetainedMessages, commit_interval: float | None = None) -> None:
        self._commit_interval = _COMMIT_INTERVAL if commit_interval is None else commit_interval
        self._path = path
        self._retained = retained
        self._database: sqlite3.Connection
        self._checkpoint: IdleCheckpoint
        self._thread: FileThread
        self._last_write = _Write()
        """The one that has begun last."""
        self._next_write = _Write()
        self._is_awaited = asyncio.Event()
        """Set when somebody waits for the next write."""
        self._writing: asyncio.Task[None] | None = None

    async def open(self) -> list[RestoredMessage]:
        """Return the messages in the file. An empty payload clears a topic.

        Raises:
            ResourceError: the file cannot be used.
        """
        self._thread = FileThread("covey retained messages")
        try:
            rows = await self._thread.open(self._open)
        except BaseException:  # Even after a cancellation, the thread may open the file, which locks it.
            await self._thread.close()
            raise
        self._retained.changed = set()
        for row in rows:
            self._retained.predecessors.restore(row.topic, row.entries)
        return [row.restored() for row in rows]

    def _open(self, cleanup: ExitStack) -> list[_Row]:
        try:
            create_if_missing(self._path)  # SQLite keeps its mode.
        except OSError as error:
            raise ResourceError.of(self._path, error) from error
        try:
            database = sqlite3.connect(self._path, isolation_level=None, check_same_thread=False, timeout=1)
            with closing_on_error(database):
                rows = self._prepare(database)
        except sqlite3.Error as error:
            is_busy = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_BUSY
            raise ResourceError(self._path, "another broker uses it" if is_busy else str(error)) from error
        self._database = cleanup.enter_context(closing(database))
        self._checkpoint = IdleCheckpoint(database)
        return rows

    def _prepare(self, database: sqlite3.Connection) -> list[_Row]:
        execute = database.execute
        # The lock is then held until the file is closed, which keeps a second broker from using it.
        execute("PRAGMA locking_mode = EXCLUSIVE")
        execute("PRAGMA journal_mode = WAL")
        # The broker confirms deletions as stored, so they must survive a power failure. macOS needs both settings.
        execute("PRAGMA synchronous = FULL")
        execute("PRAGMA fullfsync = 1")
        execute("BEGIN IMMEDIATE")
        (application,) = execute("PRAGMA application_id").fetchone()
        is_new = False
        # The databases of other programs may have no identifier either, but they have tables.
        if not application:
            (objects,) = execute("SELECT count(*) FROM sqlite_master").fetchone()
            is_new = objects == 0
        if is_new:
            execute(_SCHEMA)
            execute(f"PRAGMA application_id = {_APPLICATION}")
        elif application != _APPLICATION:
            raise ResourceError(self._path, "is not a file of `covey mqtt --store`")
        (version,) = execute("PRAGMA user_version").fetchone()
        if version < 2:
            for column in _VERSION_2_COLUMNS:
                execute(f"ALTER TABLE retained ADD COLUMN {column}")
            execute("PRAGMA user_version = 2")
        if version < 3:
            for statement in _VERSION_3:
                execute(statement)
            execute("PRAGMA user_version = 3")
        tables = "retained LEFT JOIN predecessors USING (topic)"
        cursor = execute(f"SELECT {_COLUMNS}, coalesce(entries, x''), coalesce(origin, 0.0) FROM {tables}")
        rows = [_Row._make(fields) for fields in cursor]
        execute("COMMIT")
        return rows

    async def run(self) -> None:
        """Write changes periodically, or at once if they are awaited, until cancelled."""
        while True:
            await self._wait_for_next_commit()
            self._is_awaited.clear()
            if self._retained.changed:
                # The thread cannot be cancelled, so `close` must be able to wait for it.
                self._writing = asyncio.create_task(self._write(), name="write of retained MQTT messages")
                await asyncio.shield(self._writing)

    async def _wait_for_next_commit(self) -> None:
        """Let changes accumulate, and meanwhile make the checkpoint that is due after the previous ones."""
        deadline = time.monotonic() + self._commit_interval
        while True:
            await wait_event(self._is_awaited, min(deadline - time.monotonic(), CHECK_INTERVAL))
            if self._is_awaited.is_set():
                return
            if self._checkpoint.is_due:
                await self._thread.run(self._checkpoint.run)
            if time.monotonic() >= deadline:
                return

    async def wait_written(self, topic: str) -> None:
        """Have `run` write the latest change of a topic at once, and wait until it has.

        Raises:
            ResourceError: it has tried, and failed.
        """
        if topic in (self._retained.changed or ()):
            write = self._next_write
            self._is_awaited.set()
        elif topic in self._last_write.topics:
            write = self._last_write
        else:
            return
        await write.has_ended.wait()
        if write.failure:
            raise ResourceError(self._path, write.failure)

    async def close(self) -> None:
        """Write the last changes. `run` must have ended.

        Cancel: the last changes may be lost, but the file is closed.

        Raises:
            ResourceError: they cannot be written.
        """
        try:
            if self._writing is not None:
                await asyncio.wait([self._writing])
            await self._write()
        finally:
            await self._thread.close()
        if failure := self._last_write.failure:
            count = len(self._retained.changed or ())
            noun = "retained messages" if count > 1 else "retained message"
            raise ResourceError(self._path, f"{count} {noun} could not be stored: {failure}")

    async def _write(self) -> None:
        changed = self._retained.changed
        if not changed:
            return
        self._retained.changed = set()
        previous = self._last_write
        write = self._next_write
        write.topics = changed
        self._last_write = write
        self._next_write = _Write()
        rows = [self._row(topic) for topic in changed]
        try:
            await self._thread.run(self._store, rows)
        except sqlite3.Error as error:
            self._retained.changed |= changed  # The next write tries them again.
            if not previous.failure:
                _log.warning("%s: retained messages cannot be stored: %s", self._path, error)
            write.failure = str(error)
        write.has_ended.set()

    def _row(self, topic: str) -> _Row:
        message = self._retained.get(topic)
        entries = self._retained.predecessors.encode(topic)
        if message is None:
            # Without a tombstone, the time 0 makes `_store` delete the row.
            cleared_at = self._retained.cleared.get(topic, 0.0)
            deleted_at = self._retained.deleted.get(topic, 0.0)
            return _Row(topic, at=cleared_at, sent=deleted_at, entries=entries)
        batch = message.batch
        return _Row(
            topic,
            batch.payloads[0],
            batch.qos,
            batch.properties,
            at=message.at,
            ends=batch.expires + time.time() - time.monotonic() if batch.expires else None,
            sent=message.dating.sent,
            silent_since=message.dating.silent_since,
            presumed_dead=None if message.presumed_dead is None else message.presumed_dead.bytes,
            entries=entries,
            origin=message.dating.origin,
        )

    def _store(self, rows: list[_Row]) -> None:
        with closing(self._database.cursor()) as cursor:
            cursor.execute("BEGIN")
            try:
                insert = "INSERT OR REPLACE INTO retained VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
                cursor.executemany(insert, (row[:-2] for row in rows))
                insert = "INSERT OR REPLACE INTO predecessors VALUES (?, ?, ?)"
                cursor.executemany(insert, ((row.topic, row.entries, row.origin) for row in rows))
                oldest = time.time() - TOMBSTONE_LIFETIME
                cursor.execute("DELETE FROM retained WHERE payload = x'' AND at < ?", (oldest,))
                cursor.execute("COMMIT")
                self._checkpoint.note_commit()
            except sqlite3.Error:
                if self._database.in_transaction:  # SQLite rolls back by itself if the disk is full.
                    cursor.execute("ROLLBACK")
                raise
