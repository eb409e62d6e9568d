"""Topics move away from a hub that has stopped forwarding, although its kernel keeps their connection alive."""

from __future__ import annotations

import asyncio
import socket
from types import SimpleNamespace
from uuid import UUID

import pytest

from covey.discovery.relay.client import Hub
from covey.discovery.relay.wire import Target
from covey.mesh.links import relayed
from covey.mesh.links.arrivals import Arrivals
from tests.waiting import until

STOPPED, SPARE, PEER, OTHER = (UUID(int=number) for number in range(4))


def hub(uuid):
    return Hub((socket.AF_INET, ("127.0.0.1", 1)), uuid=uuid, sees="127.0.0.1:2")


@pytest.mark.parametrize("outcome", ["a spare appears", "it resumes"])
async def test_topics_leave_an_evasive_hub_once_there_is_another(outcome, monkeypatch):
    monkeypatch.setattr(relayed, "_SILENT_HUB_GRACE", 0)
    client, record, moved = SimpleNamespace(hubs=[hub(STOPPED)]), SimpleNamespace(is_evasive=True), []
    table = SimpleNamespace(records={STOPPED: record})
    routes = relayed.RelayRoutes(lambda: client, table, Arrivals(), lambda *path: moved.append(path), None)
    routes._indirect = {
        (PEER, Target.TOPICS): hub(STOPPED),
        (PEER, Target.MAILBOX): hub(SPARE),
        (OTHER, Target.TOPICS): hub(SPARE),
    }
    routes.handle_evasive(STOPPED)
    await asyncio.sleep(0.01)
    assert not moved
    record.is_evasive = outcome != "it resumes"
    client.hubs.append(hub(SPARE))
    await until(lambda: not routes._silent_hubs)
    assert moved == ([(PEER, Target.TOPICS)] if record.is_evasive else [])
