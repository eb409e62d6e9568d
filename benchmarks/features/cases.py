"""Each case starts covey's programs and those of the counterpart, and returns the rows that they measure."""

import random
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import mean

from . import gateways, members, programs, sockets, storage
from .processes import COVEY, Measure, Process, Row, Site, cpu_time, time_per_item

MAX_PUBLISHERS = 10
_POLLS = 3
_LINE = "Jan  4 21:00:00 kitchen app[{}]: request served in 12 ms for /index.html\n"
_SUBSCRIBING_TIME = 1.0
"""Seconds in which a subscriber's command starts. Neither covey's nor mosquitto's says when it has."""


def reads(site: Site, publisher_count: int, pause: float = 0) -> list[Row]:
    """A node without subscriptions reads one kept value again and again. All nodes count, but not in pauses."""
    count = site.count(1000 // publisher_count)

    def start(keeping: str, reading: str) -> Measure:
        publishers = [
            site.python(1 + number, keeping, f"value/{number}") for number in range(publisher_count)
        ]
        for publisher in publishers:
            publisher.line()
        reader = site.python(0, reading, publisher_count)
        reader.line()

        def measure() -> float:
            reader.ask(1)  # The connections may have ended while the counterpart was measured.
            return time_per_item(reader, count, count, reader, *publishers)

        def measure_after_pause() -> float:
            time.sleep(0 if site.options.is_smoke else pause)
            return time_per_item(reader, 1, 1, reader, *publishers)

        def measure_polls() -> float:
            return mean(measure_after_pause() for _ in range(_POLLS))

        return measure_polls if pause else measure

    ours = start(programs.KEEPING, programs.READING)
    theirs = start(programs.ZENOH_KEEPING, programs.ZENOH_READING)
    site.settle()
    among = "one publisher" if publisher_count == 1 else f"{publisher_count} publishers"
    pace = f"every {pause:g} s" if pause else "in a loop"
    return [Row(f"`current` {pace}, with {among}", ours, "zenoh", theirs)]


def bursts(site: Site, subscriber_count: int) -> list[Row]:
    """The same pyzmq program sends 20 bursts a second on either library. Only the publisher counts."""
    generator = random.Random(1)
    lengths = [int(300 ** generator.random()) for _ in range(site.count(40))]

    def start(library: str) -> Measure:
        publisher = site.python(0, programs.BURSTS, library, subscriber_count, *lengths)
        subscribers = site.python(0, programs.SUBSCRIBERS, publisher.line(), subscriber_count)
        publisher.line()

        def measure() -> float:
            before = cpu_time(publisher)
            publisher.order("begin")
            subscribers.ask(sum(lengths))
            publisher.line()
            return (cpu_time(publisher) - before) / sum(lengths)

        return measure

    title = f"a message in bursts of 1 to 300, to {subscriber_count} subscribers"
    return [Row(title, start("covey"), "libzmq", start("libzmq"))]


def jobs(site: Site) -> list[Row]:
    """A program publishes once, and exits at once or a little later. Its whole process counts."""
    site.start(0, *COVEY, "sub", "inbox", stdout=subprocess.DEVNULL)
    site.python(0, programs.ZENOH_INBOX).line()
    site.settle()

    def measure(source: str, seconds: float) -> float:
        return site.python(1, source, seconds).finish()

    return [
        Row(title, partial(measure, programs.JOB, life), "zenoh", partial(measure, programs.ZENOH_JOB, life))
        for title, life in [("a job that exits at once", 0), ("a job that lives for half a second", 0.5)]
    ]


def lines(site: Site) -> list[Row]:
    """A log file goes from one command to another. Both count, with their start, and so does mosquitto's broker."""
    broker = site.mosquitto()

    def write_log(count: int) -> tuple[Path, int]:
        path = site.folder / f"{count}.log"
        path.write_text("".join(map(_LINE.format, range(count))))
        return path, count

    def measure(path: Path, count: int, publish: list[str], subscribe: list[str]) -> float:
        before = cpu_time(broker)
        subscriber = site.start(0, *subscribe, count, stdout=subprocess.DEVNULL)
        time.sleep(_SUBSCRIBING_TIME)
        with path.open("rb") as log:
            publisher = site.start(0, *publish, stdin=log)
        return (publisher.finish() + subscriber.finish() + cpu_time(broker) - before) / count

    our_commands = [*COVEY, "pub", "log", "-", "--wait", "60"], [*COVEY, "sub", "log", "--count"]
    their_commands = ["mosquitto_pub", "-t", "log", "-l"], ["mosquitto_sub", "-t", "log", "-v", "-C"]
    ours = partial(measure, *write_log(site.count(1_000_000)), *our_commands)
    theirs = partial(measure, *write_log(site.count(100_000)), *their_commands)
    return [Row("a line from `covey pub -` to `covey sub`", ours, "mosquitto", theirs)]


def history(site: Site, topic_count: int) -> list[Row]:
    """A keeper serves its 100,000 messages, or those of one topic. Only it counts, next to a bare query of SQLite."""
    count = site.count(100_000)
    topics = min(topic_count, count)
    keeper = site.start(0, *COVEY, "keep", "sensors/**", "--store", f"{topic_count}.db")
    site.python(1, programs.SENSORS, count, topics, "sensors").finish()
    reader = site.python(1, programs.HISTORY)
    sqlite = site.python(0, programs.SQLITE_HISTORY, count, topics)
    reader.line()
    sqlite.line()
    site.settle()
    while int(reader.ask("sensors/**")) < count:
        time.sleep(0.1)

    def measure(asked: Process, measured: Process, pattern: str, *, is_per_message: bool) -> float:
        before = cpu_time(measured)
        found = int(asked.ask(pattern))
        return (cpu_time(measured) - before) / (found if is_per_message else 1)

    def row(title: str, pattern: str, *, is_per_message: bool) -> Row:
        query = partial(measure, pattern=pattern, is_per_message=is_per_message)
        return Row(title, partial(query, reader, keeper), "sqlite3", partial(query, sqlite, sqlite))

    return [
        row(f"a message of the history of {topic_count:,} topics", "sensors/**", is_per_message=True),
        row("a query for the history of one of them", "sensors/7", is_per_message=False),
    ]


CASES: dict[str, Callable[[Site], list[Row]]] = {
    "reads-1": partial(reads, publisher_count=1),
    "reads-10": partial(reads, publisher_count=MAX_PUBLISHERS),
    "polls": partial(reads, publisher_count=5, pause=5),
    "bursts-5": partial(bursts, subscriber_count=5),
    "bursts-50": partial(bursts, subscriber_count=50),
    "jobs": jobs,
    "lines": lines,
    "history-100": partial(history, topic_count=100),
    "history-100k": partial(history, topic_count=100_000),
    "dns": gateways.dns,
    "http": gateways.http,
    "mqtt": gateways.mqtt,
    "play": storage.play,
    "retain": storage.retain,
    "pgm": sockets.pgm,
    "new-sockets": sockets.new_sockets,
    "threads": sockets.threads,
    "members": members.members,
}
