"""The sources of the measured programs. Most print a line when they are ready, and answer each line of input."""

KEEPING = """
import asyncio, sys, covey

async def main():
    async with covey.Node() as node:
        await node.publish(sys.argv[1], 1, keep=True)
        print()
        await node.forever()

asyncio.run(main())
"""
READING = """
import asyncio, sys, covey

async def main():
    async with covey.Node() as node:
        await node.wait_for_peers(int(sys.argv[1]))
        print()
        while count := int(await asyncio.to_thread(input)):
            for _ in range(count):
                assert await node.current("value/0")
            print()

asyncio.run(main())
"""
ZENOH_KEEPING = """
import sys, zenoh

session = zenoh.open(zenoh.Config())
queryable = session.declare_queryable(sys.argv[1], lambda query: query.reply(sys.argv[1], b"1"))
print()
sys.stdin.read()
"""
ZENOH_READING = """
import sys, time, zenoh

session = zenoh.open(zenoh.Config())
while not list(session.get("value/0")):
    time.sleep(0.1)
print()
while count := int(input()):
    for _ in range(count):
        assert [reply.ok for reply in session.get("value/0")]
    print()
"""

PYZMQ = """
import sys, time

if sys.argv[1] == "covey":
    import covey.pyzmq
    covey.pyzmq.install()
import zmq
"""
"""The start of a pyzmq program whose first argument chooses the library."""
BURSTS = (
    PYZMQ
    + """
subscribers, *lengths = sys.argv[2:]
publisher = zmq.Context().socket(zmq.XPUB)
publisher.xpub_verbose = True
publisher.sndhwm = 0
publisher.bind("tcp://127.0.0.1:*")
print(publisher.last_endpoint.decode())
for _ in range(int(subscribers)):
    publisher.recv()
print()
while input():
    for length in map(int, lengths):
        for number in range(length):
            publisher.send_multipart([b"topic/%d" % number, bytes(100)])
        time.sleep(0.05)
    print()
"""
)
SUBSCRIBERS = """
import sys, zmq

context = zmq.Context()
subscribers = [context.socket(zmq.SUB) for _ in range(int(sys.argv[2]))]
for subscriber in subscribers:
    subscriber.rcvhwm = 0
    subscriber.subscribe(b"")
    subscriber.connect(sys.argv[1])
while count := int(input()):
    for subscriber in subscribers:
        for _ in range(count):
            subscriber.recv_multipart()
    print()
"""

JOB = """
import sys, time, covey.blocking as covey

with covey.Node() as node:
    node.publish("inbox", 1)
    time.sleep(float(sys.argv[1]))
"""
ZENOH_JOB = """
import sys, time, zenoh

with zenoh.open(zenoh.Config()) as session:
    session.put("inbox", "1")
    time.sleep(float(sys.argv[1]))
"""
ZENOH_INBOX = """
import sys, zenoh

session = zenoh.open(zenoh.Config())
inbox = session.declare_subscriber("inbox", lambda sample: None)
print()
sys.stdin.read()
"""

SENSORS = """
import asyncio, sys, covey

async def main(count, topics, name):
    async with covey.Node() as node:
        await node.wait_subscribed(f"{name}/0")
        for number in range(count):
            value = {"number": number, "temperature": 21.5, "room": "kitchen"}
            await node.publish(f"{name}/{number % topics}", value, wait=True)

asyncio.run(main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]))
"""
HISTORY = """
import asyncio, covey

async def main():
    async with covey.Node() as node:
        await node.wait_for_peers(1)
        print()
        while pattern := await asyncio.to_thread(input):
            print(len(await node.get(pattern, since=1, timeout=None)))

asyncio.run(main())
"""
SQLITE_HISTORY = """
import sqlite3, sys

count, topics = map(int, sys.argv[1:])
database = sqlite3.connect("plain.db")
database.executescript('''
    DROP TABLE IF EXISTS messages;
    CREATE TABLE messages (topic TEXT, sent INTEGER, data BLOB);
    CREATE INDEX by_time ON messages (sent)''')
with database:
    rows = ((f"sensors/{number % topics}", number + 1, bytes(40)) for number in range(count))
    database.executemany("INSERT INTO messages VALUES (?, ?, ?)", rows)
print()
while pattern := input():
    select = "SELECT * FROM messages WHERE sent >= 1 AND topic GLOB ? ORDER BY sent"
    print(len(database.execute(select, (pattern,)).fetchall()))
"""
