"""The topics below `$SYS` that tell of a broker, by the names that mosquitto gave them and dashboards read."""

from __future__ import annotations

import asyncio
import time
from importlib.metadata import version
from typing import TYPE_CHECKING

from .filters import STATUS, fits
from .messages import Batch

if TYPE_CHECKING:
    from .broker import Broker
    from .session import ClientSession, Wanted

_VERSION = f"covey version {version('covey')}"
_PERIOD = 10.0
"""Seconds between two messages on a topic."""


class StatusTopics:
    """Tells clients that subscribe to `$SYS/#` how the broker is.

    Args:
        broker: has the clients.
    """

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._since = time.monotonic()
        self._most = 0
        """Number of clients that were connected at a time."""

    def values(self) -> dict[str, object]:
        """Return the present value of each topic, without its beginning `$SYS/broker/`."""
        broker = self._broker
        counted, sessions = broker.traffic, broker.sessions.values()
        connected = sum(one.outlet is not None for one in sessions)
        sent = counted.sent + sum(one.delivered for one in sessions)
        self._most = max(self._most, connected)
        return {
            "version": _VERSION,
            "uptime": f"{int(time.monotonic() - self._since)} seconds",
            "clients/connected": connected,
            "clients/disconnected": len(sessions) - connected,
            "clients/total": len(sessions),
            "clients/maximum": self._most,
            "subscriptions/count": sum(len(one.wants) for one in sessions),
            "retained messages/count": len(broker.retained),
            "store/messages/count": sum(one.waiting for one in sessions) + len(broker.retained),
            "messages/received": counted.received,
            "messages/sent": sent,
            "publish/messages/received": counted.received,
            "publish/messages/sent": sent,
            "publish/messages/dropped": counted.dropped + sum(one.dropped for one in sessions),
            "bytes/received": counted.octets_received,
            "bytes/sent": counted.octets_sent,
        }

    def subscribed(self, session: ClientSession, name: str, wanted: Wanted) -> None:
        """Give a client the present values of the topics that match its filter."""
        for batch in self._batches():
            if fits(name, batch.topic):
                session.deliver(batch, 0, (wanted.identifier,) if wanted.identifier else (), retain=True)

    async def run(self) -> None:
        """Tell again and again."""
        while True:
            await asyncio.sleep(_PERIOD)
            for batch in self._batches():
                self._broker.router.route(batch)
            self._broker.write()

    def _batches(self) -> list[Batch]:
        return [
            Batch(f"{STATUS}broker/{name}", [str(value).encode()], retain=True)
            for name, value in self.values().items()
        ]
