"""Reports the events of a socket's connections as messages on a PAIR socket."""

import asyncio
from contextlib import suppress
from struct import Struct
from typing import Final, cast
from weakref import WeakKeyDictionary

from zmq.constants import Event, SocketType

from covey.errors import AuthenticationFailed, CoveyError, PeerRefused
from covey.messaging import events
from covey.messaging.pair import Pair
from covey.transports import socket_pairs

from .core import Core

_EVENT_HEADER = Struct("=HI")
_MAX_EVENTS = 1000
"""Maximum number of events queued for a reader."""
_LINGER = 0.2
"""Seconds for which the events of a stopped monitor wait for a reader."""
_EVENT_NUMBERS: Final = {
    events.Bound: Event.LISTENING,
    events.Accepted: Event.ACCEPTED,
    events.AcceptFailed: Event.ACCEPT_FAILED,
    events.Connected: Event.CONNECTED,
    events.HandshakeSucceeded: Event.HANDSHAKE_SUCCEEDED,
    events.HandshakeFailure: Event.HANDSHAKE_FAILED_NO_DETAIL,
    events.Disconnected: Event.DISCONNECTED,
    events.Retried: Event.CONNECT_RETRIED,
    events.Unbound: Event.CLOSED,
}
_REFUSALS: Final = ("300", "400", "500")
"""The texts of an ERROR command that libzmq takes for the status of a ZAP reply."""


def _translate(event: events.SocketEvent) -> tuple[int, int]:
    """Return the number and the value of libzmq's event; the number is 0 if it has no such event."""
    error = event.error if isinstance(event, events.HandshakeFailure) else None
    if isinstance(error, AuthenticationFailed):
        return Event.HANDSHAKE_FAILED_AUTH, error.status
    if isinstance(error, PeerRefused) and error.reason in _REFUSALS:
        return Event.HANDSHAKE_FAILED_AUTH, int(error.reason)
    value = round(1000 * event.delay) if isinstance(event, events.Retried) else 0
    return _EVENT_NUMBERS.get(type(event), 0), value


class Monitor:
    """Sends the events of a socket, including earlier ones, to the PAIR that connects to an endpoint."""

    _by_core: Final[WeakKeyDictionary[Core, Monitor]] = WeakKeyDictionary()

    def __init__(self, core: Core, endpoint: str, wanted: int) -> None:
        self._wanted = wanted
        self._pair = type(core)(core.context_state, SocketType.PAIR)
        self._pair.bind(endpoint)
        self._queue: asyncio.Queue[tuple[int, int, str]] = asyncio.Queue(_MAX_EVENTS)
        self._timeout = asyncio.Timeout(None)
        with self._pair.loop:
            self._sending = self._pair.loop.create_task(self._send())
        self._by_core[core] = self
        core.socket.report_to(self._on_event)

    @classmethod
    def stop(cls, core: Core) -> None:
        """Send the last event, if there is a monitor."""
        monitor = cls._by_core.pop(core, None)
        if monitor is not None:
            monitor._report(Event.MONITOR_STOPPED, 0, "")
            monitor._wanted = 0

    def _on_event(self, event: events.SocketEvent) -> None:
        if event.endpoint.startswith(socket_pairs.SCHEME):
            return  # libzmq reports nothing about `inproc://`, and the program would not recognize this name.
        number, value = _translate(event)
        if number & self._wanted:
            self._report(number, value, event.endpoint)

    def _report(self, number: int, value: int, endpoint: str) -> None:
        with suppress(RuntimeError):  # The PAIR and its loop may have closed already.
            self._pair.loop.call_soon_threadsafe(self._put, number, value, endpoint)

    def _put(self, number: int, value: int, endpoint: str) -> None:
        if number == Event.MONITOR_STOPPED and not self._sending.done():
            # An earlier event may be waiting for a reader that has left, and would keep the context open.
            self._timeout.reschedule(self._pair.loop.time() + _LINGER)
        if not self._queue.full():
            self._queue.put_nowait((number, value, endpoint))

    async def _send(self) -> None:
        number = 0
        with suppress(TimeoutError, CoveyError):
            async with self._timeout:
                while number != Event.MONITOR_STOPPED:
                    number, value, endpoint = await self._queue.get()
                    frames = [_EVENT_HEADER.pack(number, value), endpoint.encode()]
                    await cast("Pair", self._pair.socket).send_multipart(frames)
        asyncio.get_running_loop().call_soon(self._pair.close_core, 1000)
