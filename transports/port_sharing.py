"""Lets two protocols share a port: the first bytes of a connection tell which one it speaks."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

from covey.system.readers import wait_ready
from covey.util import timers

from .authentication import Spawner

_SILENCE_TIMEOUT = 3.0
"""Seconds after which a silent connection goes to the default handler: its client may be waiting for our greeting.
This is long because a busy client sends its first bytes late, and a wrong guess would be reported as an attack."""
_MAX_UNDECIDED = 64
"""Maximum number of silent connections. Beyond it, the oldest goes to the default handler, which has its own limits."""
_POLL_INTERVAL = 0.02


def dispatch_by_prefix(
    prefix: bytes,
    other: Callable[[socket.socket], None],
    default: Callable[[socket.socket], None],
    spawn: Spawner,
) -> Callable[[socket.socket], None]:
    """Return an accept callback: connections that start with `prefix` go to `other`, the rest to `default`."""
    loop = asyncio.get_running_loop()
    undecided: dict[socket.socket, asyncio.Timeout] = {}

    def dispatch(sock: socket.socket) -> None:
        start = _peek(sock, len(prefix))
        if start == b"":  # Every new peer checks the port this way, so it must be cheap.
            sock.close()
        elif start == prefix:
            other(sock)
        else:
            default(sock)

    def is_undecided(sock: socket.socket) -> bool:
        start = _peek(sock, len(prefix))
        if start is None:
            return True
        return 0 < len(start) < len(prefix) and prefix.startswith(start)

    async def wait_and_dispatch(sock: socket.socket) -> None:
        if len(undecided) >= _MAX_UNDECIDED:
            oldest = undecided.pop(next(iter(undecided)))
            if not oldest.expired():
                oldest.reschedule(loop.time())
        try:
            with suppress(TimeoutError):
                async with timers.timeout(_SILENCE_TIMEOUT) as undecided[sock]:
                    await wait_ready(sock)
                    while is_undecided(sock):  # noqa: ASYNC110 - peeked bytes keep the socket readable
                        await asyncio.sleep(_POLL_INTERVAL)
            dispatch(sock)
        except Exception:
            sock.close()
            raise
        finally:
            undecided.pop(sock, None)

    def accept(sock: socket.socket) -> None:
        if is_undecided(sock):
            task = spawn(wait_and_dispatch(sock), "first bytes of a connection")
            # A task that is cancelled before its first step runs none of its code, so it cannot close the socket.
            task.add_done_callback(lambda done: sock.close() if done.cancelled() else None)
        else:
            dispatch(sock)

    return accept


def _peek(sock: socket.socket, size: int) -> bytes | None:
    """Return the first bytes without consuming them; None if there are none yet, empty if the connection has ended."""
    try:
        return sock.recv(size, socket.MSG_PEEK)
    except BlockingIOError:
        return None
    except OSError:
        return b""
