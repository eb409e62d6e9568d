"""A controller that keeps a list of the instruments on the LAN as they arrive, change and leave.

    python examples/controller.py
    python examples/instrument.py scope-1 DS1054

Either may start first, and neither needs an address.
"""

import covey


def describe(instance):
    """Return a line about an instrument. A real controller would connect to the address in that line."""
    found = instance.properties
    label = f"{found.get('serial')} ({found.get('model')})"
    if instance.state == "up":
        return f"{label} at {instance}: {found.get('state')}"
    problem = instance.reason or instance.state
    # An instrument with a wrong or lost IP address has a link-local one only if its port answers there.
    for address in instance.addresses:
        if address.startswith("fe80:"):
            return f"{label} at [{address}]:{instance.port}: {found.get('state')}, although {problem}"
    return f"{label} at {instance}: {problem}"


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
