"""The file of a keeper: what it stores, deletes and returns."""

import os
import random
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest
from msgspec.structs import replace

import covey.mesh.topics.storage.ages as ages
from covey.errors import ResourceError
from covey.mesh.topics.message import Role
from covey.mesh.topics.properties import KEEP
from covey.mesh.topics.state.dates import is_undated, undated
from covey.mesh.topics.storage.heads import Heads
from covey.mesh.topics.storage.store import MessageStore, StoredMessage
from tests.marks import not_on_windows
from tests.mesh.topics.generated import random_pattern, random_topic

PUBLISHER = UUID(int=1)
DAY = 86400


@contextmanager
def opened(path: Path, max_size: int = 1 << 30, max_age: float | None = None) -> Iterator[MessageStore]:
    store = MessageStore(path, max_size, max_age)
    try:
        yield store
    finally:
        store.close()


def message(topic: str, number: int, data: bytes = b"x", **others: Any) -> StoredMessage:
    about = {"uuid": PUBLISHER, "name": "a", "published": number, "sent": time.time_ns(), "encoding": 0}
    return StoredMessage(topic=topic, data=data, **(about | others))


def stored(store: MessageStore, since: int = 0, matches: Callable[[str], bool] | None = None) -> list[int]:
    """Return the numbers of all messages."""
    found: list[StoredMessage] = []
    while page := store.history(since, matches, found[-1].id if found else 0):
        found += page
    return [message.published for message in found]


def newest(store: MessageStore, prefix: bytes = b"") -> dict[str, int]:
    """Return the number of the newest message of each topic."""
    return {
        message.topic: message.published
        for page in store.newest(prefix, lambda _topic: True)
        for message in page
    }


@contextmanager
def full_disk(size: int = 0) -> Iterator[None]:
    """Let no file grow beyond a size."""
    import resource

    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


# -- size


def test_the_newest_message_of_each_topic_stays_longest(tmp_path: Path) -> None:
    with opened(tmp_path / "a.db", 100_000) as store:
        store.add([message("rare", 1)])
        for number in range(50):
            store.add([message(f"t/{number % 5}", number, bytes(10_000))])
        assert newest(store) == {"rare": 1} | {f"t/{n}": 45 + n for n in range(5)}
        assert store.topics == 6


@pytest.mark.integration
def test_the_file_stays_within_its_size_and_uses_it(tmp_path: Path) -> None:
    path = tmp_path / "a.db"
    with opened(path, 1_000_000) as store:
        for begin in range(0, 15_000, 500):
            store.add([message(f"a topic with a long name/{n}", n) for n in range(begin, begin + 500)])
        left = stored(store)
        assert left == [*range(left[0], 15_000)]
        assert len(left) < 15_000 / 2
        assert store.topics == len(left)
    assert 900_000 < path.stat().st_size < 1_200_000
    with sqlite3.connect(path) as file:
        assert file.execute("SELECT count(*) FROM series").fetchone() == (len(left),)
    file.close()


SETPOINTS = {f"set/{number}": number for number in range(1, 21)}


def add_setpoints(store, size=1):
    store.add([message(topic, number, bytes(size), encoding=KEEP) for topic, number in SETPOINTS.items()])


@pytest.mark.parametrize(
    ("topics", "encoding"), [(1, 0), (1, KEEP), (600, 0)], ids=["events", "values", "events on many topics"]
)
@pytest.mark.parametrize("size", [10_000, 200_000])
def test_a_burst_larger_than_the_file_spares_current_values(tmp_path, topics, encoding, size):
    path = tmp_path / "a.db"
    count = 5_000_000 // size
    with opened(path, 1_000_000) as store:
        add_setpoints(store)
        store.add([message("set/1", 50)])
        burst = [message(f"cam/{n % topics}", 100 + n, bytes(size), encoding=encoding) for n in range(count)]
        assert store.add(burst) == count
        assert set(stored(store)) >= {*SETPOINTS.values(), 99 + count}
        assert newest(store, b"set/") == SETPOINTS
    assert path.stat().st_size < 1_100_000 + size


