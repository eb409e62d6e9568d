"""Opens a broker's SQLite file, and writes changes to it in the background."""

import asyncio
import errno
import os
import sqlite3
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing, suppress
from itertools import count
from typing import NamedTuple

from msgspec import msgpack

from covey.errors import ResourceError
from covey.system.checkpoints import CHECK_INTERVAL, IdleCheckpoint
from covey.system.databases import (
    connect,
    identity_of,
    recreate,
    result_code,
    set_aside,
    was_deleted,
    write_copy,
)
from covey.system.descriptors import closing_on_error
from covey.system.entries import make_folders
from covey.system.file_thread import FileThread
from covey.util.logs import get_logger
from covey.util.shielding import shielded
from covey.util.timers import wait_event
from covey.util.unexpected import contained

from ..exchange.restart import Stop
from ..exchange.retention.retained import TOMBSTONE_LIFETIME, RestoredMessage, RetainedMessages
from ..sessions.session import SessionJournal
from .retained import RetainedRow, read_retained, write_retained
from .schema import migrate
from .sessions import SessionUpdate, StoredSession, read_sessions

_log = get_logger(__name__)
_COMMIT_INTERVAL = 0.3
"""Default seconds between writes. The changes of that time share one transaction, and a crash loses them."""
_DEFAULT_FILE_INTERVAL = 30.0
"""Seconds between writes to a file that the user has not asked for, which must not wear out an SD card."""
_LOCK_TIMEOUT = 2.0
"""Seconds to wait for a file that is in use, because the previous broker may still be stopping."""
_DELETION_CHECK_INTERVAL = 30.0
"""Seconds after which an idle broker checks that its file still exists."""
_DAMAGE = (0, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
"""The result codes that blame the content of a file. A row that cannot be decoded has the code 0."""
_ADVICE = "name another file with --store, or run without one with --no-store"


class _DamagedError(ResourceError):
    """A file has invalid content."""


class Contents(NamedTuple):
    """The contents of a broker's file. A retained message with an empty payload is a tombstone."""

    retained: list[RestoredMessage]
    sessions: list[StoredSession]
    written_at: float
    """The Unix time of the last write."""
    next_write_at: float
    """The Unix time by which a broker that was not idle would have written again."""
    stop: Stop
    """Empty unless the last write was that of an orderly stop."""


class _Tables(NamedTuple):
    written_at: float
    retained: list[RetainedRow]
    sessions: list[StoredSession]
    stop: Stop


class _Write:
    """One transaction, which may not have begun yet."""

    def __init__(self) -> None:
        self.topics: set[str] = set()
        self.has_ended = asyncio.Event()
        self.failure = ""
        """Why the transaction has failed; empty if it has not."""


class BrokerFile:
    """Writes the changes to retained messages and persistent sessions in the background.

    Args:
        path: the file, which is created if it is missing.
        retained: the messages in memory. Clients and the mesh are served from there, so they never wait for a commit.
        commit_interval: seconds between writes that nobody waits for; None for the default.
        is_default: whether the user has not named the file. A damaged one is then set aside, and if another broker
            uses it, this one takes the next name.

    Attributes:
        journal: where the sessions record their changes.
    """

    def __init__(
        self,
        path: str,
        retained: RetainedMessages,
        commit_interval: float | None = None,
        *,
        is_default: bool = False,
    ) -> None:
        if commit_interval is None:
            commit_interval = _DEFAULT_FILE_INTERVAL if is_default else _COMMIT_INTERVAL
        self.journal = SessionJournal()
        self._commit_interval = commit_interval
        self._path = path
        self._real_path = path
        """The path without symbolic links. SQLite puts the journal there."""
        self._identity: tuple[int, int] | None = None
        self._is_default = is_default
        self._retained = retained
        self._database: sqlite3.Connection
        self._checkpoint: IdleCheckpoint
        self._thread: FileThread
        self._last_write = _Write()
        """The write that has begun most recently."""
        self._next_write = _Write()
        self._is_awaited = asyncio.Event()
        """Set when somebody waits for the next write."""
        self._writing: asyncio.Task[None] | None = None
        self._is_closing = False
        self._stop: Stop | None = None

    # -- opening

    async def open(self, finds_brokers: Callable[[], Awaitable[bool]]) -> Contents:
        """Read the file.

        Args:
            finds_brokers: returns whether other brokers are running.

        Raises:
            ResourceError: the file cannot be used.
        """
        self._thread = FileThread("covey MQTT store")
        try:
            written_at, rows, sessions, stop = await self._thread.open(self._open)
            has_missed_deletions = time.time() - written_at > TOMBSTONE_LIFETIME
            if rows and has_missed_deletions and await finds_brokers():
                await self._thread.run(self._set_aside_retained)
                rows = []
        except BaseException:  # Even after a cancellation, the thread may open the file, which locks it.
            await self._thread.close()
            raise
        self._retained.changed = set()
        for row in rows:
            self._retained.predecessors.restore(row.topic, row.entries)
        retained = [row.restored() for row in rows]
        return Contents(retained, sessions, written_at, written_at + self._commit_interval, stop)

    def _open(self, cleanup: ExitStack) -> _Tables:
        if not self._is_default:
            return self._connect(cleanup)
        stem, suffix = os.path.splitext(self._path)
        numbers = count(2)
        while True:
            try:
                return self._connect_or_replace(cleanup)
            except OSError as error:
                raise ResourceError(self._path, error.strerror or str(error), error.errno, _ADVICE) from error
            except ResourceError as error:
                if error.errno != errno.EBUSY:
                    raise ResourceError(self._path, error.reason, error.errno, _ADVICE) from error
            # Containers, or machines with a shared home folder, can use the same port.
            self._path = f"{stem}-{next(numbers)}{suffix}"
            _log.warning("another broker uses the default file, so this one uses %s; see --store", self._path)

    def _connect_or_replace(self, cleanup: ExitStack) -> _Tables:
        self._create_folder()
        try:
            return self._connect(cleanup)
        except _DamagedError as error:
            aside = set_aside(self._real_path)
            _log.error("%s; the broker starts empty, and has moved the damaged file to %s", error, aside)
        return self._connect(cleanup)

    def _create_folder(self) -> None:
        make_folders(os.path.dirname(self._path))

    def _connect(self, cleanup: ExitStack) -> _Tables:
        path = self._path
        self._real_path = os.path.realpath(path)
        try:
            modified_at = os.path.getmtime(path) if os.path.exists(path) else time.time()
            self._open_database()
            with closing_on_error(self._database):
                tables = self._read(self._database, modified_at)
        except OSError as error:
            raise ResourceError.of(path, error) from error
        except (sqlite3.Error, ValueError, LookupError, TypeError) as error:
            code = result_code(error)
            if code == sqlite3.SQLITE_BUSY:
                raise ResourceError(path, "another broker uses it", errno.EBUSY) from error
            kind = _DamagedError if code in _DAMAGE else ResourceError
            raise kind(path, str(error)) from error
        cleanup.callback(self._close_database)
        return tables

    def _open_database(self) -> None:
        self._database = connect(self._real_path, _LOCK_TIMEOUT)
        self._identity = identity_of(self._real_path)
        self._checkpoint = IdleCheckpoint(self._database)

    def _close_database(self) -> None:
        self._database.close()

    def _read(self, database: sqlite3.Connection, modified_at: float) -> _Tables:
        execute = database.execute
        execute("BEGIN IMMEDIATE")
        migrate(database, self._path, modified_at)
        # Damage to an index or a free page would otherwise show only when every write fails.
        if self._is_default and execute("PRAGMA quick_check(1)").fetchone() != ("ok",):
            raise ValueError("it fails SQLite's integrity check")
        (written_at,) = execute("SELECT written_at FROM broker").fetchone()
        row = execute("SELECT content FROM last_stop JOIN broker USING (written_at)").fetchone()
        stop = Stop([], {}) if row is None else msgpack.decode(row[0], type=Stop)
        sessions = read_sessions(database, self.journal)
        tables = _Tables(float(written_at), read_retained(database), sessions, stop)
        execute("COMMIT")
        if row is not None:
            # If the record stayed, the run after a crash would deliver the messages since that stop again.
            with suppress(sqlite3.OperationalError):  # A broker must also start on a full disk.
                execute("DELETE FROM last_stop")
        return tables

    def _set_aside_retained(self) -> None:
        """Copy the file, and delete its retained messages. Sessions stay, because no other broker has them."""
        aside = f"{self._path}.old"
        write_copy(self._database, aside)
        try:
            self._database.execute("DELETE FROM retained")
        except sqlite3.Error as error:
            raise ResourceError(self._path, str(error)) from error
        _log.warning(
            "%s is so old that the other brokers have forgotten which of its retained messages were deleted; this "
            "broker uses their messages, and has moved its own to %s",
            self._path,
            aside,
        )

    # -- writing

    async def run(self) -> None:
        """Write changes periodically, or at once if they are awaited, until cancelled."""
        check_at = time.monotonic() + _DELETION_CHECK_INTERVAL
        while True:
            await self._wait_for_next_commit()
            self._is_awaited.clear()
            if self._retained.changed or self.journal.changes or time.monotonic() >= check_at:
                check_at = time.monotonic() + _DELETION_CHECK_INTERVAL
                # The thread cannot be cancelled, so `close` must be able to wait for it.
                self._writing = asyncio.create_task(self._write(), name="write of the MQTT store")
                await shielded(self._writing)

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
            ResourceError: the write has failed.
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

    async def close(self, stop: Stop | None = None) -> None:
        """Write the last changes, the time up to which the file is current, and `stop`. `run` must have ended.

        Cancel: the last changes may be lost, but the file is closed.

        Raises:
            ResourceError: the changes cannot be written.
        """
        self._is_closing = True
        try:
            if self._writing is not None:
                with contained("a write of the MQTT store"):
                    await shielded(self._writing)
            self._stop = (
                stop  # Only the last write may include it, because only that has all queued messages.
            )
            await self._write()
        finally:
            await self._thread.close()
        unwritten = ["persistent sessions"] if self.journal.changes else []
        if topics := len(self._retained.changed or ()):
            unwritten.append(f"{topics} retained messages" if topics > 1 else "1 retained message")
        if unwritten and self._last_write.failure:
            reason = f"{' and '.join(unwritten)} could not be stored: {self._last_write.failure}"
            raise ResourceError(self._path, reason)

    async def _write(self) -> None:
        topics = self._retained.changed or set()
        self._retained.changed = set()
        changes = self.journal.take()
        previous = self._last_write
        write = self._next_write
        write.topics = topics
        self._last_write = write
        self._next_write = _Write()
        rows = [RetainedRow.of(topic, self._retained) for topic in topics]
        try:
            await self._thread.run(self._store, rows, SessionUpdate(changes, self.journal))
        except (sqlite3.Error, ResourceError, OSError) as error:
            # The next write tries these changes again.
            self._retained.changed |= topics
            self.journal.put_back(changes)
            write.failure = str(error).removeprefix(f"{self._real_path}: ")
            if not previous.failure:
                _log.warning(
                    "%s: retained messages and sessions cannot be stored: %s", self._path, write.failure
                )
        write.has_ended.set()

    def _restore_if_deleted(self) -> None:
        if not was_deleted(self._real_path, self._identity, "broker"):
            return
        if self._is_default:
            self._create_folder()
        recreate(self._database, self._real_path)
        self._open_database()
        _log.warning("%s was deleted while its broker was running, and is written again", self._path)

    def _store(self, rows: list[RetainedRow], sessions: SessionUpdate) -> None:
        self._restore_if_deleted()
        database = self._database
        changes_before = database.total_changes
        with closing(database.cursor()) as cursor:
            cursor.execute("BEGIN")
            try:
                write_retained(cursor, rows)
                sessions.write(cursor)
                # A transaction without changes does not touch the disk.
                if self._is_closing or database.total_changes != changes_before:
                    cursor.execute("UPDATE broker SET written_at = ?", (time.time(),))
                if self._stop is not None:
                    cursor.execute("DELETE FROM last_stop")
                    insert = "INSERT INTO last_stop SELECT written_at, ? FROM broker"
                    cursor.execute(insert, (msgpack.encode(self._stop),))
                cursor.execute("COMMIT")
                self._checkpoint.note_commit()
            except sqlite3.Error:
                if database.in_transaction:  # SQLite rolls back by itself if the disk is full.
                    cursor.execute("ROLLBACK")
                raise
