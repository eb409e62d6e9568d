"""A consumer that reads what it has missed from a keeper, and then goes on live; see `docs/recipes.md`.

covey keep temp/ --store keeper.db
python examples/catch_up.py readings.db
"""

import asyncio
import sqlite3
import sys
import threading

import covey

OVERLAP = 180  # seconds; after an outage, a publisher's messages can reach the keeper this late
INTERVAL = 10  # seconds between reads of the history
SCHEMA = """
    CREATE TABLE IF NOT EXISTS readings (id PRIMARY KEY, sent, topic, value);
    CREATE INDEX IF NOT EXISTS by_time ON readings (topic, sent);
    CREATE TABLE IF NOT EXISTS progress AS SELECT 0.0 AS sent;
"""
# An MQTT broker that restarts offers its retained readings again, as a new publisher.
INSERT = """
    INSERT OR IGNORE INTO readings SELECT :id, :sent, :topic, :value WHERE NOT (:keep AND EXISTS (
        SELECT 1 FROM readings WHERE topic = :topic AND sent BETWEEN :sent - 0.1 AND :sent + 0.1
        AND value = :value AND id NOT LIKE :publisher || '%'))
"""
lock = threading.Lock()


def store(database, messages, read_until=0):
    with lock, database:
        for message in messages:
            row = {"topic": message.topic, "value": message.value, "sent": message.sent, "keep": message.keep}
            row["publisher"] = str(message.publisher.uuid)
            row["id"] = f"{message.publisher.uuid} {message.published} {message.topic}"
            if database.execute(INSERT, row).rowcount:
                print(message.topic, message.value, flush=True)
        database.execute("UPDATE progress SET sent = ? WHERE sent < ?", (read_until, read_until))


async def read_history(node, database, read_until):
    try:
        messages = await node.get("temp/", since=read_until - OVERLAP, type=float, timeout=None)
    except covey.IncompleteResult as error:  # The next read covers this period again.
        print(error, file=sys.stderr)
        return read_until
    # Only a keeper's messages show how far the history has been read.
    read_until = max([read_until, *(message.sent for message in messages if message.stored)])
    await asyncio.to_thread(store, database, messages, read_until)
    return read_until


async def store_live(live, database):
    while True:
        await asyncio.to_thread(store, database, await live.next_many())


async def main(path):
    database = sqlite3.connect(path, check_same_thread=False)
    database.executescript(SCHEMA)
    (read_until,) = database.execute("SELECT sent FROM progress").fetchone()
    # The subscription opens first, and queues what is published while the history is read.
    async with covey.Node() as node, node.subscribe("temp/", type=float) as live:
        read_until = await read_history(node, database, read_until)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(store_live(live, database))
            while True:
                await asyncio.sleep(INTERVAL)
                read_until = await read_history(node, database, read_until)


if len(sys.argv) != 2:
    sys.exit("Name the consumer's database, as in: python examples/catch_up.py readings.db")
covey.run(main(sys.argv[1]))
