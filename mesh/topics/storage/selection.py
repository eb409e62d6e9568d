"""Finds the current values in a keeper's file.

SQLite only orders by date, and `current_of` decides. It is not asked if a topic's newest message has no rival, because
each row that reaches Python waits for the GIL. `current_of` can prefer an older message only in two cases:

- The newest is from the future.
- The newest is last words, and the other is dated after their author was last heard, or less than `SAME_TIME` before.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from typing import Any, NamedTuple
from uuid import UUID

from ..current import SAME_TIME_NS, current_of, future_begins, outline, rank, sent_of, silent_since
from ..message import TopicMessage
from ..properties import KEEP

_FIRST_BATCH = 8
"""The rivals that are read at first. Each further batch doubles their number, which keeps the effort linear."""


class Selected(NamedTuple):
    """A message of a topic.

    Attributes:
        uuid: that of its publisher.
        newest: the `id` of that publisher's newest message on the topic.
        is_plain: whether it is neither a kept value, nor last words, nor a deletion.
    """

    topic: str
    uuid: bytes
    id: int
    newest: int
    is_plain: bool


class Selection:
    """The current value of each topic.

    Args:
        database: a keeper's file.
        includes_plain: whether messages without `keep` compete too.
    """

    def __init__(self, database: sqlite3.Connection, *, includes_plain: bool = False) -> None:
        self._execute = database.execute
        self._includes_plain = includes_plain

    def read(self, where: str, values: Sequence[object], limit: int = -1) -> list[Selected]:
        """Return those of the first `limit` topics whose series meet a condition."""
        rows = self._execute(f"{self._select_newest(where)} LIMIT {limit}", values).fetchall()
        return [
            self._decide(topic) if has_rival else Selected(topic, uuid, message_id, newest, is_plain)
            for topic, uuid, message_id, newest, is_plain, has_rival in rows
        ]

    def query(self) -> str:
        """Return a query for the `topic`, `id` and `newest` of all, which holds until one of them is deleted."""
        newest = self._select_newest("1")
        contested = self._execute(f"SELECT topic FROM ({newest}) WHERE has_rival").fetchall()
        decided = ", ".join(str(self._decide(topic).id) for (topic,) in contested)
        # Deleting its rivals can leave a topic's newest message alone, so the decided topics are excluded by name.
        select_decided = f"""FROM messages CROSS JOIN series ON series.id = series
            WHERE messages.id IN ({decided})"""
        return f"""SELECT topic, id, newest FROM ({self._select_by_date("1")})
            WHERE topic NOT IN (SELECT topic {select_decided})
            UNION ALL SELECT topic, messages.id, newest {select_decided}"""

    def _select_by_date(self, where: str) -> str:
        """Return a query for the message with the latest date on each topic."""
        candidate = "coalesce(plain, state)" if self._includes_plain else "state"
        # SQLite takes the other columns from the row that has the maximum.
        return f"""SELECT topic, uuid, messages.id AS id, newest, messages.id IS plain AS is_plain, silent_since,
                max(sent) AS sent
            FROM series CROSS JOIN publishers ON publishers.id = publisher
            CROSS JOIN messages ON messages.id = {candidate} WHERE {where} GROUP BY topic"""

    def _select_newest(self, where: str) -> str:
        """Return a query for the fields of `Selected` for those messages, and whether each has a rival."""
        rival = f"""SELECT 1 FROM series AS other CROSS JOIN messages AS value ON value.id = other.state
            WHERE other.topic = top.topic AND value.id != top.id AND value.sent > top.silent_since - {SAME_TIME_NS}"""
        return f"""SELECT topic, uuid, id, newest, is_plain,
                CASE WHEN is_plain OR silent_since ISNULL THEN 0 ELSE EXISTS ({rival}) END
                OR sent > {future_begins()} AS has_rival
            FROM ({self._select_by_date(where)}) AS top"""

    def _decide(self, topic: str) -> Selected:
        """Give `current_of` a topic's messages from the latest date backwards, until no older one can matter."""
        candidates = "state, plain" if self._includes_plain else "state"
        select = f"""SELECT uuid, messages.id, newest, messages.id IS plain,
                published, sent, encoding, silent_since, is_backdated
            FROM series CROSS JOIN publishers ON publishers.id = publisher
            CROSS JOIN messages ON messages.id IN ({candidates}) WHERE topic = ? ORDER BY sent DESC"""
        found: list[tuple[Selected, TopicMessage[Any]]] = []
        with closing(self._execute(select, (topic,))) as cursor:
            while rows := cursor.fetchmany(max(_FIRST_BATCH, len(found))):
                found += [_with_outline(topic, row) for row in rows]
                _, oldest = found[-1]
                found.sort(key=lambda pair: pair[0].id)
                values = [value for _, value in found]
                current = current_of(values)
                if current is not None and sent_of(oldest) <= _rivals_begin(current, values):
                    break
        return next(selected for selected, value in found if value is current)


def _with_outline(topic: str, row: tuple[Any, ...]) -> tuple[Selected, TopicMessage[Any]]:
    uuid, message_id, newest, is_plain, published, sent, encoding, silence, is_backdated = row
    if is_plain:  # The last two columns describe the state of its series.
        silence = None
        is_backdated = False
    keep = bool(encoding & KEEP)
    value = outline(UUID(bytes=uuid), published, sent, silence, keep=keep, is_backdated=is_backdated)
    return Selected(topic, uuid, message_id, newest, is_plain), value


def _rivals_begin(current: TopicMessage[Any], values: Sequence[TopicMessage[Any]]) -> int:
    """Return the date up to which further messages cannot change that one of some values is current."""
    date = rank(sent_of(current))
    silences = [silent_since(value) for value in values if sent_of(value) >= date]
    return min([date, *(silence - SAME_TIME_NS for silence in silences if silence is not None)])
