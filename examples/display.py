"""Prints the temperatures that all `sensor.py` programs of the mesh publish."""

import sys

import covey


async def show(secret_file: str = "") -> None:
    secret = covey.Secret.load(secret_file) if secret_file else None
    async with covey.Node("display", secret=secret) as node, node.subscribe("temp/") as readings:
        async for reading in readings:
            print(reading.sender.name, float(reading.data), flush=True)


if __name__ == "__main__":
    covey.run(show(*sys.argv[1:]))
