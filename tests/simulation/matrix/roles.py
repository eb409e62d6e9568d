"""What the members around the job do. Those that receive something add their name to `cell.receivers`."""

import asyncio

import covey


async def idle(cell, member):
    pass


async def subscriber(cell, member):
    subscription = await member.enter(member.call(member.node.subscribe, "jobs/"))
    member.call(subscription.on_message, lambda _: cell.receivers.add(member.name))


async def listener(cell, member):
    # Without this delay, the simulator may read a goodbye before a whisper that has arrived just before it.
    cell.world.delay(0.001, lambda packet, _: packet.is_multicast or packet.is_broadcast)
    await member.run(member.node.join("crew"))
    events = member.call(member.node.events)

    async def read():
        async for event in events:
            if isinstance(event, covey.Whisper | covey.Shout):
                cell.receivers.add(member.name)

    member.run(read())


async def provider(cell, member):
    async def count(_call):
        for number in range(3):
            yield number

    await member.enter(member.call(member.node.serve, "echo", lambda call: call.value))
    await member.enter(member.call(member.node.serve, "count", count))


async def offerer(cell, member):
    await member.enter(member.call(member.node.offer, "web", 8080, check="none"))


async def holder(cell, member):
    await member.run(member.node.publish(f"state/{member.name}", 7, keep=True))


async def keeper(cell, member):
    await member.enter(member.call(member.node.keeper, "house/", cell.folder / f"{member.name}.db"))
    earlier = await member.host.start_node("job", **cell.options("job"))
    await earlier.run(earlier.node.retain("house/level", 7))
    await earlier.run(earlier.node.publish("house/mine", 7, keep=True))
    await asyncio.sleep(1)
    await earlier.exit()


async def inbox(cell, member):
    await member.enter(member.call(covey.receive_files, member.node, cell.folder / f"inbox-{member.name}"))


async def stranger(cell, member):
    await member.enter(member.call(member.node.subscribe, "other/"))
    await member.enter(member.call(member.node.serve, "other", lambda call: 0))
    await member.run(member.node.join("others"))
    await member.run(member.node.publish("other/x", 1, keep=True))
