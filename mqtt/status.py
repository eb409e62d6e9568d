"""The topics below `$SYS` that describe a broker, using mosquitto's names, which dashboards expect."""

import asyncio
import time
from importlib.metadata import version

from .exchange.exchange import Exchange
from .protocol.filters import STATUS, matches
from .protocol.messages import Batch
from .sessions.session import ClientRoute, Subscription
from .sessions.sessions import Sessions

_VERSION = f"covey version {version('covey')}"
_PERIOD = 10.0
"""Seconds between updates of each topic. That is mosquitto's default, which dashboards expect."""


class StatusTopics:
    """Publishes the state of a broker to the clients that subscribe to `$SYS/#`."""

    def __init__(self, exchange: Exchange, sessions: Sessions) -> None:
        self._exchange = exchange
        self._sessions = sessions
        self._since = time.monotonic()
        self._max_connected = 0

    def values(self) -> dict[str, object]:
        """Return the current value of each topic, without the prefix `$SYS/broker/`."""
        accounts = self._exchange.accounts
        sessions = self._sessions
        retained = len(self._exchange.retention.messages)
        connected = sum(session.outlet is not None for session in sessions)
        self._max_connected = max(self._max_connected, connected)
        return {
            "version": _VERSION,
            "uptime": f"{int(time.monotonic() - self._since)} seconds",
            "clients/connected": connected,
            "clients/disconnected": len(sessions) - connected,
            "clients/total": len(sessions),
            "clients/maximum": self._max_connected,
            "subscriptions/count": sum(len(session.subscriptions) for session in sessions),
            "retained messages/count": retained,
            "store/messages/count": sum(session.waiting for session in sessions) + retained,
            "messages/received": accounts.received,
            "messages/sent": accounts.sent,
            "publish/messages/received": accounts.received,
            "publish/messages/sent": accounts.sent,
            "publish/messages/dropped": accounts.dropped,
            "bytes/received": accounts.bytes_received,
            "bytes/sent": accounts.bytes_sent,
        }

    def replay(self, subscription: Subscription) -> None:
        """Send the current values of the matching topics to a new subscription."""
        for batch in self._batches():
            if matches(subscription.filter, batch.topic):
                subscription.session.deliver(batch, ClientRoute.of([subscription]), is_replay=True)

    async def run(self) -> None:
        """Publish periodically, until cancelled."""
        while True:
            await asyncio.sleep(_PERIOD)
            for batch in self._batches():
                self._exchange.router.route(batch)
            self._exchange.write()

    def _batches(self) -> list[Batch]:
        return [
            Batch(f"{STATUS}broker/{name}", [str(value).encode()], retain=True)
            for name, value in self.values().items()
        ]
