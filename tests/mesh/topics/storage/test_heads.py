"""How a keeper finds the current values in its file."""

import sqlite3
import time
from contextlib import closing
from random import Random
from types import SimpleNamespace
from uuid import UUID

import pytest
from msgspec.structs import replace

from covey.mesh.peer import Peer
from covey.mesh.topics.state.current import current_of
from covey.mesh.topics.state.marks import is_deletion, is_state
from covey.mesh.topics.state.stored_frames import as_message
from covey.mesh.topics.storage import heads
from covey.mesh.topics.storage.ingest import Ingest
from covey.mesh.topics.storage.store import MessageStore
from tests.mesh.topics.state.test_current import CASES, SECOND, A, B, C, deletion, last_words, restored, value


def store_all(store, messages):
    ingest = Ingest(SimpleNamespace(began=0, queue_marker=None))
    store.add(ingest._rows(messages))


def served(store):
    return [as_message(row) for page in store.newest(b"", lambda topic: True) for row in page]


@pytest.mark.parametrize("case", [case for case in CASES if "run" not in case])
@pytest.mark.parametrize("is_copy", [False, True])
def test_a_keeper_follows_the_rule_in_any_order_of_arrival(case, is_copy, tmp_path):
    winner, loser = (replace(message, stored=is_copy) for message in CASES[case])
    for number, messages in enumerate(([winner, loser], [loser, winner])):
        with closing(MessageStore(tmp_path / str(number), 10**8, None)) as store:
            store_all(store, messages)
            assert [message.publisher for message in served(store)] == [winner.publisher]


@pytest.mark.parametrize("batch_size", [1, 7, 300])
@pytest.mark.parametrize("seed", range(2))
def test_a_keeper_serves_the_current_value_or_else_the_newest_event(seed, batch_size, tmp_path):
    random, messages = Random(seed), []
    for sent in random.sample(range(100, 1000), 150):
        sender = Peer(UUID(int=sent), "node", "")
        topic = f"t/{random.randrange(30)}"
        kept = [make(sender, sent, topic=topic) for make in (value, restored, deletion)]
        will = last_words(sender, sent, sent - 0.5, topic=topic)
        messages.append(random.choice([will, *kept, value(sender, sent, keep=False, topic=topic)]))
    with closing(MessageStore(tmp_path / "file", 10**8, None)) as store:
        for begin in range(0, len(messages), batch_size):
            store_all(store, messages[begin : begin + batch_size])
        found = served(store)
    for topic in {message.topic for message in messages}:
        values = [replace(message, stored=True) for message in messages if message.topic == topic]
        state = current_of([*filter(is_state, values)])
        newest = current_of(values) if state is None or state.deleted else state
        expected = {one.publisher for one in (newest, state) if one is not None}
        assert {message.publisher for message in found if message.topic == topic} == expected


def test_a_keeper_does_not_compare_all_runs_of_a_program(tmp_path, monkeypatch):
    runs = [Peer(UUID(int=number), "cron", "") for number in range(1, 500)]
    compared = []
    with closing(MessageStore(tmp_path / "file", 10**8, None)) as store:
        store_all(store, [value(run, run.uuid.int) for run in runs])
        monkeypatch.setattr(heads, "current_of", lambda values: compared.extend(values) or current_of(values))
        store_all(store, [last_words(Peer(UUID(int=0), "", ""), 502, died=498.5)])
        assert [message.publisher for message in served(store)] == runs[-1:]
    assert len(compared) < 20


def test_a_value_stays_current_when_the_date_of_the_one_that_it_replaced_arrives(tmp_path, monkeypatch):
    now = time.time_ns()
    with closing(MessageStore(tmp_path / "file", 10**8, None)) as store:
        store_all(store, [value(A, now / SECOND + 60), value(B, now / SECOND)])
    monkeypatch.setattr(time, "time_ns", lambda: now + 120 * SECOND)
    with closing(MessageStore(tmp_path / "file", 10**8, None)) as store:
        assert [message.publisher for message in served(store)] == [B]
        store.forget({("t", B.uuid): 2 * now})
        assert [message.publisher for message in served(store)] == [A]


