"""Callbacks for readable and writable sockets, in any event loop.

asyncio's default loop on Windows runs subprocesses and reacts to Ctrl-C, but it has no `add_reader` or `add_writer`.
There, a thread waits for the sockets (`select_thread.py`).
"""

import asyncio
import select
import socket
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from _typeshed import FileDescriptorLike

    from .select_thread import ThreadWatcher


_ATTRIBUTE = "_covey_socket_watcher"


class SocketWatcher(Protocol):
    """The subset of asyncio's event loop interface that watches sockets."""

    def add_reader[*Ts](self, fd: FileDescriptorLike, callback: Callable[[*Ts], Any], *args: *Ts) -> None:
        """Call `callback` whenever the socket is readable; it replaces an earlier one."""

    def remove_reader(self, fd: FileDescriptorLike) -> bool:
        """Remove the callback; return whether there was one."""

    def add_writer[*Ts](self, fd: FileDescriptorLike, callback: Callable[[*Ts], Any], *args: *Ts) -> None:
        """Call `callback` whenever the socket is writable or failed to connect; it replaces an earlier one."""

    def remove_writer(self, fd: FileDescriptorLike) -> bool:
        """Remove the callback; return whether there was one."""


def socket_watcher(loop: asyncio.AbstractEventLoop) -> SocketWatcher:
    """Return the object with `add_reader`, `add_writer` and so on for a loop: usually the loop itself.

    Call its methods in the loop's thread, and remove a socket before you close it.
    """
    if type(loop).add_reader is not asyncio.AbstractEventLoop.add_reader:
        return loop
    watcher: SocketWatcher | None = getattr(loop, _ATTRIBUTE, None)
    if watcher is None:
        from .select_thread import ThreadWatcher

        watcher = ThreadWatcher(loop)
        setattr(loop, _ATTRIBUTE, watcher)
    return watcher


async def poll_sockets() -> None:
    """Run the callbacks of the sockets that are readable now. Call this before you conclude anything from silence.

    A loop that watches sockets polls them in every iteration, so this returns at once. The thread's report can be late.
    """
    watcher: ThreadWatcher | None = getattr(asyncio.get_running_loop(), _ATTRIBUTE, None)
    if watcher is not None and watcher.poll():
        await asyncio.sleep(0)


async def wait_ready(sock: socket.socket, timeout: float | None = None, *, to_write: bool = False) -> bool:
    """Wait until a socket is readable or writable; return False after `timeout` seconds.

    Unlike with `asyncio.timeout`, readiness wins if both hold after a pause of this process.
    """
    loop = asyncio.get_running_loop()
    fd = sock.fileno()
    watcher = socket_watcher(loop)
    ready: asyncio.Future[bool] = loop.create_future()

    def wake(is_ready: bool = True) -> None:  # noqa: FBT001, FBT002 - a callback
        if not ready.done():
            ready.set_result(is_ready)

    if to_write:
        watcher.add_writer(fd, wake)
    else:
        watcher.add_reader(fd, wake)
    timer = None if timeout is None else loop.call_later(timeout, wake, False)
    try:
        if await ready:
            return True
        return watcher is not loop and _is_ready(fd, to_write=to_write)
    finally:
        if to_write:
            watcher.remove_writer(fd)
        else:
            watcher.remove_reader(fd)
        if timer is not None:
            timer.cancel()


def _is_ready(number: int, *, to_write: bool) -> bool:
    reading = [] if to_write else [number]
    writing = [number] if to_write else []
    return any(select.select(reading, writing, writing, 0))
