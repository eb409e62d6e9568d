"""Prints the temperatures that `sensor.py`, `covey pub` or any other program of the mesh publishes."""

import sys

import covey


async def show(secret_file: str = "") -> None:
    secret = covey.Secret.load(secret_file) if secret_file else None
    async with covey.Node("display", secret=secret) as node, node.subscribe("temp/") as readings:
        async for reading in readings:
            print(reading.sender.name, reading.value, flush=True)


if __name__ == "__main__":
    covey.run(show(*sys.argv[1:]))
