"""Keeps one node's catalog up to date, and answers queries from it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Self
from uuid import UUID

from covey.discovery.reach import own_address
from covey.endpoint import parse_tcp
from covey.errors import EndpointError, StateError
from covey.security.trust.permissions import UNRESTRICTED, Action, Permissions
from covey.unexpected import contained, keep_running

from ..config import NodeConfig
from ..events import AnyEvent, Exited, Shout, Whisper
from ..headers import HEADER_ADDRESS, HEADER_HOST
from ..links.addresses import is_local_address
from ..links.links import Links
from ..peer import Liveness, Peer
from ..services.dispatcher import ServiceDispatcher
from ..streams import EventHub
from . import wire
from .index import InstanceIndex
from .instance import Instance, State, checked_tags, dns_label, healthy

DISCOVERY_TIME = 2.0
"""Seconds after a node's start before an empty result is trusted. This outlasts a lost announcement."""
_ADDRESS_INTERVAL = 1.0
"""Seconds between checks for changed addresses and routes, which cause no events."""
_LOSSES = frozenset({"expired", "link lost", "not responding", "messages lost", "out of reach"})
"""The exit reasons of nodes that vanished, as opposed to those that left or were expelled."""
_INTERNAL_GROUPS = ("$covey/", "sealed/")
_STILL_STARTING = "the node is still discovering its peers"

_decode = lru_cache(maxsize=4096)(wire.decode)


