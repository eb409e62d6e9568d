"""Proxies, which forward messages between two sockets.

They use the sockets' cores, not the methods of pyzmq's classes, which return futures in `zmq.asyncio`.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from time import monotonic
from typing import Any

from zmq.constants import SocketType

from covey.blocking.signals import Interrupted, Lock
from covey.errors import WouldBlock
from covey.messaging.forwarding import End, Forwarder, Route, frames_of
from covey.native import POLLIN, native
from covey.transports.link import Message

from .core import Core
from .errors import translated
from .socket import Socket

_MAX_WAIT = 3600.0
"""Longest single wait in seconds, because `poll` refuses a timeout of several weeks."""


def proxy(frontend: Any, backend: Any, capture: Any = None) -> int:
    """Forward messages in both directions, with copies to `capture`, until the context terminates."""
    return proxy_steerable(frontend, backend, capture)


def device(device_type: int, frontend: Any, backend: Any = None) -> int:
    """Forward messages like `proxy`, ignoring the type. This is the libzmq 2 name, which pyzmq required until 26.3."""
    return proxy(frontend, frontend if backend is None else backend)


def proxy_steerable(frontend: Any, backend: Any, capture: Any = None, control: Any = None) -> int:
    """Forward messages as `proxy` does; `control` receives the commands PAUSE, RESUME, STATISTICS and TERMINATE."""
    with translated:
        running = _Device(control)
        front = running.add(frontend)
        back = running.add(backend)
        copies = running.add(capture) if isinstance(capture, Socket) else None
        return running.run(Forwarder(Route(front, back, copies), Route(back, front, copies)))


def monitored_queue(
    in_socket: Any, out_socket: Any, mon_socket: Any, in_prefix: bytes = b"in", out_prefix: bytes = b"out"
) -> int:
    """Forward messages, with copies to `mon_socket`. Each copy starts with a frame that gives its direction."""
    with translated:
        running = _Device()
        front = running.add(in_socket)
        back = running.add(out_socket)
        copies = running.add(mon_socket)
        inbound = _MonitoredRoute(front, back, copies, in_prefix)
        outbound = _MonitoredRoute(back, front, copies, out_prefix)
        return running.run(Forwarder(inbound, outbound))


class _MonitoredRoute(Route):
    """One direction of `monitored_queue`, which may join two ROUTERs."""

    def __init__(self, source: End, target: End, capture: End, prefix: bytes) -> None:
        super().__init__(source, target, capture)
        self._prefix = bytes(memoryview(prefix))
        self._swaps_ids = source.socket.socket_type == target.socket.socket_type == SocketType.ROUTER.name

    def readdress(self, messages: list[Message]) -> list[Message]:
        """Put the recipient's routing id first, where the target ROUTER expects it."""
        if not self._swaps_ids:
            return messages
        return [[recipient, sender, *rest] for sender, recipient, *rest in map(frames_of, messages)]

    def label(self, messages: list[Message]) -> list[Message]:
        """Begin each copy with the prefix."""
        return [[self._prefix, *frames_of(message)] for message in messages]


class _Device:
    """Runs a forwarder in the calling thread, and with it the event loops of all its sockets."""

    def __init__(self, control: Any = None) -> None:
        self._cores: dict[int, Core] = {}
        """The sockets, by the descriptors of their loops."""
        self._poller = native("select", "poll")()
        self._signal_guard = Lock()
        """Defers Ctrl-C until the helper has the loops back. It could not close the sockets otherwise."""
        self._control = self._watch(control) if isinstance(control, Socket) else None

    def add(self, socket: Socket) -> End:
        """Add a socket that the forwarder uses."""
        core = self._watch(socket)
        return End(core.socket, core.loop)

    def _watch(self, socket: Socket) -> Core:
        core = socket._open()
        core.check()
        core.settle(None)  # What the program has already sent or read ahead comes first.
        self._cores[core.loop.descriptor] = core
        self._poller.register(core.loop.descriptor, POLLIN)
        return core

    def run(self, forwarder: Forwarder) -> int:
        """Forward messages until TERMINATE, and return 0 as libzmq does."""
        forwarder.check_capture()
        try:
            while not forwarder.is_stopped:
                self._run_loops(forwarder)
                if self._has_command():
                    self._obey(forwarder)
                for route in _ready_routes(forwarder):
                    route.forward()
        finally:
            forwarder.give_back()
        return 0

    def _has_command(self) -> bool:
        return self._control is not None and self._control.socket.can_receive

    def _obey(self, forwarder: Forwarder) -> None:
        assert self._control is not None
        control = self._control.socket
        # A reply that finds no room has no reader, and must not stop the messages.
        with self._control.loop, suppress(WouldBlock):
            if reply := forwarder.obey(control, control.recv_multipart_nowait()):
                control.send_multipart_nowait(reply)

    def _run_loops(self, forwarder: Forwarder) -> None:
        """Run each event loop that has work. Wait for one, unless the forwarder can go on."""
        with self._signal_guard:
            readable = self._poll(forwarder)
        now = monotonic()
        for descriptor, core in self._cores.items():
            core.check()
            if descriptor in readable or core.loop.due <= now:
                core.poll_events()

    def _poll(self, forwarder: Forwarder) -> dict[int, int]:
        """Return the events of the loops' descriptors."""
        cores = self._cores.values()
        for core in cores:
            core.loop.begin_poll()
        try:
            due = inf
            for core in cores:
                core.check()
                due = min(due, core.loop.due)
            can_go_on = self._has_command() or _ready_routes(forwarder)
            timeout = 0.0 if can_go_on else min(max(0.0, due - monotonic()), _MAX_WAIT)
            return dict(self._signal_guard.wait(self._poller.poll, timeout * 1000))
        except Interrupted:
            return {}
        finally:
            for core in cores:
                core.loop.end_poll()


def _ready_routes(forwarder: Forwarder) -> list[Route]:
    if forwarder.is_paused or forwarder.is_stopped:
        return []
    return [route for route in forwarder.routes if route.has_messages and route.full_end() is None]
