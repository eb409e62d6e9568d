"""Connections that are called back or relayed behave like direct ones."""

from __future__ import annotations

from covey.mesh import Whisper
from tests.mesh.paths import firewall, pair, path
from tests.waiting import event_of

__all__ = ["firewall", "pair", "path"]


async def test_whispers_arrive_in_both_directions(pair):
    first, second = await pair()
    for sender, receiver in ((first, second), (second, first)):
        await sender.whisper(receiver.uuid, b"hello")
        assert (await event_of(receiver.events(), Whisper)).peer.uuid == sender.uuid
