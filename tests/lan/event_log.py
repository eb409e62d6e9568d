"""Records a node's events, and checks them for consistency."""

import asyncio
from typing import Any

from tests.mesh.remote import RemoteNode

__all__ = ["EventLog", "all_met", "contradictions_in"]

_SPOKEN = ("goodbye", "restarted", "replaced")
"""Exit reasons that are not preceded by silence."""


class EventLog:
    """The event log of one node. It must be the only reader of that node's events."""

    def __init__(self, node: RemoteNode) -> None:
        self.node = node
        self._events: list[dict[str, Any]] = []

    def events(self, kind: str) -> list[dict[str, Any]]:
        """Return all events of a kind so far."""
        queue = self.node.driver.events
        self._events += [queue.get_nowait() for _ in range(queue.qsize())]
        return [event for event in self._events if event["event"] == kind]

    def exits(self) -> list[str]:
        """Return the peers that exited, in order."""
        return [event["name"] for event in self.events("Exited")]

    async def heard(self, word: str, *speakers: str) -> None:
        """Wait until each of these peers has whispered a word."""
        missing = {*speakers}
        try:
            async with asyncio.timeout(60):
                while missing := missing - {
                    event["name"] for event in self.events("Whisper") if event["frames"] == [word]
                }:
                    self._events.append(await self.node.driver.events.get())
        except TimeoutError:
            raise AssertionError(f"nothing of {missing}: {self._events}") from None

    def contradictions(self) -> list[str]:
        """Return the inconsistencies in the events so far."""
        self.events("")
        return contradictions_in(self._events)


def contradictions_in(events: list[dict[str, Any]]) -> list[str]:
    """Return inconsistencies: peers that entered twice, acted before entering, or exited without warning."""
    groups: dict[str, set[str]] = {}
    suspected: set[str] = set()
    wrong = []
    for event in events:
        kind = event["event"]
        who = event.get("uuid", "")
        if kind == "Entered":
            wrong += [f"{event['name']} entered twice"] * (who in groups)
            groups[who] = set()
            suspected.discard(who)
        elif who not in groups:
            wrong += [f"{kind} of {event['name']}, who is not there"] if who else []
        elif kind in ("Joined", "Left"):
            wrong += [f"{kind} twice: {event['name']}"] * (
                (event["group"] in groups[who]) == (kind == "Joined")
            )
            groups[who] ^= {event["group"]}
        elif kind == "Evasive":
            suspected.add(who)
        elif kind == "Exited":
            is_sudden = who not in suspected and event["reason"] not in _SPOKEN
            wrong += [f"{event['name']} gone without a sign: {event['reason']}"] * is_sudden
            del groups[who]
    return wrong


async def all_met(*nodes: EventLog, seconds: float = 60) -> None:
    """Wait until each node has exactly the others as peers, and all are alive."""
    seen: dict[str, list[str]] = {}
    wanted = {node.node.uuid for node in nodes}
    try:
        async with asyncio.timeout(seconds):
            while True:
                for node in nodes:
                    peers = await node.node.ask("peers")
                    seen[node.node.uuid] = [
                        peer["uuid"] if peer["liveness"] == "alive" else "evasive" for peer in peers
                    ]
                if all({who, *others} == wanted for who, others in seen.items()):
                    return
                await asyncio.sleep(0.05)
    except TimeoutError:
        raise AssertionError(f"not all met: {seen}") from None
