"""Runs a broker on a node: the mesh behind it, and the ports at which clients connect."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Coroutine, Sequence
from contextlib import AsyncExitStack
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from covey.errors import ResourceError
from covey.transports.memory import keep_freed_memory
from covey.unexpected import stop_task

from .access import Access
from .broker import Broker, ClientLimits
from .cluster import Cluster
from .connection import ClientConnection
from .mesh import MeshLink
from .retained_file import RetainedFile
from .services import Services
from .status import StatusTopics

if TYPE_CHECKING:
    from covey.mesh.node import Node

_LAST_PACKETS = 0.1
"""Seconds that clients have to read why their connection ends."""


class MqttServer:
    """Serves MQTT clients while its context is open.

    Args:
        node: a member of the mesh; running.
        access: decides who may connect.
        limits: for clients.
        store: file in which retained messages outlive this broker; empty for none.

    Attributes:
        broker: for connections that come by another way than `listen`.
    """

    def __init__(self, node: Node, access: Access, limits: ClientLimits, store: str = "") -> None:
        link = MeshLink(node)
        self.broker = link.broker = Broker(node.uuid, link, access, limits)
        self.broker.node = node
        self.broker.services = self._services = Services(node, self.broker)
        self.broker.cluster = self._cluster = Cluster(node, self.broker)
        self.broker.router.serves = self._cluster.serves
        self.broker.status = self._status = StatusTopics(self.broker)
        self._link = link
        self._file = RetainedFile(store, self.broker.retained) if store else None
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Start to connect clients with the mesh.

        Raises:
            ResourceError: the store cannot be used.
        """
        keep_freed_memory()  # asyncio asks for 256 KiB at each read
        async with AsyncExitStack() as stack:
            if self._file is not None:
                stored = await self._file.open()
                stack.push_async_callback(self._file.close)
            tasks = await stack.enter_async_context(asyncio.TaskGroup())
            for work, name in (
                (self._link.run(), "MQTT messages"),
                (self.broker.watch(), "MQTT clients"),
                (self._cluster.run(), "other MQTT brokers"),
                (self._status.run(), "status for MQTT clients"),
            ):
                stack.callback(tasks.create_task(work, name=name).cancel)
            if self._file is not None:
                self.broker.restore(stored)
                stack.callback(
                    tasks.create_task(self._file.run(), name="store of retained MQTT messages").cancel
                )
            stack.push_async_callback(self._link.close)
            stack.push_async_callback(self._services.close)
            stack.push_async_callback(self._say_goodbye)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End all connections."""
        await self._stack.aclose()

    async def _say_goodbye(self) -> None:
        if self.broker.connections:
            self.broker.close()
            await asyncio.sleep(_LAST_PACKETS)
        for one in list(self.broker.connections):
            one.abort()

    def run(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Run something until the broker ends."""
        task = asyncio.create_task(work, name=name)
        self._stack.push_async_callback(stop_task, task)

    async def listen(
        self, host: str | Sequence[str] | None, port: int, encryption: ssl.SSLContext | None = None
    ) -> int:
        """Accept clients at a port; return its number.

        Args:
            host: an address of this machine; None for all.
            port: 0 for any free one.
            encryption: settings of TLS; None for plain TCP.

        Raises:
            ResourceError: the port is in use, or not permitted.
        """
        loop = asyncio.get_running_loop()
        try:
            server = await loop.create_server(
                lambda: ClientConnection(self.broker), host, port, ssl=encryption
            )
        except OSError as error:
            raise ResourceError.of(f"TCP port {port}", error) from error
        self._stack.callback(server.close)
        number: int = server.sockets[0].getsockname()[1]
        return number