class Catalog:
    """The ports and machines of the mesh, including this node's own.

    Args:
        entered_at: when the node entered the mesh, in loop time.

    Attributes:
        address: this node's preferred IP address.
        version: increases with each change.
    """

    _task: asyncio.Task[None]

    def __init__(
        self, config: NodeConfig, links: Links, services: ServiceDispatcher, hub: EventHub, entered_at: float
    ) -> None:
        self.index = InstanceIndex()
        self.address = own_address(config.interfaces)
        self.version = 0
        self._config = config
        self._links = links
        self._services = services
        self._hub = hub
        self._loop = asyncio.get_running_loop()
        self._complete_at = entered_at + DISCOVERY_TIME
        self._is_settled = self._is_closed = False
        self._stale: set[UUID] = set()
        self._routes: dict[UUID, str] = {}
        """Each peer's route at its last update. Only peers that have instances, or may gain some, are tracked."""
        self._waiters: dict[asyncio.Future[None], str] = {}
        """Maps each waiter to the name that it is waiting for."""
        hub.add_interceptor(self._on_event)
        services.observers.add(self.refresh_own)
        self.refresh_all()
        self._update()

    def start(self, tasks: asyncio.TaskGroup, wait_settled: Callable[[], Awaitable[None]]) -> None:
        """Start a task that waits for discovery and then tracks address changes, until `close`."""
        self._task = tasks.create_task(self._run(wait_settled), name="the catalog")

    async def _run(self, wait_settled: Callable[[], Awaitable[None]]) -> None:
        await wait_settled()
        self._update()
        self._is_settled = True
        self._wake()
        await asyncio.sleep(self._complete_at - self._loop.time())
        self._complete_at = 0.0
        self._wake()
        await keep_running("the addresses in the catalog", self._follow_addresses)

    def close(self) -> None:
        """End all pending queries."""
        self._is_closed = True
        self._task.cancel()
        self._hub.remove_interceptor(self._on_event)
        self._wake()

    # -- queries

    def can_answer(self, *, is_empty: bool) -> bool:
        """Whether a result may be reported. A new node waits for discovery, and for longer if the result is empty."""
        return self._is_settled and not (is_empty and self._complete_at)

    async def find(
        self, name: str, tags: str | Iterable[str], count: int, timeout: float | None, *, unhealthy: bool
    ) -> list[Instance]:
        """Implement `Node.find`."""
        name, tags = name and wire.checked_name(name), checked_tags(tags)
        deadline = None if timeout is None else self._loop.time() + timeout
        while True:
            self._update()
            found = self.index.named(name, tags, lost=unhealthy)
            usable = healthy(found)
            if len(usable) >= count and self.can_answer(is_empty=not usable):
                return found if unhealthy else usable
            try:
                async with asyncio.timeout_at(deadline):
                    await self.wait_change(name)
            except TimeoutError:
                reason = f"{len(usable)} of {count} are healthy" if len(usable) < count else _STILL_STARTING
                raise TimeoutError(reason) from None

    def follow(self, name: str, tags: str | Iterable[str]) -> InstanceWatch:
        """Implement `Node.follow`."""
        return InstanceWatch(self, name and wire.checked_name(name), checked_tags(tags))

    def ports(self) -> list[Instance]:
        """Return all offered ports in any state."""
        self._update()
        return self.index.ports()

    async def wait_change(self, name: str) -> None:
        """Wait until the instances of a name, or `can_answer`, may have changed.

        Raises:
            StateError: the node has left.
        """
        if not self._is_closed:
            waiter = self._loop.create_future()
            self._waiters[waiter] = name
            try:
                await waiter
            finally:
                del self._waiters[waiter]
        if self._is_closed:
            raise StateError("the node has left the mesh")

    def _wake(self, names: Collection[str] | None = None) -> None:
        for waiter, name in self._waiters.items():
            if not waiter.done() and (names is None or name in names):
                waiter.set_result(None)

    # -- updates

    def refresh_own(self) -> None:
        """Schedule an update, because this node's services or groups have changed."""
        self._refresh(self._config.uuid)

    def refresh_all(self, _public_key: bytes | None = None) -> None:
        """Schedule an update of all nodes, because a certificate has changed."""
        for uuid in (self._config.uuid, *self._links.table.records):
            self._refresh(uuid)

    def _on_event(self, event: AnyEvent) -> bool:
        """Handle a peer event; always return False, so that other readers receive it too."""
        peer: Peer | None = getattr(event, "peer", None)
        if peer is not None and not isinstance(event, Whisper | Shout):
            if isinstance(event, Exited) and event.reason in _LOSSES:
                self.index.remember_lost(peer.uuid, self._loop.time())
                self._store(peer.uuid, ())
            self._refresh(peer.uuid)
        return False

    def _refresh(self, uuid: UUID) -> None:
        # The events of one change arrive together, so readers never see a port between its old and new state.
        if not self._stale:
            self._loop.call_soon(self._update)
        self._stale.add(uuid)

    def _update(self) -> None:
        while self._stale and not self._is_closed:
            uuid = self._stale.pop()
            with contained("the offers of a node"):
                self._store(uuid, list(self._instances_of(uuid)))

    def _store(self, uuid: UUID, instances: Collection[Instance]) -> None:
        if changed := self.index.update(uuid, instances):
            self.version += 1
            self._wake(changed)

    async def _follow_addresses(self) -> None:
        while True:
            self.index.expire(self._loop.time())
            for uuid, route in self._routes.items():
                if self._route_to(uuid) != route:
                    self._refresh(uuid)
            with suppress(OSError):  # The process has no free descriptors.
                address = await asyncio.to_thread(own_address, self._config.interfaces)
                if address != self.address:
                    self.address = address
                    self.refresh_own()
            await asyncio.sleep(_ADDRESS_INTERVAL)

    # -- from nodes to instances

    def _instances_of(self, uuid: UUID) -> Iterator[Instance]:
        config, links = self._config, self._links
        if uuid == config.uuid:
            groups, services = frozenset(links.membership.groups), self._services.provider.names
            own = Peer(uuid, config.name, "", config.headers, groups, services=services)
            yield from self._describe(own, self.address)
            return
        self._routes.pop(uuid, None)
        peer = links.peer(uuid)
        if peer is not None and (
            HEADER_HOST in peer.headers or any(service.startswith(wire.PREFIX) for service in peer.services)
        ):
            self._routes[uuid] = route = self._route_to(uuid)
            if route:
                yield from self._describe(peer, _address_of(peer))

    def _route_to(self, uuid: UUID) -> str:
        """Return the endpoint of a peer; empty if it is relayed or behind NAT, so other programs cannot reach it."""
        links = self._links
        if (record := links.table.records.get(uuid)) is None:
            return ""
        if links.relays is None or links.open().routes.is_direct(uuid):
            return record.endpoint
        if links.hubs.forwarding is not None and links.hubs.forwarding.needs_relay(record):
            return ""
        # A seed knows a member behind NAT by its router's address, but one behind a firewall by its own.
        seen = _host_of(record.endpoint)
        is_behind_nat = record.via != "beacon" and record.headers.get(HEADER_ADDRESS, seen) != seen
        return "" if is_behind_nat or links.relay_name(uuid) else record.endpoint

    def _describe(self, peer: Peer, address: str) -> Iterator[Instance]:
        """Yield the machine of a node, if it represents one, and its ports."""
        machine, permissions = self._identify(peer)
        groups = (
            group for group in peer.groups if group.isprintable() and not group.startswith(_INTERNAL_GROUPS)
        )
        # Permission to listen to a group is not enough to claim it as a tag.
        tags = tuple(sorted(filter(permissions.may_shout_to, groups)))
        live_state: State = "up" if peer.liveness is Liveness.ALIVE else "silent"
        if HEADER_HOST in peer.headers and address:
            yield Instance("", machine, address, 0, live_state, tags, peer.uuid)
        for service in peer.services:
            offered = _decode(service)
            if offered is None or not permissions.allow(Action.OFFER, service):
                continue
            if _is_loopback(offered.address) and not (address and is_local_address(address)):
                continue  # It would send clients to their own machine.
            own_tags = list(filter(permissions.may_shout_to, offered.tags))
            if instance_address := offered.address or address:
                state = live_state if offered.is_up else "down"
                all_tags = tuple(sorted({*tags, *own_tags})) if own_tags else tags
                yield Instance(
                    offered.name, machine, instance_address, offered.port, state, all_tags, peer.uuid
                )

    def _identify(self, peer: Peer) -> tuple[str, Permissions]:
        """Return the name of a node's machine, and its permissions. A certificate overrides the chosen name."""
        name, permissions = peer.headers.get(HEADER_HOST) or peer.name, UNRESTRICTED
        trust = self._config.trust
        if trust is not None and trust.enforces_permissions:
            key = None if peer.uuid == self._config.uuid else peer.public_key or b""
            certificate = trust.certificate_of(key)
            name, permissions = certificate.name if certificate else "", trust.permissions_of(key)
        return dns_label(name) or peer.uuid.hex, permissions

    @property
    def permissions(self) -> Permissions:
        """This node's current permissions."""
        trust = self._config.trust
        return UNRESTRICTED if trust is None else trust.permissions_of(None)


