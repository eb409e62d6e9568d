"""The cases that read or write a file: `covey play` and `retain`."""

import signal
import subprocess
from functools import partial

from . import programs
from .processes import COVEY, Process, Row, Site, time_per_item

_TOPICS = 100

_LISTENER = """
import asyncio, sys, covey

async def main():
    async with covey.Node() as node, node.subscribe(sys.argv[1]) as messages:
        print()
        async for _ in messages:
            pass

asyncio.run(main())
"""
_MCAP_READER = """
from mcap.reader import make_reader

while path := input():
    with open(path, "rb") as file:
        print(sum(1 for _ in make_reader(file).iter_messages()))
"""
_RETAINING = """
import asyncio, sys, covey

async def main(name, count):
    async with covey.Node() as node:
        await node.retain(f"{name}/0", 0, timeout=60)
        print()
        while width := int(await asyncio.to_thread(input)):
            for first in range(0, count, width):
                numbers = range(first, min(first + width, count))
                await asyncio.gather(*(node.retain(f"{name}/{number}", 21.5) for number in numbers))
            print()

asyncio.run(main(sys.argv[1], int(sys.argv[2])))
"""
_PAHO_RETAINING = """
import sys
from paho.mqtt.client import CallbackAPIVersion, Client

name = sys.argv[1]
count = int(sys.argv[2])
client = Client(CallbackAPIVersion.VERSION2)
client.connect("127.0.0.1")
client.loop_start()
print()
while width := int(input()):
    for first in range(0, count, width):
        numbers = range(first, min(first + width, count))
        for sent in [client.publish(f"{name}/{number}", "21.5", qos=1, retain=True) for number in numbers]:
            sent.wait_for_publish()
    print()
"""


def play(site: Site) -> list[Row]:
    """A recording is played at full speed to one subscriber. The player counts, with its start; mcap only reads."""
    name = site.options.name
    path = site.folder / "run.mcap"
    path.unlink(missing_ok=True)
    recorder = site.start(0, *COVEY, "record", f"{name}/**", "-o", path, stdout=subprocess.DEVNULL)
    site.python(1, programs.SENSORS, site.count(100_000), _TOPICS, name).finish()
    recorder.send_signal(signal.SIGTERM)
    recorder.finish()
    site.python(0, _LISTENER, f"{name}/**", prefix=("env", "COVEY_MESH=playback")).line()
    reader = site.python(0, _MCAP_READER)
    count = int(reader.ask(path))

    def measure() -> float:
        player = site.start(0, *COVEY, "play", path, "--rate", 1e6, "--wait", 60, stdout=subprocess.DEVNULL)
        return player.finish() / count

    theirs = partial(time_per_item, reader, path, count, reader)
    return [Row("a message of `covey play`", measure, "mcap", theirs)]


def retain(site: Site) -> list[Row]:
    """A writer waits until its values are stored. It counts, and so does the server; mosquitto writes no file."""
    name = site.options.name
    count = site.count(1000)
    keeper = site.start(0, *COVEY, "keep", f"{name}/**", "--store", "retained.db", stdout=subprocess.DEVNULL)
    broker = site.mosquitto()
    ours = site.python(0, _RETAINING, name, count)
    theirs = site.python(0, _PAHO_RETAINING, name, count)
    ours.line()
    theirs.line()
    site.settle()

    def row(title: str, width: int) -> Row:
        def measure(writer: Process, server: Process) -> float:
            return time_per_item(writer, width, count, writer, server)

        return Row(title, partial(measure, ours, keeper), "mosquitto", partial(measure, theirs, broker))

    return [row("`retain`, one at a time", 1), row("`retain`, 100 at a time", 100)]
