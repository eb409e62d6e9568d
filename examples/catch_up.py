"""A consumer that reads what it has missed from a keeper, and then goes on live; see `docs/recipes.md`.

covey keep temp/ --store keeper.db
python examples/catch_up.py readings.db
"""

import asyncio
import sqlite3
import sys

import covey

OVERLAP = 60  # seconds; the messages of different publishers can arrive out of order


def store(database, message):
    identity = f"{message.publisher.uuid} {message.published} {message.topic}"
    row = (identity, message.sent, message.topic, message.value)
    with database:
        if database.execute("INSERT OR IGNORE INTO readings VALUES (?, ?, ?, ?)", row).rowcount:
            print(message.topic, message.value, flush=True)


async def history(node, since):
    while True:
        messages = await node.get("temp/", since=since, type=float, timeout=None)
        if any(message.stored for message in messages):
            return messages
        print("waiting for a keeper that has readings", file=sys.stderr)
        await asyncio.sleep(1)


async def main(path):
    database = sqlite3.connect(path)
    database.execute("CREATE TABLE IF NOT EXISTS readings (id PRIMARY KEY, sent, topic, value)")
    (newest,) = database.execute("SELECT max(sent) FROM readings").fetchone()
    since = 0 if newest is None else newest - OVERLAP
    # The subscription opens first, and queues what is published while the history is read.
    async with covey.Node.from_environment() as node, node.subscribe("temp/", type=float) as live:
        for message in await history(node, since):
            store(database, message)
        async for message in live:
            if not message.deleted:
                store(database, message)


if len(sys.argv) != 2:
    sys.exit("Name the consumer's database, as in: python examples/catch_up.py readings.db")
covey.run(main(sys.argv[1]))
