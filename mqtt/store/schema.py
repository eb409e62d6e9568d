"""The tables of a broker's file, and the migration of earlier versions (`docs/internals/wire/mqtt-brokers.md`)."""

import sqlite3

from covey.system.databases import refuse_newer_format

_APPLICATION = 0x636F766D
"""Identifies the file as a covey broker's store (SQLite's application_id)."""
_VERSION = 4
"""The format that this release writes (SQLite's user_version)."""
_VERSION_1 = """CREATE TABLE retained (
    topic TEXT PRIMARY KEY, payload BLOB NOT NULL, qos INTEGER NOT NULL, properties BLOB NOT NULL, at REAL NOT NULL,
    ends REAL)"""
"""`at` and `ends` are in Unix time. Topics without a payload were cleared at that time."""
_VERSION_2 = (
    "ALTER TABLE retained ADD COLUMN sent REAL",
    "ALTER TABLE retained ADD COLUMN silent_since REAL NOT NULL DEFAULT 0",
    "ALTER TABLE retained ADD COLUMN presumed_dead BLOB",
)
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
_VERSION_4 = (
    "CREATE TABLE broker (written_at REAL NOT NULL)",
    "CREATE TABLE sessions (id INTEGER PRIMARY KEY, content BLOB NOT NULL)",
    "CREATE TABLE progress (id INTEGER PRIMARY KEY, content BLOB NOT NULL)",
    "CREATE TABLE batches (id INTEGER PRIMARY KEY, content BLOB NOT NULL)",
    """CREATE TABLE deliveries (
        id INTEGER PRIMARY KEY, session INTEGER NOT NULL, batch INTEGER NOT NULL, content BLOB NOT NULL)""",
    "CREATE INDEX deliveries_by_batch ON deliveries (batch)",
    """CREATE TRIGGER delete_progress AFTER DELETE ON sessions
        BEGIN DELETE FROM progress WHERE id = old.id; END""",
    """CREATE TRIGGER delete_batch AFTER DELETE ON deliveries
        WHEN NOT EXISTS (SELECT 1 FROM deliveries WHERE batch = old.batch)
        BEGIN DELETE FROM batches WHERE id = old.batch; END""",
)
"""The statements that version 4 adds, for the persistent sessions of `sessions.py`."""
_LAST_STOP = "CREATE TABLE IF NOT EXISTS last_stop (written_at REAL NOT NULL, content BLOB NOT NULL)"
"""A `Stop`, which counts only while `broker` has the same `written_at`. Any later write thus invalidates it, even one
by a release that does not know this table, so the table needs no new version."""


def migrate(database: sqlite3.Connection, path: str, modified_at: float) -> None:
    """Within a transaction, create the tables that are missing.

    Args:
        database: a broker's file, or an empty one.
        path: its path, for errors.
        modified_at: the Unix time of its last change, which versions before 4 do not record.

    Raises:
        ValueError: the file belongs to another program.
        ResourceError: the file has a newer format.
    """
    execute = database.execute
    (application,) = execute("PRAGMA application_id").fetchone()
    (objects,) = execute("SELECT count(*) FROM sqlite_master").fetchone()
    # The databases of other programs may have no identifier either, but they have tables.
    if not application and not objects:
        execute(_VERSION_1)
        execute(f"PRAGMA application_id = {_APPLICATION}")
    elif application != _APPLICATION:
        raise ValueError("is not a file of `covey mqtt --store`")
    (found,) = execute("PRAGMA user_version").fetchone()
    refuse_newer_format(path, found, _VERSION)
    for version, statements in (2, _VERSION_2), (3, _VERSION_3), (4, _VERSION_4):
        if found < version:
            for statement in statements:
                execute(statement)
            execute(f"PRAGMA user_version = {version}")
    if found < 4:
        execute("INSERT INTO broker VALUES (?)", (modified_at,))
    execute(_LAST_STOP)
