"""Controllers of which the one with the lowest name is active; see `docs/recipes.md`.

python examples/standby.py controller-1
"""

import sys

import covey

finished = set()


async def reload_state(node):
    """Read the jobs that any controller has finished. With a part of them, the others would run again."""
    while True:
        try:
            jobs = {message.topic for message in await node.get("done/")}
            break
        except covey.IncompleteResult as error:
            print(error, file=sys.stderr)
    for job in sorted(jobs - finished):
        print("skipping", job, flush=True)
    finished.update(jobs)


def has_lowest_name(node):
    others = [peer.name for peer in node.peers() if peer.headers.get("role") == "controller"]
    return all(node.name < other for other in others)


async def main(name):
    async with covey.Node(name, headers={"role": "controller"}) as node:
        events = node.events()
        await node.wait_settled()  # Until then, an active controller may not have been found.
        was_active = None
        event = None
        while True:
            is_active = has_lowest_name(node)
            # A controller that is cut off stays active, so only the peers that enter show that it is back.
            may_be_stale = not was_active or isinstance(event, covey.Entered)
            if is_active and may_be_stale:
                await reload_state(node)
            if is_active != was_active:
                print("active" if is_active else "standby", flush=True)  # Start or stop the work here.
                was_active = is_active
            event = await anext(events)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("Give each controller its own name, as in: python examples/standby.py controller-1")
    covey.run(main(sys.argv[1]))
