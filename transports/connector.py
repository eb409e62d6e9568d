"""Maintains one outgoing connection, reconnecting with exponential backoff whenever it is lost."""

import asyncio
import os
import socket
from collections.abc import Callable

from covey.system.descriptors import socket_class
from covey.util.unexpected import note

from .stream import Spawner
from .transport import StreamOptions, StreamTransport


class Backoff:
    """Delays that double from `base` up to `maximum`, each reduced by a random jitter of up to half.

    Args:
        base: first delay in seconds.
        maximum: largest delay in seconds. If it is not above `base`, all delays are `base` plus jitter, as in
            libzmq without RECONNECT_IVL_MAX.
        uniform: returns a number in [0, 1); by default, there is no jitter.
    """

    __slots__ = ("_attempts", "_base", "_maximum", "_uniform")

    def __init__(self, base: float, maximum: float, uniform: Callable[[], float] = lambda: 0.0) -> None:
        self._base = base
        self._maximum = maximum
        self._uniform = uniform
        self._attempts = 0

    def next_delay(self) -> float:
        """Return the delay in seconds before the next attempt, and count the attempt."""
        if self._maximum <= self._base:
            return self._base * (1 + self._uniform())
        delay = min(self._base * 2.0 ** min(self._attempts, 30), self._maximum)
        self._attempts += 1
        return delay * (1 - self._uniform() / 2)

    def reset(self) -> None:
        """Reset the delay to `base` after a success."""
        self._attempts = 0


def jitter() -> float:
    """Return a random number in [0, 1)."""
    # Importing `random` takes a millisecond, and fails when the process has no free descriptors.
    return int.from_bytes(os.urandom(4)) / (1 << 32)


class Connector:
    """Retries until a socket connects, passes it to a callback, and starts over when `lost` is called.

    Args:
        endpoint: the address to connect to.
        transport: the endpoint's transport.
        options: OS-level socket options.
        backoff: delays between attempts; reset by `succeeded`.
        connected: called with the connected socket.
        retrying: called before each retry with the error and the delay in seconds; returns False to stop retrying.
        spawn: runs the task that connects.
    """

    def __init__(
        self,
        endpoint: str,
        transport: StreamTransport,
        options: StreamOptions,
        backoff: Backoff,
        connected: Callable[[socket.socket], None],
        retrying: Callable[[Exception, float], bool],
        spawn: Spawner,
    ) -> None:
        self.endpoint = endpoint
        self._transport = transport
        self._options = options
        self._backoff = backoff
        self._connected = connected
        self._retrying = retrying
        self._spawn = spawn
        self._socket_class = socket_class.get()
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = False

    def start(self) -> None:
        """Connect now."""
        self._timer = None
        if self._stopped:
            return
        dialing = None
        try:
            dialing = self._dial()
            self._spawn(dialing, f"connect {self.endpoint}")
        except Exception as error:
            note("connecting", error)
            if dialing is not None:
                dialing.close()
            self.lost(error)

    async def _dial(self) -> None:
        socket_class.set(self._socket_class)  # A retry has the context of whoever noticed the loss.
        sock: socket.socket | None = None
        try:
            sock = await self._transport.dial(self.endpoint, self._options)
            if self._stopped:
                sock.close()
            else:
                self._connected(sock)
        except Exception as error:
            if not isinstance(error, OSError):  # A timeout is an OSError, too.
                note("connecting", error)
            if sock is not None:
                sock.close()
            self.lost(error)

    def succeeded(self) -> None:
        """Reset the backoff, because the connection works."""
        self._backoff.reset()

    def lost(self, error: Exception) -> None:
        """Reconnect after the next delay."""
        if self._stopped or self._timer is not None:
            return
        delay = self._backoff.next_delay()
        if not self._retrying(error, delay):
            self._stopped = True
            return
        self._timer = asyncio.get_running_loop().call_later(delay, self.start)

    def retry_now(self) -> None:
        """End the delay before the next attempt, if one is running."""
        if self._timer is not None:
            self._timer.cancel()
            self.start()

    def stop(self) -> None:
        """Stop connecting."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
