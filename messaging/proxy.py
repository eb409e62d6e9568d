"""Forwards messages between two sockets, for brokers, forwarders and streamers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from struct import Struct
from typing import Any

from covey.errors import SocketClosed, UsageError, WouldBlock
from covey.marks import asynchronous
from covey.unexpected import run_until_one_ends
from covey.values import Value

from .socket import Socket

_COUNTERS = Struct("=Q")


class ProxyStatistics(Value):
    """A proxy's counters, as (frames, bytes) pairs like libzmq's."""

    frontend_received: tuple[int, int]
    frontend_sent: tuple[int, int]
    backend_received: tuple[int, int]
    backend_sent: tuple[int, int]
    lost: int
    """Messages lost because the proxy was cancelled while it held them and the target had no room."""


class _Counter:
    __slots__ = ("byte_count", "parts")

    def __init__(self) -> None:
        self.parts = 0
        self.byte_count = 0

    def count(self, frames: list[bytes]) -> None:
        self.parts += len(frames)
        self.byte_count += sum(map(len, frames))

    @property
    def value(self) -> tuple[int, int]:
        return self.parts, self.byte_count


@asynchronous
class Proxy:
    """Forwards messages in each direction that the two socket types allow. It can be paused and stopped.

    Args:
        frontend: the first socket.
        backend: the second socket; may be the same.
        capture: receives a copy of every message before it is forwarded.
    """

    def __init__(self, frontend: Socket, backend: Socket, capture: Socket | None = None) -> None:
        self._frontend = frontend
        self._backend = backend
        self._capture: Any = capture
        self._may_run = asyncio.Event()
        self._may_run.set()
        self._stopped = asyncio.Event()
        self._counters = {
            (end, direction): _Counter() for end in ("front", "back") for direction in ("received", "sent")
        }
        self._lost = 0

    def pause(self) -> None:
        """Stop forwarding messages until `resume`."""
        self._may_run.clear()

    def resume(self) -> None:
        """Resume forwarding."""
        self._may_run.set()

    def stop(self) -> None:
        """Make `run` return; no message is lost."""
        self._stopped.set()

    def statistics(self) -> ProxyStatistics:
        """Return a snapshot of the counters."""
        values = {key: counter.value for key, counter in self._counters.items()}
        return ProxyStatistics(
            frontend_received=values["front", "received"],
            frontend_sent=values["front", "sent"],
            backend_received=values["back", "received"],
            backend_sent=values["back", "sent"],
            lost=self._lost,
        )

    async def run(self, control: Socket | None = None) -> None:
        """Forward messages until `stop`, or until one of the sockets is closed.

        Args:
            control: a socket that receives the commands PAUSE, RESUME, TERMINATE and STATISTICS; a REP answers each.

        Raises:
            UsageError: the two types cannot exchange messages in either direction.

        Cancel: a message that was already received is forwarded if there is room, otherwise counted as lost.
        """
        frontend = self._frontend
        backend = self._backend
        if not (_can_forward(frontend, backend) or _can_forward(backend, frontend)):
            raise UsageError(f"{frontend!r} and {backend!r} cannot exchange messages")
        directions = [self._forward(frontend, backend, "front", "back")]
        if backend is not frontend:
            directions.append(self._forward(backend, frontend, "back", "front"))
        if control is not None:
            directions.append(self._handle_control(control))
        with suppress(SocketClosed):
            await run_until_one_ends(*directions, self._stopped.wait())

    async def _forward(self, source: Any, target: Any, source_counter: str, target_counter: str) -> None:
        if not _can_forward(source, target):
            await self._stopped.wait()
            return
        received = self._counters[source_counter, "received"]
        sent = self._counters[target_counter, "sent"]
        while True:
            await self._may_run.wait()
            frames = await source.recv_multipart()
            received.count(frames)
            async with self._forward_on_cancel(target, frames):
                if self._capture is not None:
                    await self._capture.send_multipart(frames)
                await target.send_multipart(frames)
            sent.count(frames)

    @asynccontextmanager
    async def _forward_on_cancel(self, target: Any, frames: list[bytes]) -> AsyncIterator[None]:
        """Try once more to forward a message if the proxy is cancelled while it waits for room."""
        try:
            yield
        except asyncio.CancelledError:
            try:
                target.send_multipart_nowait(frames)
            except (WouldBlock, SocketClosed):
                self._lost += 1
            raise

    async def _handle_control(self, control: Any) -> None:
        must_reply = control.socket_type == "REP"
        while True:
            command = await control.recv()
            if command == b"STATISTICS":
                if hasattr(control, "send_multipart"):
                    await control.send_multipart(self._pack_counters())
                continue
            if must_reply:
                await control.send(b"")
            actions = {b"PAUSE": self.pause, b"RESUME": self.resume, b"TERMINATE": self.stop}
            action = actions.get(command)
            if action is not None:
                action()

    def _pack_counters(self) -> list[bytes]:
        """Return the eight counters in the format of libzmq's steerable proxy."""
        stats = self.statistics()
        pairs = (
            stats.frontend_received,
            stats.frontend_sent,
            stats.backend_received,
            stats.backend_sent,
        )
        return [_COUNTERS.pack(number) for pair in pairs for number in pair]


def _can_forward(source: object, target: object) -> bool:
    return hasattr(source, "recv_multipart") and hasattr(target, "send_multipart")


@asynchronous
async def proxy(
    frontend: Socket, backend: Socket, capture: Socket | None = None, control: Socket | None = None
) -> None:
    """Forward messages between two sockets until cancelled, a socket is closed, or `control` receives TERMINATE.

    ::

        async with covey.Router() as front, covey.Dealer() as back:
            await front.bind("tcp://*:5555")
            await back.bind("tcp://*:5556")
            await covey.proxy(front, back)
    """
    await Proxy(frontend, backend, capture).run(control)
