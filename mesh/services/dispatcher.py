"""Dispatches a node's incoming and outgoing service calls. Created on first use."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any
from uuid import UUID

from covey.errors import CallRefused, NoService, ProtocolError

from ..events import Event, Exited, Offered, Whisper, Withdrew
from ..headers import HEADER_DETAILS, HEADER_MESH
from ..links.links import Links
from ..peer import Peer
from ..streams import EventHub
from .client import Caller, Sender
from .messages import Answer, Failure, Forget, Offers, Request, Started, decode, encode
from .server import Handler, Provider, Serving


class ServiceDispatcher:
    """Handles calls from the application and service messages from peers.

    Args:
        permits: returns whether a peer may send a kind of message about a service; a refusal is reported.
        may_offer: returns whether a peer may offer a service; a refusal is not reported.
        authorize: raises PermissionDenied unless this node may offer a service.

    Attributes:
        observers: functions to call when this node's own services have changed.
    """

    def __init__(
        self,
        links: Links,
        tasks: asyncio.TaskGroup,
        hub: EventHub,
        permits: Callable[[Peer, type, str], bool] = lambda _peer, _request, _service: True,
        may_offer: Callable[[Peer, str], bool] = lambda _peer, _service: True,
        authorize: Callable[[str], object] = lambda _service: None,
    ) -> None:
        self.observers: set[Callable[[], None]] = set()
        self._links = links
        self._announced_details = ""
        self._is_closed = False
        self._tasks = tasks
        self._hub = hub
        self._sender = sender = Sender(links)
        self._permits = permits
        self._may_offer = may_offer
        self.caller = Caller(sender, links.peer, self._may_offer)
        self.provider = Provider(
            sender,
            self._spawn,
            lambda peer, service: permits(peer, Request, service),
            authorize,
            self._changed,
            self._send_offers,
        )
        links.table.detector.has_calls = self._has_calls
        for peer in links.peers():
            for service in peer.services:
                self.caller.providers.offered(peer.uuid, service)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return self._tasks.create_task(work, name="service call")

    def _has_calls(self, uuid: UUID) -> bool:
        return self.caller.is_calling(uuid) or self.provider.is_serving(uuid)

    async def close(self) -> None:
        """Stop all handlers and end all calls."""
        self._is_closed = True
        self.caller.close()
        await self.provider.close()

    # -- for the application

    def serve(self, name: str, handler: Handler, limit: int, *, thread: bool = False) -> Serving:
        """Return a service that is not offered yet."""
        return Serving(self.provider, name, handler, limit, thread=thread)

    async def call(
        self, service: str, data: bytes, peer: Peer | None, timeout: float | None, encoding: int = 0
    ) -> Answer:
        """Call a service; see `Node.call`."""
        if peer is None:
            await self._settle(service)
        elif HEADER_MESH not in peer.headers:
            raise NoService(service, peer.name)
        elif not self._may_offer(peer, service):
            raise CallRefused("its provider may not offer it", service, peer.name)
        return await self.caller.call(service, data, peer, timeout, encoding)

    async def _settle(self, service: str) -> None:
        """Wait for a provider of a service for as long as discovery is still settling."""
        loop = asyncio.get_running_loop()
        while not self.caller.providers.of(service) and (left := self._links.settled_at - loop.time()) > 0:
            try:
                async with asyncio.timeout(left):
                    await self._hub.wait_change()
            except TimeoutError:
                continue  # another new peer may have extended the time

    def providers(self, service: str) -> tuple[Peer, ...]:
        """Return the peers that offer a service and are permitted to."""
        found = (self._links.peer(uuid) for uuid in self.caller.providers.of(service))
        return tuple(peer for peer in found if peer is not None and self._may_offer(peer, service))

    # -- events and messages from peers

    def handle_event(self, event: Event) -> None:
        """Track the services that peers offer, and clean up after peers that exit."""
        if isinstance(event, Offered):
            self.caller.providers.offered(event.peer.uuid, event.service)
        elif isinstance(event, Withdrew):
            self.caller.providers.withdrew(event.peer.uuid, event.service)
        elif isinstance(event, Exited):
            self.caller.exited(event.peer.uuid)
            self.provider.exited(event.peer.uuid)

    def introduce(self, peer: Peer) -> None:
        """Send this node's services to a newly connected peer."""
        if self.provider.has_offered and HEADER_MESH in peer.headers:
            self.provider.introduce(peer.uuid)

    def recheck_permissions(self, peer: Peer) -> None:
        """End the calls from and to a peer that its new certificate does not permit."""
        self.provider.recheck_permissions(peer)
        self.caller.recheck_permissions(peer)

    def restrict_to(self, may_offer: Callable[[str], bool], may_call: Callable[[str], bool]) -> None:
        """Withdraw the services and fail the calls for which this node no longer has permission."""
        self.provider.withdraw_all_but(may_offer)
        self.caller.fail_all_but(may_call)

    def repeat_offers(self) -> None:
        """Send this node's services again, if it ever had any."""
        if self.provider.has_offered:
            self._changed()

    def set_details(self, details: str) -> None:
        """Set what this node states for the catalog. It is sent with the next change of services, or soon."""
        self.provider.details, self.provider.has_offered = details, True
        asyncio.get_running_loop().call_soon(self.announce_details)

    def announce_details(self) -> None:
        """Announce the details now, if they have changed."""
        if self.provider.details != self._announced_details and not self._is_closed:
            self._changed()

    def _changed(self) -> None:
        """Send this node's current services to connected peers, and announce them to the others."""
        offers, own = self.provider.offers, self._links.announcer.advertisement
        changes = (
            {"headers": {**own.headers, HEADER_DETAILS: offers.details}} if own and offers.details else {}
        )
        self._announced_details = offers.details
        self._links.announce(services=offers.services, **changes)
        self._send_offers()
        for callback in self.observers:
            callback()

    def _send_offers(self) -> None:
        if self._links.is_open:
            frames = encode(self.provider.offers)
            for peer in self._links.core.peers():
                if HEADER_MESH in peer.headers:
                    self._sender.whisper(peer.uuid, frames)

    def heard(self, event: Whisper) -> None:
        """Handle a service message from a peer."""
        peer, core = event.peer, self._links.core
        try:
            message = decode(event.frames)
        except ProtocolError:
            core.malformed += 1
            return
        match message:
            case Offers(services=services):
                if (record := self._links.table.records.get(peer.uuid)) is not None:
                    self._links.table.set_details(record, message.details)
                core.offered(
                    peer.uuid, [service for service in services if self._permits(peer, Offers, service)]
                )
                self.caller.handle_offers(peer, message)
            case Request():
                self.provider.handle_call(peer, message)
            case Answer() | Failure():
                self.caller.handle_answer(peer, message)
            case Forget(number=number):
                self.provider.forget(peer.uuid, number)
            case Started(number=number):
                self.caller.handle_started(peer, number)