def test_a_file_of_version_3_is_migrated_with_its_current_values(tmp_path):
    messages = [value(A, 5), value(B, 3), value(C, 7, keep=False), value(A, 6, topic="u")]
    with closing(MessageStore(tmp_path / "file", 10**8, None)) as store:
        store_all(store, messages)
    with closing(sqlite3.connect(tmp_path / "file", isolation_level=None)) as file:
        file.executescript("""
            CREATE TABLE old AS SELECT * FROM series; DROP TABLE series; DROP TABLE heads; DROP TABLE wills;
            CREATE TABLE series (id INTEGER PRIMARY KEY, topic, publisher, first, newest,
                plain, state, silent_since, is_backdated NOT NULL DEFAULT 0, UNIQUE (topic, publisher));
            INSERT INTO series
                SELECT id, topic, publisher, first, newest, plain, state, silent_since, is_backdated FROM old;
            DROP TABLE old; PRAGMA user_version = 3""")
    with closing(MessageStore(tmp_path / "file", 10**8, None)) as store:
        store_all(store, [value(B, 3, stored=True, shift=10 * SECOND)])  # It was seen, so it stays replaced.
        assert [(message.topic, message.publisher) for message in served(store)] == [("t", A), ("u", A)]


def test_the_current_value_outlasts_a_flood_of_events_on_its_topic(tmp_path):
    with closing(MessageStore(tmp_path / "file", 100_000, None)) as store:
        store_all(store, [value(A, 1, data=b"state"), value(A, 2, keep=False)])
        for sent in range(3, 60):
            store_all(store, [value(B, sent, data=bytes(10_000), keep=False)])
        assert [(message.sent, message.keep) for message in served(store)] == [(1, True)]


def test_no_deleted_value_returns_when_its_deletion_is_evicted(tmp_path):
    with closing(MessageStore(tmp_path / "file", 10**8, None)) as store:
        store_all(store, [deletion(A, 5), restored(B, 3)])
        store._evict("id <= ?", 1)
        assert served(store) == []


def test_a_file_of_version_2_is_migrated_with_its_last_words_and_deletions(tmp_path):
    path = tmp_path / "file"
    messages = [
        *(value(A, 1, topic=topic, data=b"online") for topic in ("alive", "dead", "cleared", "button")),
        value(A, 2, topic="dead", data=b"offline", keep=False),
        value(B, 3, topic="cleared", data=b"", keep=False, encoding=4),
        value(A, 4, topic="button", data=b"pressed", keep=False, encoding=4),
        value(B, 5, topic="command", data=b"open", keep=False),
    ]
    with closing(MessageStore(path, 10**8, None)) as store:
        store_all(store, messages)
    with closing(sqlite3.connect(path, isolation_level=None)) as file:
        file.executescript("""
            CREATE TABLE old (id INTEGER PRIMARY KEY, topic TEXT NOT NULL, publisher INTEGER NOT NULL,
                first INTEGER NOT NULL, newest INTEGER NOT NULL, UNIQUE (topic, publisher));
            INSERT INTO old SELECT id, topic, publisher, first, newest FROM series;
            DROP TABLE heads; DROP TABLE wills;
            DROP TABLE series; ALTER TABLE old RENAME TO series; PRAGMA user_version = 2""")
    for _ in range(2):
        with closing(MessageStore(path, 10**8, None)) as store:
            state = {message.topic: message for message in served(store) if is_state(message)}
            history = [as_message(row).data for row in store.history(0, None)]
        assert {topic: message.data for topic, message in state.items()} == {
            "alive": b"online",
            "button": b"online",
            "cleared": b"",
            "dead": b"offline",
        }
        assert is_deletion(state["cleared"])
        assert history == [message.data for message in messages]