@pytest.mark.parametrize(("size", "encoding"), [(1_200_000, KEEP), (1_030_000, KEEP), (900_000, 0)])
def test_a_message_that_cannot_fit_is_refused_and_evicts_nothing(tmp_path, size, encoding):
    with opened(tmp_path / "a.db", 1_000_000) as store:
        store.add([message("log", number) for number in (30, 31)])
        add_setpoints(store, size=10_000)
        large = message("set/1", 50, bytes(size), encoding=encoding)
        assert store.add([message("log", 32), large, message("log", 33)]) == 2
        assert store.refused == [large]
        assert stored(store) == [30, 31, *SETPOINTS.values(), 32, 33]
        assert newest(store) == SETPOINTS | {"log": 33}


def test_only_the_eviction_of_current_values_is_reported(tmp_path, caplog):
    with opened(tmp_path / "a.db", 1_000_000) as store:
        add_setpoints(store)
        store.add([message("log", number, bytes(10_000)) for number in range(100, 300)])
        store.add([message("map", 300, bytes(1_030_000), encoding=KEEP)])
        assert store.refused
        assert not caplog.text
        for number in range(400, 430):
            store.add([message(f"job/{number}", number, bytes(50_000), encoding=KEEP)])
        assert caplog.text.count("the oldest current values are deleted; raise max_size") == 1


def test_a_large_value_can_replace_itself(tmp_path):
    with opened(tmp_path / "a.db", 1_000_000) as store:
        add_setpoints(store)
        for number in (50, 51, 52):
            assert store.add([message("map", number, bytes(800_000), encoding=KEEP)]) == 1
        assert newest(store) == SETPOINTS | {"map": 52}


def test_forgetting_a_topic_takes_as_many_steps_in_a_large_file(tmp_path):
    def steps_with(count):
        steps = []
        with opened(tmp_path / f"{count}.db") as store:
            store.add([message(f"t/{number}", 1, encoding=KEEP) for number in range(count)])
            store._database.set_progress_handler(lambda: steps.append(1), 10)
            store.forget({("t/0", PUBLISHER): 1, (f"t/{count - 1}", PUBLISHER): 1})
            assert store.topics == count - 2
            return len(steps)

    assert steps_with(3000) < 2 * steps_with(10)


def test_publishers_without_messages_leave_nothing_behind(tmp_path: Path) -> None:
    path = tmp_path / "a.db"
    with opened(path, 50_000) as store:
        for number in range(100):
            store.add([message("t", number, bytes(1000), uuid=UUID(int=number))])
        left = len(stored(store))
    with sqlite3.connect(path) as file:
        assert file.execute("SELECT count(*) FROM publishers").fetchone() == (left,)
    file.close()


# -- age


