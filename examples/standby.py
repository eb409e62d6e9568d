"""Controllers of which the one with the lowest name is active; see `docs/recipes.md`.

python examples/standby.py controller-1
python examples/standby.py controller-2
"""

import sys

import covey


async def main(name):
    async with covey.Node(name, headers={"role": "controller"}) as node:
        events = node.events()
        await node.wait_settled()  # Until then, an active controller may not have been found.
        was_active = None
        while True:
            others = [peer.name for peer in node.peers() if peer.headers.get("role") == "controller"]
            is_active = all(name < other for other in others)
            if is_active != was_active:
                print("active" if is_active else "standby", flush=True)  # Start or stop the work here.
                was_active = is_active
            await anext(events)


if len(sys.argv) != 2:
    sys.exit("Give each controller its own name, as in: python examples/standby.py controller-1")
covey.run(main(sys.argv[1]))
