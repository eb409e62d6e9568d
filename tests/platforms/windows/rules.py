"""Checks the documented differences between Windows and Linux, and prints a line for each."""

import asyncio
import runpy
import socket
import sys
from pathlib import Path

import covey
from covey.discovery.beacon.udp import bind_shared
from covey.tools.bench.cases import resident

GROUP = "udp://127.0.0.1;239.192.1.7:5603"


async def bind_twice() -> None:
    """Bind to ports that are in use."""
    async with covey.Rep() as one, covey.Rep() as other:
        endpoint = await one.bind("tcp://127.0.0.1:*")
        try:
            await other.bind(endpoint)
        except covey.ResourceError as error:
            print(error.reason)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as selfish:
        selfish.bind(("", 0))
        try:
            bind_shared(socket.AF_INET, selfish.getsockname()[1])
        except covey.ResourceError as error:
            print(error.reason)


async def hear_the_own_machine(wanted: bool) -> bool:
    """Return whether a receiver gets what is sent on its machine."""
    async with covey.Dish(multicast_loop=wanted) as dish, covey.Radio() as radio:
        dish.join("g")
        await dish.bind(GROUP)
        await radio.connect(GROUP)
        for _ in range(20):
            await radio.send(b"x", group="g")
            try:
                async with asyncio.timeout(0.05):
                    return bool(await dish.recv())
            except TimeoutError:
                continue
        return False


async def main() -> None:
    await bind_twice()
    print(await hear_the_own_machine(True), await hear_the_own_machine(False))
    print(1 << 20 < resident() < 1 << 30)


sys.stderr = (
    sys.stdout
)  # Standard error passes through another process, and may arrive after the test has ended.
runpy.run_path(str(Path(__file__).with_name("network_as_documented.py")))
asyncio.run(main())
