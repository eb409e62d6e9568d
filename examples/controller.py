"""A controller that keeps a list of the instruments on the LAN as they arrive, change and leave.

    python examples/controller.py
    python examples/instrument.py scope-1 DS1054

Either may start first, and neither needs an address.
"""

import covey


def properties(instance):
    return dict(tag.split("=", 1) for tag in instance.tags if "=" in tag)


def label(instance):
    found = properties(instance)
    return f"{found.get('name')} ({found.get('model')}) at {instance}"


async def main():
    instruments = {}
    async with covey.Node() as node:
        # Each list is complete, so comparing it with the previous one shows what has happened.
        async for instances in node.follow("instrument"):
            previous = instruments
            instruments = {(instance.node, instance.port): instance for instance in instances}
            for key in previous.keys() - instruments.keys():
                print(f"left:    {label(previous[key])}", flush=True)
            for key, instance in instruments.items():
                state = properties(instance).get("state")
                if key not in previous:
                    # A real controller would now connect to instance.address and instance.port.
                    print(f"arrived: {label(instance)}: {state}", flush=True)
                elif (instance.address, instance.tags) != (previous[key].address, previous[key].tags):
                    print(f"changed: {label(instance)}: {state}", flush=True)


if __name__ == "__main__":
    covey.run(main())