class Clocks:
    """The clock of a machine and its uptime, in seconds."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.time, self.uptime = 1.8e9, 1000.0
        readings = SimpleNamespace(
            time_ns=lambda: int(self.time * 1e9), monotonic_ns=lambda: int(self.uptime * 1e9)
        )
        monkeypatch.setattr(ages, "time", readings)

    def run(self, seconds: float) -> None:
        self.time += seconds
        self.uptime += seconds


@pytest.fixture
def clocks(monkeypatch: pytest.MonkeyPatch) -> Clocks:
    return Clocks(monkeypatch)


def test_messages_expire_even_across_a_restart(tmp_path: Path, clocks: Clocks) -> None:
    with opened(tmp_path / "a.db", max_age=DAY) as store:
        store.add([message("old", 1)])
        clocks.run(DAY / 2)
        store.add([message("new", 2)])
    clocks.run(DAY / 2 + 1)
    with opened(tmp_path / "a.db", max_age=DAY) as store:
        assert stored(store) == [2]
        assert newest(store) == {"new": 2}
        store.add([])
        assert store.topics == 1
        clocks.run(DAY / 2)
        assert stored(store) == []


@pytest.mark.parametrize("wrong", [10 * 365 * DAY, -10 * 365 * DAY, -1.8e9])
def test_a_start_with_a_wrong_clock_deletes_nothing(tmp_path: Path, clocks: Clocks, wrong: float) -> None:
    with opened(tmp_path / "a.db", max_age=DAY) as store:
        store.add([message("t", 1)])
    clocks.uptime = 20
    clocks.time += wrong
    with opened(tmp_path / "a.db", max_age=DAY) as store:
        store.add([message("t", 2)])
        clocks.run(100)
        clocks.time -= wrong  # it is set right
        store.add([message("t", 3)])
        clocks.run(DAY - 200)
        assert stored(store) == [1, 2, 3]
    with opened(tmp_path / "a.db", max_age=DAY) as store:
        assert stored(store) == [1, 2, 3]
        clocks.run(150)
        assert stored(store) == [3]


def test_a_file_may_move_to_a_machine_that_has_run_for_years(tmp_path: Path, clocks: Clocks) -> None:
    with opened(tmp_path / "a.db", max_age=DAY) as store:
        store.add([message("t", 1)])
    clocks.uptime += 1000 * DAY
    clocks.time += 60
    with opened(tmp_path / "a.db", max_age=DAY) as store:
        assert stored(store) == [1]


# -- forgetting


def test_only_values_that_their_publisher_forgot_are_deleted(tmp_path: Path) -> None:
    other = UUID(int=2)
    with opened(tmp_path / "a.db") as store:
        store.add(
            [
                message("t", 1),
                message("t", 2, uuid=other, name="b"),
                message("t", 3),
                message("u", 4),
                message("t", 5),
            ]
        )
        store.forget({("t", PUBLISHER): 3, ("u", other): 9, ("unknown", other): 9})
        assert stored(store) == [2, 4, 5]
        store.forget({("t", PUBLISHER): 9, ("u", PUBLISHER): 9})
        assert stored(store) == [2]
        assert newest(store) == {"t": 2}
        store.add([message("t", 10)])
        assert newest(store) == {"t": 10}


@not_on_windows("Windows has no limit on the size of files")
def test_a_value_forgotten_on_a_full_disk_does_not_return(tmp_path: Path) -> None:
    path = tmp_path / "a.db"
    with opened(path) as store:
        store.add([message("secret/é", 1), message("t", 2)])
        with full_disk():
            store.forget({("secret/é", PUBLISHER): 1})
            assert (stored(store), newest(store)) == ([2], {"t": 2})
            with suppress(ResourceError):
                store.close()
    with full_disk(), opened(path) as store:
        assert stored(store) == [2]
    with opened(path) as store:
        assert stored(store) == [2]
        store.add([message("secret/é", 3)])
        assert newest(store) == {"secret/é": 3, "t": 2}
    with sqlite3.connect(path) as file:
        assert file.execute("SELECT published FROM messages").fetchall() == [(2,), (3,)]
    file.close()


# -- reading


def test_repeated_kept_messages_are_stored_once(tmp_path: Path) -> None:
    with opened(tmp_path / "a.db") as store:
        assert store.add([message("t", 1), message("t", 5), message("u", 2)]) == 3
        again = [message("t", n, kept=True) for n in (1, 5, 6)] + [message("v", 3, kept=True)]
        assert store.add(again) == 2
    with opened(tmp_path / "a.db") as store:
        assert store.add(again) == 0
        assert stored(store) == [1, 5, 2, 6, 3]


def test_reading_takes_as_many_steps_as_there_are_messages_to_return(tmp_path: Path) -> None:
    def steps(count: int) -> int:
        taken = 0

        def count_one() -> None:
            nonlocal taken
            taken += 1

        with opened(tmp_path / f"{count}.db") as store:
            store.add([message("t", number, sent=number) for number in range(1, count + 1)])
            store._database.set_progress_handler(count_one, 10)
            assert len(stored(store, count - 99)) == 100
            store._database.set_progress_handler(None, 0)
        return taken

    assert steps(20_000) < 2 * steps(200)


def test_topics_are_chosen_by_pattern(tmp_path: Path) -> None:
    with opened(tmp_path / "a.db") as store:
        topics = ["", "a", "a/\0", "a/b", "a/\U0010ffff", "b", "é"]
        store.add([message(topic, number) for number, topic in enumerate(topics)])
        assert [message.topic for message in store.history(0, lambda _: True, prefix=b"a/")] == topics[2:5]
        assert newest(store, b"a") == {
            topic: number for number, topic in enumerate(topics) if topic[:1] == "a"
        }
        assert stored(store, matches="é".__eq__) == [6]


# -- files


@pytest.mark.integration
def test_files_that_cannot_be_used_say_why(tmp_path: Path) -> None:
    path = tmp_path / "a.db"
    with opened(path), pytest.raises(ResourceError, match="another keeper"):
        MessageStore(path, 1, None)
    (tmp_path / "text").write_bytes(b"no database" * 100)
    with pytest.raises(ResourceError, match="not a database"):
        MessageStore(tmp_path / "text", 1, None)
    with sqlite3.connect(tmp_path / "other.db") as other:
        other.execute("CREATE TABLE t (x)")
    other.close()
    with pytest.raises(ResourceError, match="another program"):
        MessageStore(tmp_path / "other.db", 1, None)
    with sqlite3.connect(path) as newer:
        newer.execute("PRAGMA user_version = 99")
    newer.close()
    with pytest.raises(ResourceError, match="newer covey"):
        MessageStore(path, 1, None)
    with pytest.raises(ResourceError, match="No such file"):
        MessageStore(tmp_path / "missing/a.db", 1, None)


def test_a_damaged_file_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "a.db"
    with opened(path) as store:
        store.add([message("t", number, bytes(10_000)) for number in range(50)])
    with path.open("r+b") as file:
        file.seek(3 * 4096)
        file.write(b"\xff" * 100_000)
    with pytest.raises(ResourceError, match=r"malformed.*move the file away"):
        MessageStore(path, 1 << 20, None)


def test_a_file_whose_damage_shows_later_is_set_aside(tmp_path, caplog):
    path = tmp_path / "a.db"
    for attempt in 1, 2:
        with opened(path) as store:
            store.add([message("old", 1)])
        with path.open("r+b") as file:
            file.seek(4096)  # The table of publishers.
            file.write(bytes(4096))
        with opened(path) as store:
            assert store.add([message("new", 2, uuid=UUID(int=attempt + 1))]) == 1
            assert newest(store) == {"new": 2}
        assert (tmp_path / f"a.db.damaged-{attempt}").exists()
        assert f"a.db.damaged-{attempt}" in caplog.messages[-1]


def test_reading_reports_that_a_damaged_file_could_not_be_replaced(tmp_path, monkeypatch):
    def refuse(*_paths):
        raise PermissionError

    path = tmp_path / "a.db"
    with opened(path) as store:
        store.add([message("old", 1)])
    with path.open("r+b") as file:
        file.seek(4096)  # The table of publishers.
        file.write(bytes(4096))
    with opened(path) as store:
        with monkeypatch.context() as patch:
            patch.setattr(os, "replace", refuse)
            with pytest.raises(ResourceError):
                store.add([message("new", 2, uuid=UUID(int=2))])
        for read in (
            lambda: stored(store),
            lambda: stored(store, matches=lambda _topic: True),
            lambda: newest(store),
            lambda: store.has_only((b"",)),
        ):
            with pytest.raises(ResourceError):
                read()
        store.add([message("new", 3)])
        assert stored(store, matches=lambda _topic: True) == [3]


@pytest.mark.parametrize("first_is_ahead", [-1, 3600])
def test_the_newest_of_several_publishers_is_served_and_stays_longest(tmp_path, first_is_ahead):
    """A message from the future was stored before the clock was set back."""
    now = time.time_ns()
    expected = 1 if first_is_ahead < 0 else 2
    with opened(tmp_path / "a.db", 100_000) as store:
        store.add([message("config", 1, sent=now + first_is_ahead * 10**9)])
        store.add([message("config", 2, uuid=UUID(int=2), sent=now - 2 * 10**9)])
        assert newest(store) == {"config": expected}
        for number in range(30):
            store.add([message("busy", 10 + number, bytes(10_000))])
        assert stored(store, matches=lambda topic: topic == "config") == [expected]


@not_on_windows("Windows has no limit on the size of files")
def test_a_message_too_large_for_the_disk_does_not_affect_others(tmp_path: Path) -> None:
    with opened(tmp_path / "a.db") as store:
        store.add([message("t", 1)])
        with full_disk(300_000):
            for _ in range(5):
                with pytest.raises(ResourceError, match="disk"):
                    store.add([message("t", 2, bytes(500_000)), message("new", 2)])
        store.add([message("t", 3), message("new", 4)])
        assert stored(store) == [1, 3, 4]
        assert store.topics == 2


@pytest.mark.parametrize("umask", [0o000, 0o022, 0o777])
@not_on_windows("Windows has no permission bits")
def test_only_its_owner_can_read_a_file(tmp_path: Path, umask: int) -> None:
    former = os.umask(umask)
    try:
        with opened(tmp_path / "a.db") as store:
            store.add([message("t", 1)])
            assert {path.name: path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {
                "a.db": 0o600,
                "a.db-wal": 0o600,
                "a.db-forgotten": 0o600,
            }
        for path in tmp_path.iterdir():
            path.chmod(0o666)
        (tmp_path / "a.db-wal").touch()
        (tmp_path / "a.db-wal").chmod(0o666)
        with opened(tmp_path / "a.db"):
            assert {path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {0o600}
    finally:
        os.umask(former)


_VERSION_1 = """
CREATE TABLE messages (id INTEGER PRIMARY KEY, topic TEXT NOT NULL, uuid BLOB NOT NULL, name TEXT NOT NULL,
    published INTEGER NOT NULL, sent INTEGER NOT NULL, encoding INTEGER NOT NULL, data BLOB NOT NULL);
