"""A consumer that reads what it has missed from a keeper, and then goes on live; see `docs/recipes.md`.

covey keep temp/ --store keeper.db
python examples/catch_up.py readings.db
"""

import asyncio
import sqlite3
import sys
import threading
import time
from functools import cache

import covey

OVERLAP = 180  # seconds; after an outage, a publisher's messages can reach the keeper this late
INTERVAL = 10  # seconds between reads of the history
SCHEMA = """
    CREATE TABLE IF NOT EXISTS readings (id PRIMARY KEY, sent, topic, value);
    CREATE INDEX IF NOT EXISTS by_time ON readings (topic, sent);
    CREATE TABLE IF NOT EXISTS last_read AS SELECT 0.0 AS sent, '' AS id;
"""
# An MQTT broker that restarts offers its retained readings again, as a new publisher.
INSERT = """
    INSERT OR IGNORE INTO readings SELECT :id, :sent, :topic, :value WHERE NOT (:keep AND EXISTS (
        SELECT 1 FROM readings WHERE topic = :topic AND sent BETWEEN :sent - 0.1 AND :sent + 0.1
        AND value = :value AND id NOT LIKE :publisher || '%'))
"""
lock = threading.Lock()


def id_of(message):
    return f"{message.publisher.uuid} {message.published} {message.topic}"


def store(database, messages, progress=None):
    with lock, database:
        for message in messages:
            row = {"topic": message.topic, "value": message.value, "sent": message.sent, "keep": message.keep}
            row["publisher"] = str(message.publisher.uuid)
            row["id"] = id_of(message)
            if database.execute(INSERT, row).rowcount:
                print(message.topic, message.value, flush=True)
        if progress:
            database.execute("UPDATE last_read SET sent = ?, id = ?", progress)


@cache  # Each gap is reported once.
def report_gap(begin, end):
    period = f"from {time.ctime(begin)} to {time.ctime(end) if end else 'now'}"
    print(f"gap: no running keeper has the history {period}, so readings may be missing", file=sys.stderr)


async def read_history(node, database, progress):
    read_until, last_id = progress
    try:
        messages = await node.get("temp/", since=read_until - OVERLAP, type=float, timeout=None)
    except covey.IncompleteResult as error:  # The next read covers this period again.
        print(error, file=sys.stderr)
        return progress
    # Only a keeper's messages show how far the history has been read.
    history = [(message.sent, id_of(message)) for message in messages if message.stored]
    if last_id and last_id not in (found for _, found in history):
        report_gap(read_until, min((sent for sent, _ in history if sent > read_until), default=None))
    progress = max([progress, *history])
    await asyncio.to_thread(store, database, messages, progress)
    return progress


async def store_live(live, database):
    while True:
        await asyncio.to_thread(store, database, await live.next_many())


async def main(path):
    database = sqlite3.connect(path, check_same_thread=False)
    database.executescript(SCHEMA)
    progress = database.execute("SELECT sent, id FROM last_read").fetchone()
    # The subscription opens first, and queues what is published while the history is read.
    async with covey.Node() as node, node.subscribe("temp/", type=float) as live:
        progress = await read_history(node, database, progress)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(store_live(live, database))
            while True:
                await asyncio.sleep(INTERVAL)
                progress = await read_history(node, database, progress)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("Name the consumer's database, as in: python examples/catch_up.py readings.db")
    covey.run(main(sys.argv[1]))
