"""Copies an SQLite journal into its database once that is idle, so that a copy of the one file is a backup."""

import sqlite3
import time
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf

from covey.util.logs import get_logger

_log = get_logger(__name__)
CHECK_INTERVAL = 1.0
"""The longest time in seconds that may pass between two looks at `is_due`."""
_IDLE_TIME = 3.0
"""Seconds without a change after which a checkpoint is due. One after every commit would double the writes."""
_RETRY_DELAY = 60.0
"""Seconds after a failed checkpoint until the next attempt."""


class IdleCheckpoint:
    """Schedules the checkpoints of a database in WAL mode. By itself, SQLite makes one only after 4 MB of changes.

    Only `is_due` and `postpone` may be used outside the database's thread.
    """

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        self._changes = database.total_changes
        self._due_at = time.monotonic() + _IDLE_TIME  # A crash may have left a journal.

    @property
    def is_due(self) -> bool:
        """Whether the journal has changes, and the last of them is some seconds old."""
        return time.monotonic() >= self._due_at

    def note_commit(self) -> None:
        """Schedule a checkpoint, or postpone it, if a transaction has changed anything."""
        if self._database.total_changes != self._changes:
            self._changes = self._database.total_changes
            self._due_at = time.monotonic() + _IDLE_TIME

    def postpone(self) -> None:
        """Postpone a scheduled checkpoint, because changes are being collected for the next transaction."""
        if self._due_at != inf:
            self._due_at = max(self._due_at, time.monotonic() + _IDLE_TIME)

    @contextmanager
    def ignoring_changes(self) -> Iterator[None]:
        """Leave out changes that a backup can do without."""
        before = self._database.total_changes
        yield
        self._changes += self._database.total_changes - before

    def run(self) -> None:
        """Make the checkpoint. A failure loses nothing, because the journal still has the changes."""
        try:
            self._database.execute("PRAGMA wal_checkpoint").fetchall()
        except sqlite3.Error as error:
            _log.debug("a checkpoint has failed: %s", error)
            self._due_at = time.monotonic() + _RETRY_DELAY
        else:
            self._due_at = inf
