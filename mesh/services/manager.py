"""`Services`, the entry point to serving, calling and distributing jobs for one node."""

from __future__ import annotations

from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Mapping
from typing import Any, TypeVar
from uuid import UUID

from covey.errors import NoRoute, NoService, OptionError

from ..config import as_tuple, checked_group, checked_timeout
from ..links.links import Links
from ..peer import Peer
from ..streams import EventHub
from ..topics.values import EncodingName
from ..trust_mode import Trust
from .dispatcher import ServiceDispatcher
from .fan_out import Answers, recipients
from .jobs import DEFAULT_ATTEMPTS, Jobs
from .server import Handler, Serving
from .values import encode_request, read_value

J = TypeVar("J")


class Services:
    """Validates and encodes the application's requests, and passes them to the dispatcher.

    Args:
        authority: the trust mode, if members have certificates with permissions.
    """

    def __init__(
        self, dispatcher: ServiceDispatcher, links: Links, hub: EventHub, authority: Trust | None
    ) -> None:
        self._authority = authority
        self._dispatcher = dispatcher
        self._links = links
        self._hub = hub

    def serve(self, name: str, handler: Handler, limit: int, *, thread: bool) -> Serving:
        """Implement `Node.serve`."""
        if not callable(handler):
            raise TypeError(f"handler must be a function that takes a Call, not {type(handler).__name__}")
        if limit < 1:
            raise OptionError("limit", f"must be at least 1; got {limit}")
        return self._dispatcher.serve(name, handler, limit, thread=thread)

    async def call(
        self,
        service: str,
        data: object,
        peer: Peer | UUID | str | None,
        timeout: float | None,
        encoding: EncodingName | None,
        kind: Any,
    ) -> Any:
        """Implement `Node.call`."""
        checked_timeout(timeout)
        provider = None
        if peer is not None and (provider := self._links.peer(self._links.resolve(peer))) is None:
            raise NoRoute(peer)
        code, request = encode_request(data, encoding)
        answer = await self._dispatcher.call(service, request, provider, timeout, code)
        return read_value(answer.encoding, answer.data, kind)

    def map(
        self,
        service: str,
        jobs: Iterable[J] | AsyncIterable[J],
        *,
        retry: bool,
        attempts: int | None,
        timeout: float | None,
        encoding: EncodingName | None,
        kind: Any,
    ) -> Jobs[J, Any]:
        """Implement `Node.map`."""
        checked_timeout(timeout)
        if attempts is None:
            attempts = DEFAULT_ATTEMPTS if retry else 1
        elif attempts < 1:
            raise OptionError("attempts", f"must be at least 1; got {attempts}")
        encode_request(b"", encoding)  # An unknown encoding is the caller's mistake, not a job's.
        return Jobs(
            self._dispatcher,
            self._hub,
            service,
            jobs,
            attempts=attempts,
            timeout=timeout,
            encoding=encoding,
            kind=kind,
        )

    def call_all(
        self,
        service: str,
        data: object,
        tags: str | Iterable[str],
        timeout: float | None,
        encoding: EncodingName | None,
        kind: Any,
        wait_settled: Callable[[], Awaitable[None]],
    ) -> Answers[Any]:
        """Implement `Node.call_all`."""
        groups = [checked_group(tag) for tag in as_tuple(tags)]
        checked_timeout(timeout)
        code, request = encode_request(data, encoding)

        async def choose() -> list[Peer]:
            await wait_settled()
            peers, providers = self._links.peers(), set(self._dispatcher.providers(service))
            offering = [peer for peer in peers if peer in providers]
            if not (chosen := recipients(peers, offering, groups, self._authority)):
                raise NoService(service)
            return chosen

        async def call(peer: Peer) -> Any:
            answer = await self._dispatcher.call(service, request, peer, timeout, code)
            return read_value(answer.encoding, answer.data, kind)

        return Answers(data, choose, call)

    def providers_by_service(self) -> Mapping[str, tuple[Peer, ...]]:
        """Implement `Node.services`."""
        dispatcher = self._dispatcher
        found = {name: dispatcher.providers(name) for name in dispatcher.caller.providers.services()}
        return {name: peers for name, peers in found.items() if peers}

    async def wait_for_providers(self, service: str, count: int, timeout: float | None) -> None:
        """Implement `Node.wait_for_service`."""
        providers = self._dispatcher.providers
        await self._hub.wait_until(
            lambda: len(providers(service)) >= count,
            timeout,
            lambda: f"{len(providers(service))} of {count} peers offer {service!r}",
        )
