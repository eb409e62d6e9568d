"""Graceful shutdown: decides how long a leaving node waits for its peers before it says goodbye."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from uuid import UUID

from .connections.manager import Connections

_log = logging.getLogger(__name__)
_QUIET_PERIOD = 0.1
"""Seconds without a new peer after which a leaving node stops waiting for further subscribers."""
_DIAL_BACK_TIME = 3.0
"""Seconds that a leaving node allows for a connection through a hub, if whispers or shouts wait for it."""
_FLUSH_RESERVE = 0.2
"""Seconds of `Timings.leaving` that are reserved for sending queued messages."""
_POLL_INTERVAL = 0.02


class Shutdown:
    """Limits shutdown to `timeout` seconds, plus the time for remote subscribers and `wait=True` messages."""

    def __init__(self, timeout: float, has_all_peers: Callable[[], bool]) -> None:
        self._timeout = timeout
        self._has_all_peers = has_all_peers
        """Returns whether established members have confirmed that no further peer is about to enter."""
        self._loop = asyncio.get_running_loop()
        self._last_peer_at = 0.0
        self._is_cancelled = False
        self._deadline = inf

    @property
    def has_begun(self) -> bool:
        """Whether the node is leaving or has left."""
        return self._deadline < inf

    @property
    def time_to_close(self) -> float:
        """Seconds that are left for sending queued messages and closing the connections."""
        return max(_FLUSH_RESERVE, self._deadline - self._loop.time())

    def peer_entered(self) -> None:
        """Record that a peer that may subscribe has entered; more may follow."""
        self._last_peer_at = self._loop.time()

    def begin(self, *, is_cancelled: bool) -> None:
        """Start the timeout. A cancelled or interrupted program gets no extensions."""
        self._deadline = self._loop.time() + self._timeout
        self._is_cancelled = is_cancelled

    async def wait_while(self, condition: Callable[[], bool], limit: float) -> None:
        """Wait for at most `limit` seconds while a condition holds, on top of the usual limit."""
        started_at = self._loop.time()
        while not self._is_cancelled and self._loop.time() < started_at + limit and condition():  # noqa: ASYNC110
            await asyncio.sleep(_POLL_INTERVAL)
        self._deadline += self._loop.time() - started_at

    async def say_goodbye(self, connections: Connections, farewell: Callable[[], float]) -> None:
        """Wait for subscribers and queued messages, then send GOODBYE. Reserve `farewell()` seconds for discovery."""
        if not connections.is_open:
            return
        if not self._is_cancelled:
            await self._wait_for_remote_peers(connections)
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self._deadline - _FLUSH_RESERVE - farewell()):
                await connections.topics.wait_for_newcomers(self._expects_peers)
                await connections.outgoing.wait_reached(connections.table.is_alive)
        if connections.topics.counters().published and connections.topics.lacks_subscribers():
            _log.warning("peers that subscribe to topics did not connect in time, and miss the last messages")
        started_at = self._loop.time()
        try:
            if not self._is_cancelled:
                await connections.topics.drain()
                self._deadline += self._loop.time() - started_at
        finally:
            connections.core.say_goodbye()
            connections.process_actions()

    def _expects_peers(self) -> bool:
        is_quiet = self._last_peer_at and self._loop.time() >= self._last_peer_at + _QUIET_PERIOD
        return not is_quiet and not self._has_all_peers()

    async def _wait_for_remote_peers(self, connections: Connections) -> None:
        """Wait for nodes that are not reached yet, and for peers behind routers, on top of the usual limit."""
        started_at, has_published = self._loop.time(), connections.topics.counters().published
        if has_published:
            await connections.arrivals.wait()
        peers = connections.table.peers.values()
        if any(record.connection.is_remote or record.path.is_indirect or record.path.hub for record in peers):
            if has_published:
                await connections.topics.wait_for_newcomers(lambda: False)
            with suppress(TimeoutError):
                async with asyncio.timeout_at(started_at + _DIAL_BACK_TIME):
                    await connections.outgoing.wait_reached(partial(_needs_dial_back, connections))
        self._deadline += self._loop.time() - started_at


def _needs_dial_back(connections: Connections, uuid: UUID) -> bool:
    return connections.table.is_alive(uuid) and connections.table.records[uuid].path.is_indirect
