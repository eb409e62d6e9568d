"""Persistent sessions in a broker's file.

A batch is stored once, however many sessions have queued it. Its row and those of its deliveries never change, so a new
message costs the same in a long queue as in an empty one.
"""

import sqlite3
import time
from collections.abc import Container, Iterable
from typing import NamedTuple

from msgspec.msgpack import Decoder, encode

from covey.util.logs import get_logger
from covey.util.values import Value

from ..exchange.exchange import Exchange
from ..protocol.messages import Batch
from ..protocol.packets import PacketRefused
from ..protocol.requests import Options
from ..sessions.access import Access
from ..sessions.journal import Changes
from ..sessions.session import ClientSession, Delivery, Progress, SessionJournal
from ..sessions.sessions import Sessions

_log = get_logger(__name__)
_UPSERT = """INSERT INTO {} VALUES (?, ?)
    ON CONFLICT (id) DO UPDATE SET content = excluded.content WHERE content != excluded.content"""


class _SessionRow(Value):
    """The part of a session that messages do not change."""

    client: str
    guest: str
    credential: bytes
    expiry: float
    connected_at: float
    wants: dict[str, Options]
    without_retained: list[str]
    """The subscriptions that get no retained messages."""

    @classmethod
    def of(cls, session: ClientSession) -> _SessionRow:
        subscriptions = session.subscriptions.items()
        return cls(
            session.client,
            session.guest.name,
            session.guest.credential,
            session.expiry,
            session.connected_at,
            {name: subscription.options for name, subscription in subscriptions},
            [name for name, subscription in subscriptions if not subscription.wants_retained],
        )


class _BatchRow(Value):
    topic: str
    payloads: list[bytes]
    qos: int
    properties: bytes
    ends: float | None
    uid: int

    @classmethod
    def of(cls, batch: Batch) -> _BatchRow:
        return cls(batch.topic, batch.payloads, batch.qos, batch.properties, batch.ends, batch.uid)

    def batch(self, serial: int) -> Batch:
        batch = Batch(self.topic, self.payloads, self.qos, properties=self.properties, uid=self.uid)
        batch.ends = self.ends
        batch.serial = serial
        return batch


_decode_session = Decoder(_SessionRow).decode
_decode_progress = Decoder(Progress).decode
_decode_batch = Decoder(_BatchRow).decode
_decode_delivery = Decoder(tuple[int, tuple[int, ...], bool]).decode


class SessionUpdate:
    """A snapshot of changes, which another thread can write while the sessions go on changing."""

    def __init__(self, changes: Changes[ClientSession, Delivery], journal: SessionJournal) -> None:
        self._changes = changes
        self._sessions = {serial: _SessionRow.of(session) for serial, session in changes.sessions.items()}
        self._progress = {serial: session.progress() for serial, session in changes.sessions.items()}
        self._batches: dict[int, Batch] = {}
        for delivery in changes.added.values():
            batch = delivery.batch
            batch.serial = batch.serial or journal.next_serial()
            self._batches[batch.serial] = batch

    def write(self, cursor: sqlite3.Cursor) -> None:
        """Apply the changes within a transaction."""
        changes = self._changes
        for table, rows in ("sessions", self._sessions), ("progress", self._progress):
            cursor.executemany(_UPSERT.format(table), ((serial, encode(row)) for serial, row in rows.items()))
        batches = ((serial, encode(_BatchRow.of(batch))) for serial, batch in self._batches.items())
        cursor.executemany("INSERT OR IGNORE INTO batches VALUES (?, ?)", batches)
        deliveries = (
            (serial, added.session, added.batch.serial, encode((added.first, added.ids, added.is_replay)))
            for serial, added in changes.added.items()
        )
        cursor.executemany("INSERT INTO deliveries VALUES (?, ?, ?, ?)", deliveries)
        cursor.executemany("DELETE FROM deliveries WHERE id = ?", zip(changes.removed))
        cursor.executemany("DELETE FROM sessions WHERE id = ?", zip(changes.ended))


