"""A controller that keeps a list of the instruments on the LAN as they arrive, change and leave.

    python examples/controller.py
    python examples/instrument.py scope-1 DS1054

Either may start first, and neither needs an address.
"""

import covey


def describe(instance):
    """Return a line about an instrument. A real controller would connect to instance.address and instance.port."""
    found = instance.properties
    is_usable = instance.state in ("up", "hidden") and instance.addresses
    state = found.get("state") if is_usable else instance.reason or instance.state
    return f"{found.get('serial')} ({found.get('model')}) at {instance}: {state}"


async def main():
    instruments = {}
    async with covey.Node(mesh="acme-instruments", trust="open") as node:
        # Each list is complete, so comparing it with the previous one shows what has happened.
        async for instances in node.follow("instrument", unhealthy=True):
            previous = instruments
            instruments = {instance.properties.get("serial"): describe(instance) for instance in instances}
            for serial in previous.keys() - instruments.keys():
                print(f"left:    {serial}", flush=True)
            for serial, line in instruments.items():
                if serial not in previous:
                    print(f"arrived: {line}", flush=True)
                elif line != previous[serial]:
                    print(f"changed: {line}", flush=True)


if __name__ == "__main__":
    covey.run(main())