def _host_of(endpoint: str) -> str:
    try:
        return wire.host_address(parse_tcp(endpoint, for_bind=False).host)
    except EndpointError:  # Only TIPC reaches it.
        return ""


def _address_of(peer: Peer) -> str:
    """Return the IP address at which other programs reach a peer's machine; empty if there is none."""
    seen = _host_of(peer.endpoint)
    if seen and not _is_loopback(seen):
        return seen
    announced = wire.host_address(peer.headers.get(HEADER_ADDRESS, ""))
    return announced if announced and not _is_loopback(announced) else seen


def _is_loopback(address: str) -> bool:
    return address.startswith("127.") or address == "::1"


class InstanceWatch:
    """The result of `Node.follow`: an async iterator over the list of instances, which ends when the node leaves.

    A slow reader skips intermediate lists, and always gets the current one.
    """

    def __init__(self, catalog: Catalog, name: str, tags: Collection[str]) -> None:
        self._catalog = catalog
        self._name = name
        self._tags = tags
        self._reported: list[tuple[str, str, tuple[str, ...]]] | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Instance]:
        """Return the instances once they differ from the previous result. Cancel: no change is lost."""
        catalog = self._catalog
        while True:
            # Silent instances stay, so that a brief network outage does not reload every load balancer.
            found = [
                instance
                for instance in catalog.index.named(self._name, self._tags)
                if instance.state != "down"
            ]
            summary = [(instance.machine, str(instance), instance.tags) for instance in found]
            if summary != self._reported and catalog.can_answer(is_empty=not found):
                self._reported = summary
                return found
            try:
                await catalog.wait_change(self._name)
            except StateError:
                raise StopAsyncIteration from None
