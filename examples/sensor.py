"""A sensor that publishes a temperature every second; `display.py` prints the temperatures of all sensors.

    python examples/sensor.py kitchen [SECRET_FILE]
    python examples/display.py [SECRET_FILE]

Machines that were paired with `covey invite` and `covey join CODE` need no file.
"""

import asyncio
import random
import sys

import covey


async def measure(name: str, secret_file: str = "") -> None:
    secret = covey.Secret.load(secret_file) if secret_file else None
    async with covey.Node(name, secret=secret) as node:
        while True:
            await node.publish(f"temp/{name}", round(random.uniform(18, 24), 1))
            await asyncio.sleep(1)


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit("Give the sensor a name, as in: python examples/sensor.py kitchen [SECRET_FILE]")
    covey.run(measure(*sys.argv[1:]))
