"""Reliable multicast (PGM): each reading is sent once, however many machines listen, and lost packets are repaired.

    python examples/pgm_weather.py listen
    python examples/pgm_weather.py publish

Run the listener on any number of machines in one network. Either side may be a libzmq program.
"""

import asyncio
import random
import sys

import covey

GROUP = "epgm://239.192.1.1:5555"


async def publish() -> None:
    async with covey.Pub() as pub:
        await pub.bind(GROUP)
        while True:
            await pub.send(f"weather: {random.randint(18, 24)} degrees".encode())
            await asyncio.sleep(1)


async def listen() -> None:
    async with covey.Sub() as sub:
        sub.subscribe("weather")
        await sub.connect(GROUP)
        async for message in sub:
            print(message.decode(), flush=True)


if __name__ == "__main__":
    if sys.argv[1:] not in (["listen"], ["publish"]):
        sys.exit("Give a role: python examples/pgm_weather.py listen, and elsewhere the same with publish")
    covey.run(listen() if sys.argv[1] == "listen" else publish())
