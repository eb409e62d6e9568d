"""`mesh://` endpoints: sockets that find each other by name in a mesh.

A socket uses the node given as its `node` argument. Sockets without one share a node from `Node.from_environment`. That
node runs in the thread of `covey.blocking`, so it serves the sockets of every event loop and stays in its mesh while
the program is busy.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from concurrent.futures import Future
from typing import Any, Final, TypeAlias

from covey.blocking.program import Program, program
from covey.endpoint import split_endpoint
from covey.errors import EndpointError, OptionError
from covey.mesh.config import TEST_PORT
from covey.mesh.environment import current_test_network
from covey.mesh.internal import event_loop_of
from covey.mesh.node import Node
from covey.mesh.sockets import SocketNames, run_in
from covey.system.threads import to_thread
from covey.transports.names import BoundName, BoundSocket
from covey.util.shielding import shielded

_MAX_NAME_BYTES: Final = 200
"""Leaves room in the service name for the socket type and port."""
_IDLE_TIMEOUT: Final = 10.0
"""Seconds after which an unused shared node leaves its mesh."""


class MeshNames:
    """Implements `NameService` for the `mesh://` scheme."""

    def check(self, endpoint: str, *, for_bind: bool) -> str:
        """Return the endpoint unchanged if it is a valid name.

        Raises:
            EndpointError: the name is too long, or has spaces or control characters.
        """
        _, name = split_endpoint(endpoint)
        if len(name.encode(errors="replace")) > _MAX_NAME_BYTES:
            raise EndpointError(endpoint, f"a name in a mesh must have at most {_MAX_NAME_BYTES} bytes")
        if not name.isprintable() or " " in name:
            raise EndpointError(endpoint, "a name in a mesh must not contain spaces or control characters")
        return endpoint

    async def check_authenticator(self, endpoint: str, node: object) -> None:
        """Raise OptionError if the mesh is protected, because its security replaces that of the socket."""

        async def check(names: SocketNames) -> None:
            if names.node.public_key is not None:
                raise OptionError(
                    "security",
                    f"{endpoint} cannot apply the socket's authenticator, because the mesh is protected and decides "
                    "who may connect; remove it and limit the members' certificates, or use a tcp:// endpoint",
                )

        await _with_names(node, check)

    async def offer(
        self, endpoint: str, socket_type: str, node: object, recheck: Callable[[], None]
    ) -> BoundName:
        """Listen on a free port, and announce it under the name."""
        loop = asyncio.get_running_loop()
        return await _undone_if_cancelled(
            node, lambda names: names.offer(endpoint, socket_type, loop, recheck), _discard
        )

    async def follow(
        self, endpoint: str, node: object, found: Callable[[Sequence[BoundSocket]], None]
    ) -> Callable[[], None]:
        """Call `found` with the sockets that are bound to a name; return a function that unsubscribes."""
        loop = asyncio.get_running_loop()
        return await _undone_if_cancelled(
            node, lambda names: names.follow(endpoint, loop, found), lambda unfollow: unfollow()
        )


async def _undone_if_cancelled[T](
    node: object, use: Callable[[SocketNames], Awaitable[T]], undo: Callable[[T], None]
) -> T:
    """Like `_with_names`, but call `undo` if the node's thread completes `use` for a caller that is cancelled.

    Either thread may call `undo`, because the caller's event loop may never run again.
    """
    outcome: Future[T] = Future()

    async def use_and_record(names: SocketNames) -> T:
        result = await use(names)
        outcome.set_result(result)
        return result

    try:
        return await _with_names(node, use_and_record)
    except asyncio.CancelledError:
        outcome.add_done_callback(lambda done: undo(done.result()))
        raise


def _discard(offer: BoundName) -> None:
    offer.withdraw()
    offer.release()
    for listening in offer.listening:
        listening.sock.close()


async def _with_names[T](node: object, use: Callable[[SocketNames], Coroutine[Any, Any, T]]) -> T:
    """Call `use` with the socket names of a node's mesh, in the node's event loop.

    Raises:
        OptionError: the argument is not a node.
        StateError: the node is not running.
        CoveyError: the node from the environment variables cannot be started.
    """
    if node is None:
        running = program()
        return await run_in(running, _with_shared(running, use))
    node = getattr(node, "_inner", node)  # A node of `covey.blocking` wraps the real one.
    if not isinstance(node, Node):
        raise OptionError("node", f"must be a covey.Node, not {type(node).__name__}")
    names = await run_in(event_loop_of(node), SocketNames.of(node))
    return await run_in(names.loop, use(names))


# -- nodes that several sockets share; all of this runs in the event loop of `covey.blocking`

_Key: TypeAlias = tuple[Program, frozenset[tuple[str, str]]]
_shared_nodes: dict[_Key, asyncio.Task[SocketNames]] = {}
"""Shared nodes, keyed by their environment variables."""


async def _with_shared[T](running: Program, use: Callable[[SocketNames], Awaitable[T]]) -> T:
    """Get the shared node and use it in one step, so that it cannot leave while the caller's loop is busy."""
    variables = {**os.environ, TEST_PORT: current_test_network()}
    settings = frozenset((name, value) for name, value in variables.items() if name.startswith("COVEY_"))
    key = running, settings
    starting = _shared_nodes.get(key)
    if starting is None:
        starting = asyncio.create_task(_start(running, key))
        _shared_nodes[key] = starting
        starting.add_done_callback(lambda task: _shared_nodes.pop(key) if _failed(task) else None)
    try:
        return await use(await shielded(starting))
    except BaseException:
        # This may have been the node's only user.
        starting.add_done_callback(lambda task: None if _failed(task) else task.result().unused())
        raise


def _failed(task: asyncio.Task[SocketNames]) -> bool:
    return task.cancelled() or task.exception() is not None


async def _start(running: Program, key: _Key) -> SocketNames:
    """Start a shared node, which leaves again when it is idle."""
    node = await to_thread(Node.from_environment)
    entry = asyncio.current_task()
    await node.__aenter__()
    running.opened(node)
    names = await SocketNames.of(node)

    def leave_if_unused() -> None:
        if not names.is_used and _shared_nodes.get(key) is entry:
            del _shared_nodes[key]
            running.spawn(_leave(running, node))

    def check_later() -> None:
        running.call_later(_IDLE_TIMEOUT, leave_if_unused)

    names.unused = check_later
    return names


async def _leave(running: Program, node: Node) -> None:
    running.closed(node)
    await node.__aexit__(None, None, None)
