"""Retained messages in a broker's file."""

import sqlite3
import time
from typing import NamedTuple
from uuid import UUID

import msgspec

from ..exchange.retention.retained import TOMBSTONE_LIFETIME, Dating, RestoredMessage, RetainedMessages
from ..exchange.times import Date, Origin, StatementTime
from ..protocol.messages import Batch

_COLUMNS = "topic, payload, qos, properties, at, ends, sent, silent_since, presumed_dead"


class RetainedRow(NamedTuple):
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

    @classmethod
    def of(cls, topic: str, retained: RetainedMessages) -> RetainedRow:
        """Return the present state of a topic."""
        message = retained.get(topic)
        entries = retained.predecessors.encode(topic)
        if message is None:
            # Without a tombstone, the time 0 makes `write_retained` delete the row.
            cleared_at = retained.cleared.get(topic, 0.0)
            deleted_at = retained.deleted.get(topic, 0.0)
            return cls(topic, at=cleared_at, sent=deleted_at, entries=entries)
        batch = message.batch
        return cls(
            topic,
            batch.payloads[0],
            batch.qos,
            batch.properties,
            at=message.at,
            ends=batch.ends,
            sent=message.dating.sent,
            silent_since=message.dating.silent_since,
            presumed_dead=None if message.presumed_dead is None else message.presumed_dead.bytes,
            entries=entries,
            origin=message.dating.origin,
        )

    def restored(self) -> RestoredMessage:
        """Return the row's message or tombstone."""
        batch = Batch(self.topic, [self.payload], self.qos, retain=True, properties=self.properties)
        batch.ends = self.ends
        sent = self.at if self.sent is None else self.sent
        dating = Dating(Date(sent), Date(self.silent_since), is_restored=True, origin=Origin(self.origin))
        presumed_dead = UUID(bytes=self.presumed_dead) if self.presumed_dead else None
        return RestoredMessage(batch, StatementTime(self.at), dating, presumed_dead)


def read_retained(database: sqlite3.Connection) -> list[RetainedRow]:
    """Return all messages and tombstones. Raises ValueError if a row is damaged."""
    tables = "retained LEFT JOIN predecessors USING (topic)"
    cursor = database.execute(
        f"SELECT {_COLUMNS}, coalesce(entries, x''), coalesce(origin, 0.0) FROM {tables}"
    )
    return msgspec.convert(cursor.fetchall(), list[RetainedRow])


def write_retained(cursor: sqlite3.Cursor, rows: list[RetainedRow]) -> None:
    """Within a transaction, replace the rows of some topics, and delete the tombstones that have expired."""
    if not rows:
        return
    insert = "INSERT OR REPLACE INTO retained VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
    cursor.executemany(insert, (row[:-2] for row in rows))
    insert = "INSERT OR REPLACE INTO predecessors VALUES (?, ?, ?)"
    cursor.executemany(insert, ((row.topic, row.entries, row.origin) for row in rows))
    oldest = time.time() - TOMBSTONE_LIFETIME
    cursor.execute("DELETE FROM retained WHERE payload = x'' AND at < ?", (oldest,))
