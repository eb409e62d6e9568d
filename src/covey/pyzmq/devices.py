"""Proxies, which forward messages between two sockets.

They use the sockets' cores, not the methods of pyzmq's classes, which return futures in `zmq.asyncio`.
"""

from contextlib import suppress
from typing import Any, cast

from zmq.constants import SocketType

from covey.blocking.loop_group import LoopGroup
from covey.errors import WouldBlock
from covey.messaging.forwarding import Direction, End, Forwarder, frames_of
from covey.messaging.sending import SendsFrames
from covey.transports.link import Message

from .errors import translated
from .socket import Socket


def proxy(frontend: Any, backend: Any, capture: Any = None) -> int:
    """Forward messages in both directions, with copies to `capture`, until the context terminates."""
    return proxy_steerable(frontend, backend, capture)


def device(device_type: int, frontend: Any, backend: Any = None) -> int:
    """Forward messages like `proxy`, ignoring the type. This is the libzmq 2 name, which pyzmq required until 26.3."""
    return proxy(frontend, frontend if backend is None else backend)


def proxy_steerable(frontend: Any, backend: Any, capture: Any = None, control: Any = None) -> int:
    """Forward messages as `proxy` does; `control` receives the commands PAUSE, RESUME, STATISTICS and TERMINATE."""
    with translated:
        front = _end(frontend)
        back = _end(backend)
        copies = _end(capture) if isinstance(capture, Socket) else None
        forwarder = Forwarder(Direction(front, back, copies), Direction(back, front, copies))
        return _run(forwarder, [frontend, backend, capture], control)


def monitored_queue(
    in_socket: Any, out_socket: Any, mon_socket: Any, in_prefix: bytes = b"in", out_prefix: bytes = b"out"
) -> int:
    """Forward messages, with copies to `mon_socket`. Each copy starts with a frame that gives its direction."""
    with translated:
        front = _end(in_socket)
        back = _end(out_socket)
        copies = _end(mon_socket)
        inbound = _MonitoredDirection(front, back, copies, in_prefix)
        outbound = _MonitoredDirection(back, front, copies, out_prefix)
        return _run(Forwarder(inbound, outbound), [in_socket, out_socket, mon_socket])


class _MonitoredDirection(Direction):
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


def _end(socket: Socket) -> End:
    core = socket._open()
    return End(core.socket, core.loop)


def _run(forwarder: Forwarder, sockets: list[Any], control: Any = None) -> int:
    """Forward messages in this thread until TERMINATE, and return 0 as libzmq does."""
    forwarder.check_capture()
    cores = [socket._open() for socket in (*sockets, control) if isinstance(socket, Socket)]
    for core in cores:
        core.check()
        core.settle(None)  # What the program has already sent or read ahead comes first.
    loops = LoopGroup(core.loop for core in cores)
    commands = _end(control) if isinstance(control, Socket) else None
    is_idle = False
    try:
        with loops.taken_from_helper():
            while not forwarder.is_stopped:
                loops.run_once(may_wait=is_idle)
                for core in cores:
                    core.check()
                if commands is not None and commands.socket.can_receive:
                    _obey(forwarder, commands)
                    is_idle = False
                else:
                    is_idle = forwarder.is_paused or not _forward(forwarder)
    finally:
        forwarder.give_back()
    return 0


def _obey(forwarder: Forwarder, control: End) -> None:
    # A reply that finds no room has no reader, and must not stop the messages.
    with control.loop, suppress(WouldBlock):
        if reply := forwarder.obey(control.socket, control.receiver.recv_multipart_nowait()):
            cast("SendsFrames", control.socket).send_multipart_nowait(reply)


def _forward(forwarder: Forwarder) -> bool:
    """Forward a batch in each direction, and return whether more may be ready at once."""
    has_more = False
    for direction in forwarder.directions:
        if direction.has_messages and direction.full_end() is None:
            direction.forward()
            # A REP that has answered can receive a waiting request, without any event.
            has_more = has_more or direction.has_messages or direction.target.is_lockstep
    return has_more
