"""Forwards messages between two sockets, for brokers, forwarders and streamers."""

import asyncio
from contextlib import suppress
from typing import Any, cast

from covey.errors import SocketClosed, UsageError
from covey.util.marks import asynchronous
from covey.util.unexpected import run_until_one_ends
from covey.util.values import Value

from .forwarding import Direction, End, Forwarder
from .reqrep import Req
from .sending import Sender
from .socket import Socket
from .waiting import WaitQueue


class ProxyStatistics(Value):
    """A proxy's counters of forwarded messages, as (frames, bytes) pairs like libzmq's."""

    frontend_received: tuple[int, int]
    frontend_sent: tuple[int, int]
    backend_received: tuple[int, int]
    backend_sent: tuple[int, int]
    lost: int
    """Messages that a socket rejected with an error, such as `NoRoute`, which `run` then raised."""


@asynchronous
class Proxy:
    """Forwards messages in each direction that the two socket types allow. It can be paused and stopped.

    Messages wait in the receiving socket while the other one has no room, and stay there when the proxy ends.

    Args:
        frontend: the first socket.
        backend: the second socket; may be the same.
        capture: receives a copy of every message before it is forwarded; forwarding waits while it has no room.
    """

    def __init__(self, frontend: Socket, backend: Socket, capture: Socket | None = None) -> None:
        self._kinds = type(frontend).__name__, type(backend).__name__
        self._front = End(frontend)
        self._back = End(backend)
        copies = None if capture is None else End(capture)
        inbound = Direction(self._front, self._back, copies)
        outbound = Direction(self._back, self._front, copies)
        self._forwarder = Forwarder(inbound, outbound)
        self._steered = WaitQueue()

    def __repr__(self) -> str:
        return f"<covey.Proxy between {' and '.join(self._kinds)}>"

    def pause(self) -> None:
        """Stop forwarding messages until `resume`."""
        self._forwarder.is_paused = True

    def resume(self) -> None:
        """Resume forwarding."""
        self._forwarder.is_paused = False
        self._steered.wake_all()

    def stop(self) -> None:
        """Make `run` return; no message is lost."""
        self._forwarder.is_stopped = True
        self._steered.wake_all()

    def statistics(self) -> ProxyStatistics:
        """Return a snapshot of the counters."""
        frontend_received, frontend_sent, backend_received, backend_sent = self._forwarder.counters()
        return ProxyStatistics(
            frontend_received=frontend_received,
            frontend_sent=frontend_sent,
            backend_received=backend_received,
            backend_sent=backend_sent,
            lost=sum(direction.lost for direction in self._forwarder.directions),
        )

    async def run(self, control: Socket | None = None) -> None:
        """Forward messages until `stop`, or until one of the sockets is closed.

        Args:
            control: a socket that receives the commands PAUSE, RESUME, TERMINATE and STATISTICS; a REP answers each.

        Raises:
            UsageError: the two types cannot exchange messages in either direction, or a REQ or REP would have to
                receive for another socket.

        Cancel: no message is lost.
        """
        self._check_types()
        directions = self._forwarder.directions
        sources = [direction.source for direction in directions]
        jobs = [self._forward(direction) for direction in directions]
        jobs += [
            direction.target.socket.wait_closed()
            for direction in directions
            if direction.target not in sources
        ]
        if control is not None:
            jobs.append(self._handle_control(control))
        try:
            with suppress(SocketClosed):
                await run_until_one_ends(*jobs, self._wait_stopped())
        finally:
            self._forwarder.give_back()

    def _check_types(self) -> None:
        if not self._forwarder.directions:
            raise UsageError(f"{self._front.socket!r} and {self._back.socket!r} cannot exchange messages")
        reads_lockstep = any(direction.source.is_lockstep for direction in self._forwarder.directions)
        if reads_lockstep and not self._forwarder.inbound.is_rep_echo:
            raise UsageError("a proxy needs a ROUTER in place of a REP, and a DEALER in place of a REQ")
        self._forwarder.check_capture()

    async def _forward(self, direction: Direction) -> None:
        forwarder = self._forwarder
        source = direction.source.receiver
        while not forwarder.is_stopped:
            if forwarder.is_paused:
                await self._steered.wait()
            elif not direction.has_messages:
                await source.wait_readable()
            elif (full := direction.full_end()) is not None and not _is_out_of_turn(full):
                await cast("Sender", full.socket).wait_writable()
            else:
                direction.forward()
                if direction.has_messages:
                    await asyncio.sleep(0)

    async def _wait_stopped(self) -> None:
        while not self._forwarder.is_stopped:
            await self._steered.wait()

    async def _handle_control(self, control: Any) -> None:
        while True:
            reply = self._forwarder.obey(control, await control.recv_multipart())
            self._steered.wake_all()
            if reply:
                await control.send_multipart(reply)


def _is_out_of_turn(end: End) -> bool:
    """Return whether a socket without room is a REQ or REP that must receive first, so that sending raises."""
    if isinstance(end.socket, Req):
        return end.socket.is_out_of_turn
    return end.is_lockstep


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
