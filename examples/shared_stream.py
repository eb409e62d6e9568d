"""Workers that share a stream of readings, so that only one stores each; see `docs/recipes.md`.

python examples/shared_stream.py work
python examples/shared_stream.py feed
"""

import sys

import covey


async def store(call):
    print("stored", *call.value, flush=True)  # Write to your database here.


async def jobs(readings):
    async for reading in readings:
        if reading.missed:
            print("missed:", reading.missed, "readings on", reading.topic, flush=True)
        if not (reading.kept or reading.deleted):  # A kept value would be stored again after each restart.
            yield reading.topic, reading.value


async def main(role):
    async with covey.Node() as node:
        if role == "work":
            async with node.serve("store", store):
                await node.forever()
        else:
            async with node.subscribe("temp/") as readings:
                async for result in node.map("store", jobs(readings)):
                    if result.error is not None:
                        print("perhaps not stored:", *result.job, result.error, flush=True)


if __name__ == "__main__":
    if sys.argv[1:] not in (["work"], ["feed"]):
        sys.exit(
            "Give a role: python examples/shared_stream.py work, and in another terminal the same with feed"
        )
    covey.run(main(sys.argv[1]))
