"""Lets MQTT clients call the services of the mesh, and offer services.

==============================================  ====================================
a client that                                   does
==============================================  ====================================
calls                                           subscribes to `$answer/+` and `$error/+`, publishes to `$call/upper/1`,
                                                gets `$answer/1`
offers                                          subscribes to `$serve/upper/+`, gets `$serve/upper/17`, publishes to
                                                `$answer/17` or `$error/17`
==============================================  ====================================

A call with a response topic of MQTT 5 is answered there.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Coroutine
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any

from covey.errors import CoveyError, ServiceError
from covey.unexpected import note

from .filters import ANSWER, CALL, ERROR, SERVE, fits
from .messages import Batch
from .packets import (
    CORRELATION,
    GRANTED,
    NOT_AUTHORIZED,
    OF_PUBLISH,
    QUOTA,
    RESPONSE_TOPIC,
    encode_property,
    read_properties,
    varint,
)

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.services.server import Call

    from .broker import Broker
    from .session import ClientSession

_MOST_CALLS = 1000
"""Calls of all clients that are under way."""
_PATIENCE = 30.0
"""Seconds that a client has to answer a call."""


class Services:
    """Carries calls between clients and the mesh.

    Args:
        node: the member of the mesh; running.
        broker: has the clients.
    """

    def __init__(self, node: Node, broker: Broker) -> None:
        self._node = node
        self._broker = broker
        self._tasks: set[asyncio.Task[None]] = set()
        self._offered: dict[str, AsyncExitStack] = {}
        """Services that clients offer, by name."""
        self._asked: dict[str, tuple[ClientSession, asyncio.Future[bytes]]] = {}
        """Calls that clients answer, by the last level of their topic."""

    # -- clients call

    def publish(self, session: ClientSession, batch: Batch) -> int:
        """Take a message on `$call`, `$answer` or `$error`; return the reason for its acknowledgement."""
        kind, _, rest = batch.topic.partition("/")
        if f"{kind}/" == CALL and "/" in rest:
            name, _, label = rest.rpartition("/")
            if len(self._tasks) >= _MOST_CALLS:
                return QUOTA
            self._spawn(self._call(session, batch, name, label), f"call of {name}")
            return GRANTED
        asked = self._asked.get(rest)
        if asked is None or asked[0] is not session or asked[1].done():
            return NOT_AUTHORIZED
        if f"{kind}/" == ERROR:
            asked[1].set_exception(ServiceError(batch.payloads[0].decode(errors="replace")))
        else:
            asked[1].set_result(batch.payloads[0])
        return GRANTED

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        self._tasks.add(task := asyncio.create_task(work, name=name))
        task.add_done_callback(self._tasks.discard)

    async def _call(self, session: ClientSession, batch: Batch, name: str, label: str) -> None:
        asked = read_properties(varint(len(batch.properties)) + batch.properties, 0, OF_PUBLISH)[0]
        told = encode_property(CORRELATION, asked[CORRELATION]) if CORRELATION in asked else b""
        try:
            answer = await self._node.call(name, batch.payloads[0])
            topic = asked.get(RESPONSE_TOPIC) or ANSWER + label
        except CoveyError as error:
            answer, topic = str(error).encode(), ERROR + label
        deliver_to(session, Batch(topic, [answer], batch.qos, properties=told))
        self._broker.write()

    # -- clients offer

    def subscribed(self, name: str) -> None:
        """Offer a service in the mesh while clients subscribe to `$serve/NAME/+`."""
        service = _served(name)
        if service and service not in self._offered:
            self._offered[service] = AsyncExitStack()
            self._spawn(self._offer(service, name), f"service {service} of MQTT clients")

    def unsubscribed(self, name: str) -> None:
        """Withdraw a service that no client offers any more."""
        service = _served(name)
        if service in self._offered and not self._broker.router.has_takers(f"{SERVE}{service}/0"):
            self._spawn(self._offered.pop(service).aclose(), f"end of the service {service}")

    async def _offer(self, service: str, name: str) -> None:
        async def answer(call: Call) -> bytes:
            return await self._ask(service, call.data)

        try:
            await self._offered[service].enter_async_context(self._node.serve(service, answer))
        except CoveyError as error:
            note(f"the service {name} of an MQTT client", error)

    async def _ask(self, service: str, data: bytes) -> bytes:
        """Let one of the clients answer a call."""
        label = os.urandom(8).hex()
        topic = f"{SERVE}{service}/{label}"
        takers = [one for one in self._broker.router.takers(topic) if one.outlet is not None]
        if not takers:
            raise ServiceError("the MQTT client that offers this service is away")
        client = takers[int(label, 16) % len(takers)]
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._asked[label] = client, future
        try:
            deliver_to(client, Batch(topic, [data], 1))
            self._broker.write()
            async with asyncio.timeout(_PATIENCE):
                return await future
        except TimeoutError:
            raise ServiceError(f"the MQTT client {client.client!r} did not answer in time") from None
        finally:
            del self._asked[label]

    def left(self, session: ClientSession) -> None:
        """Fail the calls that a client had not answered when it was lost."""
        for client, future in self._asked.values():
            if client is session and not future.done():
                future.set_exception(ServiceError("the MQTT client that offers this service was lost"))

    async def close(self) -> None:
        """Withdraw all services."""
        for stack in self._offered.values():
            await stack.aclose()


def deliver_to(session: ClientSession, batch: Batch) -> None:
    """Give a message to one client alone, if it subscribes to the topic."""
    found = [one for name, one in session.wants.items() if fits(name, batch.topic)]
    if found:
        ids = tuple(one.identifier for one in found if one.identifier)
        session.deliver(batch, min(batch.qos, max(one.qos for one in found)), ids)


def _served(name: str) -> str:
    """Return the service that a client offers by a subscription; empty for other filters."""
    if name.startswith(SERVE) and name.endswith("/+"):
        return name[len(SERVE) : -2]
    return ""
