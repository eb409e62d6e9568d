"""Checks that nodes on different hosts reach each other."""

from tests.mesh.remote import RemoteNode
from tests.waiting import until


async def talk(one: RemoteNode, other: RemoteNode, word: str) -> None:
    """Make each node whisper to the other."""
    for speaker, listener in ((one, other), (other, one)):
        await speaker.ask("whisper", uuid=listener.uuid, frames=[word])
        assert (await listener.wait_event("Whisper"))["frames"] == [word]


async def until_at(node: RemoteNode, address: str) -> None:
    """Wait until its one peer is at an address."""

    async def has_moved() -> bool:
        return [peer["endpoint"].rpartition(":")[0] for peer in await node.ask("peers")] == [
            f"tcp://{address}"
        ]

    await until(has_moved, interval=0.1)


async def talk_in_pairs(nodes):
    """Exchange whispers and published messages in both directions between all pairs."""
    for sender in nodes:
        for receiver in nodes:
            if sender is not receiver:
                await sender.ask("whisper", uuid=receiver.uuid, frames=[f"from {sender.uuid}"])
                await receiver.wait_event("Whisper", uuid=sender.uuid)
    for node in nodes:
        await node.ask("subscribe", topic="t/")
    for sender in nodes:
        await sender.ask("wait_subscribed", topic="t/x", count=len(nodes) - 1)
        await sender.ask("publish", topic="t/x", data=sender.uuid)
        for receiver in nodes:
            if receiver is not sender:
                await receiver.wait_event("message", data=sender.uuid)