CREATE INDEX by_time ON messages (sent);
CREATE TABLE newest (topic TEXT PRIMARY KEY, id INTEGER NOT NULL UNIQUE) WITHOUT ROWID;
CREATE TRIGGER added AFTER INSERT ON messages BEGIN INSERT OR REPLACE INTO newest VALUES (NEW.topic, NEW.id); END;
CREATE TRIGGER deleted AFTER DELETE ON messages BEGIN DELETE FROM newest WHERE id = OLD.id; END;
PRAGMA application_id = 1668249209; PRAGMA user_version = 1;
"""


@pytest.mark.integration
def test_a_file_of_version_1_opens_completely_even_after_an_interruption(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "a.db"
    with sqlite3.connect(path) as former:
        former.executescript(_VERSION_1)
        rows = [(f"t/{n % 7}", UUID(int=n % 3).bytes, "a", n, n, 1, bytes([n % 256])) for n in range(12_000)]
        columns = "topic, uuid, name, published, sent, encoding, data"
        former.executemany(f"INSERT INTO messages ({columns}) VALUES (?, ?, ?, ?, ?, ?, ?)", rows)
    former.close()
    convert, parts = MessageStore._migrate_page, []

    def stop_after_the_first(store: MessageStore) -> bool:
        if parts:
            raise KeyboardInterrupt
        parts.append(convert(store))
        return True

    monkeypatch.setattr(MessageStore, "_migrate_page", stop_after_the_first)
    with pytest.raises(KeyboardInterrupt):
        MessageStore(path, 1 << 30, 60)
    monkeypatch.undo()
    with opened(path, max_age=60) as store:
        found, after = [], 0
        while page := store.history(0, None, after):
            found += [
                (
                    message.topic,
                    message.uuid.bytes,
                    message.name,
                    message.published,
                    message.sent,
                    message.encoding,
                    message.data,
                )
                for message in page
            ]
            after = page[-1].id
        assert found == rows
        assert newest(store) == {f"t/{n % 7}": n for n in range(11_993, 12_000)}


def test_skipping_topics_by_their_literals_loses_no_match(tmp_path: Path) -> None:
    rng = random.Random(0)
    topics = {random_topic(rng) for _ in range(200)} | {"a\0/b"}
    with opened(tmp_path / "a.db") as store:
        store.add([message(topic, 1) for topic in topics])
        for pattern in [random_pattern(rng) for _ in range(200)]:
            pages = store.newest(pattern.prefix, lambda _topic: True, None, pattern.literals)
            found = {message.topic for page in pages for message in page}
            assert found >= {topic for topic in topics if pattern.matches(topic.encode())}
            assert all(literal in topic.encode() for topic in found for literal in pattern.literals)


@pytest.mark.parametrize("is_original", [False, True])
def test_copies_of_a_new_value_in_one_commit_are_not_taken_for_replaced_ones(tmp_path, is_original):
    now = time.time_ns()

    def value(publisher, age, data, **others):
        sent = now - int(age * 1e9)
        return message("a", sent, data, uuid=UUID(int=publisher), sent=sent, encoding=KEEP, **others)

    copy = value(2, 10.15, b"closed", is_backdated=True)
    other = value(3, 10.1, b"closed", is_backdated=not is_original)
    with opened(tmp_path / "file") as store:
        store.add([value(1, 60, b"open")])
        store.add([copy, other])
        assert newest(store) == {"a": other.published}


# -- last words


@pytest.mark.parametrize("has_newer_rival", [False, True])
@pytest.mark.parametrize("is_one_commit", [False, True])
def test_false_last_words_give_way_to_the_value_that_they_have_replaced(
    tmp_path, has_newer_rival, is_one_commit
):
    now = time.time_ns()
    rival = message("a", 1, uuid=UUID(int=2), sent=now - (2 if has_newer_rival else 4) * 10**9, encoding=KEEP)
    value = message("a", 2, sent=now - 3 * 10**9, encoding=KEEP)
    will = message("a", 3, sent=now, silent_since=now - 10**9)
    with opened(tmp_path / "file") as store:
        store.add([rival])
        for commit in [[value, will]] if is_one_commit else [[value], [will]]:
            store.add(commit)
        assert newest(store) == {"a": 3}
        store.withdraw_last_words([PUBLISHER])
        assert newest(store) == {"a": 1 if has_newer_rival else 2}


# -- the values of other keepers


def test_identical_copies_share_their_queries(tmp_path: Path) -> None:
    values = [message(f"t/{number}", number + 1, encoding=KEEP) for number in range(600)]
    with opened(tmp_path / "db") as store:
        store.add(values)
        statements: list[str] = []
        store._database.set_trace_callback(statements.append)
        assert store.add([replace(value, role=Role.COPY) for value in values]) == 0
        assert len(statements) < 20


@pytest.mark.parametrize("seed", range(5))
def test_skipping_identical_copies_changes_no_result(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    began = time.time_ns() - DAY * 10**9

    def random_value() -> StoredMessage:
        published = began + rng.randrange(3) * 60 * 10**9
        return message(
            f"t/{rng.randrange(20)}",
            published,
            uuid=UUID(int=rng.randrange(2)),
            sent=rng.choice([published, published, undated(published)]),
            encoding=rng.choice([KEEP, KEEP, 0]),
            role=rng.choice([Role.MESSAGE, Role.COPY, Role.COPY]),
        )

    commits = [[random_value() for _ in range(30)] for _ in range(8)]

    def results(name: str) -> list[object]:
        found: list[object] = []
        with opened(tmp_path / name) as store:
            for commit in commits:
                found += [store.add(commit), store.take_unannounced()]
                pages = store.newest(b"", lambda _topic: True)
                found += [(one.id, is_undated(one.sent)) for page in pages for one in page]
        return found

    optimized = results("optimized")
    monkeypatch.setattr(Heads, "without_identical", lambda _heads, copies: copies)
    assert results("plain") == optimized


# -- last words that are not due yet


def test_the_key_of_an_author_is_stored_as_long_as_its_last_words(tmp_path: Path) -> None:
    will = message("t", 1, role=Role.PENDING, author_key=b"k" * 32)
    with opened(tmp_path / "db") as store:
        store.add([will])
    with opened(tmp_path / "db") as store:
        assert [one.author_key for one in store.pending_wills()] == [will.author_key]
        store.add([replace(will, role=Role.WITHDRAWN)])
        assert not store._database.execute("SELECT * FROM authors").fetchall()


def test_a_file_without_the_keys_of_authors_keeps_its_last_words(tmp_path: Path) -> None:
    with opened(tmp_path / "db") as store:
        store.add([message("t", 1, role=Role.PENDING)])
        store._database.execute("DROP TABLE authors")
    with opened(tmp_path / "db") as store:
        assert [(one.topic, one.author_key) for one in store.pending_wills()] == [("t", b"")]


# -- the lock


@pytest.mark.integration
def test_a_refused_second_store_leaves_the_file_locked_for_other_processes(tmp_path: Path) -> None:
    read = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('SELECT * FROM heads')"
    with opened(tmp_path / "db"):
        with pytest.raises(ResourceError, match="another keeper uses it, or another program"):
            MessageStore(tmp_path / "db", 1 << 30, None)
        other = subprocess.run([sys.executable, "-c", read, tmp_path / "db"], capture_output=True, text=True)
    assert "database is locked" in other.stderr


@not_on_windows("its error for a folder differs")
def test_a_folder_is_refused_and_keeps_its_mode(tmp_path: Path) -> None:
    mode = tmp_path.stat().st_mode
    with pytest.raises(ResourceError, match=r"(?i)is a directory"):
        MessageStore(tmp_path, 1 << 30, None)
    assert tmp_path.stat().st_mode == mode


def runs_of_a_job(count: int, **others: Any) -> list[StoredMessage]:
    return [message("job", number, uuid=UUID(int=number), **others) for number in range(1, count + 1)]


def test_storing_and_confirming_a_value_reads_none_of_the_earlier_runs(tmp_path: Path) -> None:
    def steps_after(count: int) -> int:
        steps = []
        *earlier, last = runs_of_a_job(count, encoding=KEEP)
        with opened(tmp_path / f"{count}.db") as store:
            store.add(earlier)
            store._database.set_progress_handler(lambda: steps.append(1), 10)
            store.add([last])
            assert store.has_stored("job", last.uuid, last.published)
            return len(steps)

    assert steps_after(3000) < 2 * steps_after(10)


def test_recent_history_matches_none_of_the_earlier_runs(tmp_path: Path) -> None:
    runs = [replace(run, sent=run.sent + 1000 * run.published) for run in runs_of_a_job(500)]
    matched = []
    with opened(tmp_path / "db") as store:
        store.add(runs)
        assert stored(store, runs[-3].sent, lambda topic: not matched.append(topic)) == [498, 499, 500]
    assert len(matched) < 10


@pytest.mark.parametrize("topics", [5, 100, 1000])
def test_long_history_does_not_match_all_topics_for_each_page(tmp_path, monkeypatch, topics) -> None:
    monkeypatch.setattr("covey.mesh.topics.storage.store._PAGE_MESSAGES", 20)
    matched = []

    def matches(topic: str) -> bool:
        matched.append(topic)
        return int(topic) % 5 > 0

    with opened(tmp_path / "db") as store:
        store.add([message(str(number % topics), number) for number in range(1000)])
        assert stored(store, 0, matches) == [number for number in range(1000) if number % 5]
    assert len(matched) < 3000


def test_eviction_leaves_no_series_or_publisher_of_an_evicted_run(tmp_path: Path) -> None:
    with opened(tmp_path / "db", max_size=100_000) as store:
        store.add([message("old", 1, encoding=KEEP, uuid=UUID(int=10**6))])
        store.add(runs_of_a_job(2000, encoding=KEEP))
        left = len(stored(store))
        assert left < 1000
        assert (newest(store), store.topics) == ({"old": 1, "job": 2000}, 2)
        for table in ("series", "publishers"):
            assert store._execute(f"SELECT count(*) FROM {table}").fetchone() == (left,)


def test_a_forget_compares_only_the_last_runs(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("covey.mesh.topics.storage.heads._MAX_RUNS", 10)
    with opened(tmp_path / "db") as store:
        store.add([replace(run, name=str(run.published)) for run in runs_of_a_job(200, encoding=KEEP)])
        dated = []
        of_value = store._dates.of_value
        monkeypatch.setattr(store._dates, "of_value", lambda *row: dated.append(row) or of_value(*row))
        store.forget({("job", UUID(int=200)): 200})
        assert newest(store) == {"job": 199}
    assert len(dated) < 30
