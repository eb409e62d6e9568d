"""A broker with the settings that public MQTT test suites expect: `mqtt_broker.py PORT`."""

from __future__ import annotations

import asyncio
import sys

import covey
from covey.mqtt.broker import ClientLimits
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import Guest, OpenAccess


class _Visitor(Guest):
    """May read everything except the topic whose subscription the suites expect to fail."""

    def may_subscribe(self, name: str) -> bool:
        """Whether it may subscribe to a filter."""
        return name != "test/nosubscribe"


class _Visitors(OpenAccess):
    def admit(self, name: str, password: bytes) -> Guest | str:
        """Return the client."""
        del password
        return _Visitor(name)


async def main() -> None:
    """Serve until killed."""
    async with (
        covey.Node("broker", mesh="suite", interface="lo") as node,
        MqttServer(node, _Visitors(), ClientLimits(keep_alive=60)) as server,
    ):
        await server.listen(None, int(sys.argv[1]))
        await asyncio.Event().wait()


asyncio.run(main())