class StoredSession(NamedTuple):
    """A session as it was read from the file."""

    serial: int
    row: _SessionRow
    progress: Progress
    deliveries: list[Delivery]


def read_sessions(database: sqlite3.Connection, journal: SessionJournal) -> list[StoredSession]:
    """Return all sessions, and continue their serial numbers. Raises ValueError or LookupError if a row is damaged."""
    sessions: dict[int, StoredSession] = {}
    for serial, row, progress in database.execute("SELECT * FROM sessions JOIN progress USING (id)"):
        sessions[serial] = StoredSession(serial, _decode_session(row), _decode_progress(progress), [])
    batches: dict[int, Batch] = {}
    for serial, row in database.execute("SELECT * FROM batches"):
        batches[serial] = _decode_batch(row).batch(serial)
    serial = 0
    for serial, session, batch, row in database.execute("SELECT * FROM deliveries ORDER BY id"):
        first, ids, is_replay = _decode_delivery(row)
        delivery = Delivery(batches[batch], first, ids, is_replay=is_replay)
        delivery.serial = serial
        sessions[session].deliveries.append(delivery)
    journal.last_serial = max([serial, *sessions, *batches])
    return list(sessions.values())


def restore_sessions(
    stored: Iterable[StoredSession],
    next_write_at: float,
    shared_elsewhere: Container[tuple[str, str]],
    journal: SessionJournal,
    access: Access,
    exchange: Exchange,
    sessions: Sessions,
) -> None:
    """Continue the sessions that have not expired, with the access that their clients have now."""
    # `Sessions` evicts offline sessions in the order in which it has got them.
    for entry in sorted(stored, key=_offline_since):
        row = entry.row
        guest = access.recall(row.guest, row.credential)
        if guest is None:
            _log.warning("the stored session of %r ends: its password is no longer valid", row.client[:80])
            _discard(entry, journal, exchange, "the password of their client is no longer valid")
            continue
        ends = entry.progress.ends
        if ends is None and entry.progress.sent:
            # The broker has crashed with unacknowledged messages. Count the expiry from about the time of the crash, or
            # the client would get old commands again however long the broker was down.
            ends = next_write_at + row.expiry
        # The time at which a crash has ended an idle connection is unknown, and the clock may have been set back.
        time_left = row.expiry if ends is None else min(row.expiry, ends - time.time())
        if time_left <= 0:
            _discard(entry, journal, exchange, "the session of an offline client has expired")
            continue
        session = ClientSession(row.client, guest, exchange.accounts)
        session.expiry = row.expiry
        session.connected_at = row.connected_at
        session.restore(journal, entry.serial, entry.progress, entry.deliveries)
        # Programs may have changed their kept values while the broker was down, and the client does not ask again.
        exchange.resubscribe(session, row.wants, without_retained=set(row.without_retained))
        for subscription in session.subscriptions.values():
            was_served = (subscription.options.group, subscription.filter) in shared_elsewhere
            subscription.is_restored = subscription.options.qos > 0 and not was_served
        try:
            sessions.restore(session, time_left)
        except PacketRefused as error:
            _log.warning("the stored session of %r ends: %s", row.client[:80], error)


def _offline_since(entry: StoredSession) -> float:
    """Return the Unix time at which a client has left; without an expiry time, that of its last CONNECT."""
    ends = entry.progress.ends
    return entry.row.connected_at if ends is None else ends - entry.row.expiry


def _discard(entry: StoredSession, journal: SessionJournal, exchange: Exchange, cause: str) -> None:
    journal.changes.end(entry.serial)
    journal.changes.removed.update(delivery.serial for delivery in entry.deliveries)
    queued = sum(delivery.remaining for delivery in entry.deliveries) - sum(entry.progress.next.values())
    exchange.accounts.drop(queued + len(entry.progress.sent), cause, repr(entry.row.client[:80]))
