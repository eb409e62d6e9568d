"""A broker on a node of its own mesh."""

from contextlib import AsyncExitStack

import pytest

import covey
from covey.mqtt.broker import ClientLimits
from covey.mqtt.cluster import handover
from covey.mqtt.exchange import ingress
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess

from .helpers import Client


@pytest.fixture
async def serve(loopback, monkeypatch):
    """Return a function that starts a broker and returns its port and node; see `stops[node]()`, `brokers[node]`."""
    monkeypatch.setattr(handover, "_ANSWER_TIMEOUT", 30.0)  # A busy machine must not look like a dead broker.
    monkeypatch.setattr(ingress, "_SYNC_TIMEOUT", 10.0)
    async with AsyncExitStack() as stack:

        async def start(
            name="broker",
            *,
            access=None,
            limits=None,
            store="",
            commit_interval=None,
            is_default=False,
            **options,
        ):
            own = await stack.enter_async_context(AsyncExitStack())
            node = await own.enter_async_context(covey.Node(name, interface=loopback, **options))
            server = await own.enter_async_context(
                MqttServer(
                    node,
                    access or OpenAccess(),
                    limits or ClientLimits(),
                    store,
                    commit_interval,
                    is_default=is_default,
                )
            )
            start.stops[node], start.brokers[node] = own.aclose, server.broker
            start.files[node] = server._file
            return await server.listen("127.0.0.1", 0), node

        start.stops, start.brokers, start.files = {}, {}, {}

        yield start


@pytest.fixture
async def connect():
    """Return `Client.connect`; the clients are closed after the test."""
    clients = []

    async def connect(*arguments, **options):
        clients.append(client := await Client.connect(*arguments, **options))
        return client

    yield connect
    for client in clients:
        client.writer.close()
