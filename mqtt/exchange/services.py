"""Lets clients call the services of the mesh, and offer services.

A caller subscribes to `$answer/+` and `$error/+`, publishes to `$call/upper/1`, and gets `$answer/1`, or the answer on
its MQTT 5 response topic. A provider subscribes to `$serve/upper/+`, gets `$serve/upper/17`, and publishes to
`$answer/17` or `$error/17`.
"""

import asyncio
import os
import random
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import count
from typing import Any, NamedTuple, Self

from covey.errors import (
    CallFailed,
    CoveyError,
    InvalidValue,
    NoService,
    ProviderGone,
    ServiceError,
    original_text,
)
from covey.mesh.node import Node
from covey.mesh.services.dispatcher import ServiceDispatcher
from covey.mesh.services.messages import MAX_SERVICES
from covey.mesh.services.server import Call
from covey.mesh.services.stream_reader import AnswerStream
from covey.mesh.services.tags import missing_tags_text
from covey.mesh.values.codec import EncodingName, decode_value, encode_value
from covey.mesh.values.json_values import exact_payload, typed_value_payload
from covey.util import timers
from covey.util.draining import drain
from covey.util.logs import get_logger
from covey.util.unexpected import contained

from ..protocol.content_types import decode_content
from ..protocol.filters import ANSWER, CALL, ERROR, SERVE, contains_wildcard
from ..protocol.messages import SERVICE, Batch, deadline
from ..protocol.packets import (
    CONTENT_TYPE,
    CORRELATION,
    NEVER,
    NOT_AUTHORIZED,
    QUOTA,
    RESPONSE_TOPIC,
    SHUTTING_DOWN,
    USER,
    PacketRefused,
    encode_property,
)
from ..protocol.properties import call_properties, decode_properties, encode_call_properties
from ..sessions.gate import called_service
from ..sessions.router import Router
from ..sessions.session import ClientRoute, ClientSession, Subscription
from .abandoned_calls import AbandonedCalls

_log = get_logger(__name__)
MAX_CALLS = 1000
MAX_CALL_BYTES = 64 << 20
"""Maximum number of pending calls across all clients, and the memory limit for their requests. MQTT has no backpressure
for calls, so further ones are refused."""
CALL_TIMEOUT = 30.0
"""Seconds that a call from or to a client may take, unless its caller has set a timeout. A device that never answers
would otherwise keep its place among `MAX_CALLS` for ever."""
_MAX_BACKLOG = 16
"""A client that has let a call time out gets no further call of that service while this many are unanswered. The number
is the default `limit` of a service."""
_TIMEOUT_MARGIN = 0.1
"""Seconds by which the broker's timeout follows the caller's, so that the node ends the call first."""
_SENT_POLL_INTERVAL = 0.02
"""Seconds between checks whether the answers to a client have left. A closing broker waits for that, so this is
short."""
_STOPPING = "the broker is stopping, and has not started the call"
_ERROR_MARK = encode_property(USER, ("error", "true"))


class _Offer(NamedTuple):
    """A service that MQTT clients provide, and that the broker's node offers in the mesh for them."""

    task: asyncio.Task[None]
    """The task that offers the service in the mesh."""
    changed: asyncio.Event
    """Set when the clients that provide the service change."""


class _Question(NamedTuple):
    """A call that a client has to answer."""

    service: str
    number: int
    answer: asyncio.Future[Batch]


class ClientAnswer:
    """The one answer of an MQTT client, in the form of an `AnswerStream`."""

    is_streamed = False

    def __init__(self, ask: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        self._ask = ask
        self._has_asked = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        if self._has_asked:
            raise StopAsyncIteration
        self._has_asked = True
        return await self._ask()

    async def aclose(self) -> None:
        """Do nothing: the call ends with the task that waits for it."""


def for_client(error: Exception) -> Exception:
    """Return an error as a client may see it. The broker's `NoService` may name a service that is not the client's."""
    if not isinstance(error, NoService):
        return error
    reason = missing_tags_text(error.service, error.missing_tags) if error.missing_tags else ""
    return NoService(error.service, reason=reason)


class Services:
    """Carries calls between clients and the mesh. The gate has checked everything that arrives here.

    Args:
        node: a running member of the mesh.
        router: has the subscriptions of callers and providers.
        drain_time: seconds for which running calls may finish when the broker stops.
        write: flushes the pending packets.
    """

    def __init__(self, node: Node, router: Router, drain_time: float, write: Callable[[], None]) -> None:
        self._node = node
        self._router = router
        self._drain_time = drain_time
        self._write = write
        self._is_draining = False
        self._calls: dict[asyncio.Task[None], tuple[ClientSession, int]] = {}
        """Pending calls, with the caller and the size of the request."""
        self._call_bytes = 0
        self._http_calls: set[asyncio.Task[Any]] = set()
        self._answered: set[ClientSession] = set()
        """Connected clients that have got answers, which may still be on their way."""
        self._offers: dict[str, _Offer] = {}
        self._asked: dict[ClientSession, dict[str, _Question]] = {}
        """The calls that each provider has to answer, keyed by the last level of their topic."""
        self._vacancy = asyncio.Event()
        """Wakes the calls that wait for a provider with room."""
        self._abandoned = AbandonedCalls(CALL_TIMEOUT, self._vacancy.set)
        self._numbers = count()

    # -- clients as callers

    def handle_message(self, session: ClientSession, batch: Batch) -> None:
        """Handle messages on `$call`, `$answer` or `$error`.

        Raises:
            PacketRefused: there are too many calls, or nobody is waiting for this answer.
        """
        if batch.topic.startswith(CALL):
            self._start_calls(session, batch)
        else:
            self._handle_answer(session, batch)

    def _start_calls(self, session: ClientSession, batch: Batch) -> None:
        # One more than the limit is enough to refuse the batch, so the rest is not copied.
        requests = [batch.with_payloads([payload]) for payload in batch.payloads[: MAX_CALLS + 1]]
        memory = sum(request.memory for request in requests)
        # Without pending calls the memory limit does not apply, so that a request of any permitted size can be made.
        is_full = self._calls and self._call_bytes + memory > MAX_CALL_BYTES
        if is_full or len(self._calls) + len(requests) > MAX_CALLS:
            raise PacketRefused(QUOTA, "too many calls are pending")
        for request in requests:
            # A provider may need other services to finish a call that is being drained.
            if self._is_draining and not self._asked.get(session):
                self._reply(session, request, CallFailed(_STOPPING))
                continue
            self._call_bytes += request.memory
            task = asyncio.create_task(self._call_and_answer(session, request), name="call of an MQTT client")
            self._calls[task] = session, request.memory
            task.add_done_callback(self._call_ended)

    def refuse_calls(self, session: ClientSession, batch: Batch, reason: str) -> None:
        """Answer refused calls with an error, because their caller would otherwise wait for it."""
        for _ in batch.payloads[:MAX_CALLS]:
            self._reply(session, batch, CallFailed(reason))

    def _handle_answer(self, session: ClientSession, batch: Batch) -> None:
        _, _, label = batch.topic.partition("/")
        # Only this session's calls are searched, so that no client can answer for another.
        question = self._asked.get(session, {}).get(label)
        if question is None or question.answer.done():
            self._abandoned.note_late_answer(session, label)
            raise PacketRefused(NOT_AUTHORIZED, f"no call is waiting for {batch.topic[:80]!r}")
        self._abandoned.note_answer(session, question.service, question.number)
        answer = question.answer
        if batch.topic.startswith(ERROR):
            code = call_properties(batch.properties).get("code", "")
            answer.set_exception(ServiceError(batch.payloads[0].decode(errors="replace"), code=code))
        else:
            answer.set_result(batch)

    def _call_ended(self, task: asyncio.Task[None]) -> None:
        _, size = self._calls.pop(task)
        self._call_bytes -= size

    def admit_http_call(self) -> None:
        """Count the current task as a call that must be drained. Raises PacketRefused if it is too late for that."""
        if self._is_draining:
            raise PacketRefused(SHUTTING_DOWN, _STOPPING)
        task = asyncio.current_task()
        assert task is not None
        self._http_calls.add(task)
        task.add_done_callback(self._http_calls.discard)

    @contextmanager
    def failing_on_stop(self, service: str) -> Iterator[None]:
        """Turn the cancellation at the end of a drain into an error, which the caller can still be sent."""
        try:
            yield
        except asyncio.CancelledError:
            if not self._is_draining:
                raise
            raise ProviderGone("the broker stopped before the call had finished", service) from None

    def stream(
        self,
        service: str,
        data: bytes,
        encoding: EncodingName,
        properties: Mapping[str, str],
        timeout: float,
        tags: Sequence[str],
    ) -> AnswerStream[Any] | ClientAnswer:
        """Call a client of this broker, or a member of the mesh, which may stream."""
        if not tags and self._has_only_clients(service):
            return ClientAnswer(partial(self._ask, service, data, properties, timeout))
        return self._node.stream(
            service, data, tags=tags, encoding=encoding, properties=properties, timeout=timeout
        )

    async def _call(self, request: Batch) -> Any:
        """Like `stream`, for an MQTT client. MQTT carries one answer, so a service that streams refuses the call."""
        service = called_service(request.topic)
        encoding, data = _content_of(request, "any")
        properties = call_properties(request.properties)
        timeout = min(request.expires_in or CALL_TIMEOUT, CALL_TIMEOUT)
        with self.failing_on_stop(service):
            if self._has_only_clients(service):
                return await self._ask(service, data, properties, timeout)
            return await self._node.call(
                service, data, encoding=encoding, properties=properties, timeout=timeout
            )

    def _has_only_clients(self, service: str) -> bool:
        """Whether only clients of this broker offer a service, so that the node's scheduler has nothing to choose.

        Calls then go straight to them: they need none of its slots, and still arrive after a drain has withdrawn the
        offer.
        """
        return bool(self._providers(service)) and not self._dispatcher.providers(service)

    @property
    def _dispatcher(self) -> ServiceDispatcher:
        return self._node._running.start_services()

    async def _call_and_answer(self, session: ClientSession, request: Batch) -> None:
        with contained("a call from an MQTT client"):
            try:
                answer = await self._call(request)
            except CoveyError as error:
                self._reply(session, request, error)
                return
            self._reply(session, request, answer)
            if self._is_draining:
                await _wait_received(session)

    def _reply(self, session: ClientSession, request: Batch, outcome: object) -> None:
        """Send a client the answer to its call, or the error."""
        _, _, label = request.topic.rpartition("/")
        asked = decode_properties(request.properties)
        properties = encode_property(CORRELATION, asked[CORRELATION]) if CORRELATION in asked else b""
        topics = [asked[RESPONSE_TOPIC]] if RESPONSE_TOPIC in asked else []
        if isinstance(outcome, CoveyError):
            # Answers and errors share the response topic, so only this property tells them apart.
            properties += _ERROR_MARK
            if isinstance(outcome, CallFailed) and outcome.code:
                properties += encode_call_properties({"code": outcome.code})
            topics.insert(0, ERROR + label)
            outcome = original_text(for_client(outcome))
        payload, content_type = typed_value_payload(outcome)
        if content_type:
            properties += encode_call_properties({"content-type": content_type})
        for topic in topics or [ANSWER + label]:
            batch = Batch(topic, [payload], request.qos, properties=properties, sender=SERVICE)
            self._router.route_to(session, batch)
        if session.outlet is not None:
            self._answered.add(session)
        self._write()

    def cancel_calls(self, session: ClientSession) -> None:
        """Cancel a client's pending calls."""
        for task, (caller, _) in self._calls.items():
            if caller is session:
                task.cancel()

    # -- clients as providers

    def check_room(self, name: str) -> None:
        """Raise PacketRefused if a filter names a service that the node could not offer."""
        service = _offered_service(name)
        if not service or service in self._offers:
            return
        own = self._node.own_services
        if service in own:
            raise PacketRefused(QUOTA, f"the broker's node already offers {service[:80]!r}")
        # `_offers` includes the services whose providers are offline, which still count towards `MAX_SERVICES`.
        if len(own.union(self._offers)) >= MAX_SERVICES:
            raise PacketRefused(QUOTA, f"the broker's node already offers {MAX_SERVICES} services")

    def subscribers_changed(self, name: str) -> None:
        """Offer the service of a filter `$serve/NAME/+` in the mesh for as long as a subscriber is connected."""
        service = _offered_service(name)
        if service in self._offers:
            self._offers[service].changed.set()
            self._vacancy.set()
        elif service and self._router.subscribers(name):
            changed = asyncio.Event()
            task = asyncio.create_task(self._offer(service, changed), name="service of MQTT clients")
            self._offers[service] = _Offer(task, changed)

    async def _offer(self, service: str, changed: asyncio.Event) -> None:
        async def next_change() -> None:
            await changed.wait()
            changed.clear()

        proxied = self._dispatcher.proxied
        proxied.add(service)
        try:
            # While a provider is offline, its service still counts towards the node's limit, so that there is room when
            # the provider returns.
            while self._router.subscribers(f"{SERVE}{service}/+") and not self._is_draining:
                if not self._providers(service):
                    await next_change()
                    continue
                handler = partial(self._handle_call, service)
                async with self._node.serve(service, handler, drain=self._drain_time) as serving:
                    default_limit = serving.limit
                    while (providers := self._providers(service)) and not self._is_draining:
                        # With fewer slots than providers, calls would wait although some of those are idle.
                        limit = max(default_limit, len(providers))
                        if limit != serving.limit:
                            serving.limit = limit
                        await next_change()
        except CoveyError as error:
            _log.warning("the service %r of an MQTT client cannot be offered: %s", service[:80], error)
        finally:
            proxied.discard(service)
            del self._offers[service]

    async def _handle_call(self, service: str, call: Call) -> Any:
        try:
            data = exact_payload(call.encoding, call.data)
        except InvalidValue as error:
            raise ServiceError(f"the request cannot be passed to an MQTT client: {error}") from None
        # Add a margin, so that the node ends the call first, and the caller gets a timeout instead of a `ServiceError`.
        timeout = CALL_TIMEOUT if call.remaining is None else call.remaining + _TIMEOUT_MARGIN
        return await self._ask(service, data, call.properties, timeout)

    def _providers(self, service: str) -> list[Subscription]:
        name = f"{SERVE}{service}/+"
        if not _offered_service(name):
            return []
        return [
            subscriber
            for subscriber in self._router.subscribers(name)
            if subscriber.session.outlet is not None
        ]

    def _least_busy(self, providers: list[Subscription]) -> list[Subscription]:
        """Return the providers with the fewest open calls, of any service. A client cannot state a limit."""
        sessions = [provider.session for provider in providers]
        loads = [len(self._asked.get(session, ())) + self._abandoned.total(session) for session in sessions]
        lowest = min(loads, default=0)
        return [provider for provider, load in zip(providers, loads, strict=True) if load == lowest]

    def _has_room(self, session: ClientSession, service: str) -> bool:
        """Whether a provider keeps up with its calls, or has only a short backlog of them."""
        abandoned = self._abandoned.count(session, service)
        if not abandoned:
            return True
        awaited = sum(question.service == service for question in self._asked.get(session, {}).values())
        return abandoned + awaited < _MAX_BACKLOG

    async def _choose_provider(self, service: str, timeout: float) -> Subscription:
        """Wait until a provider has room for a call, and return one of the least busy."""
        expires = time.monotonic() + timeout
        while providers := self._providers(service):
            with_room = [provider for provider in providers if self._has_room(provider.session, service)]
            if with_room:
                return random.choice(self._least_busy(with_room))
            self._vacancy.clear()
            await timers.wait_event(self._vacancy, expires - time.monotonic())
            if time.monotonic() >= expires:
                raise ServiceError(
                    "the MQTT client that offers this service has not answered its earlier calls"
                )
        raise ServiceError("the MQTT client that offers this service is offline")

    async def _ask(self, service: str, data: bytes, properties: Mapping[str, str], timeout: float) -> Any:
        """Let one of the providers answer a call. Without a content type, its answer is bytes, like a program's."""
        timeout = min(timeout, NEVER)
        expires = deadline(timeout)
        provider = await self._choose_provider(service, timeout)
        label = os.urandom(8).hex()
        session = provider.session
        asked = self._asked.setdefault(provider.session, {})
        answer = asyncio.Future[Batch]()
        number = next(self._numbers)
        asked[label] = _Question(service, number, answer)
        request = Batch(f"{SERVE}{service}/{label}", [data], 1, properties=encode_call_properties(properties))
        request.expires = expires
        try:
            session.deliver(request, ClientRoute.of([provider]))
            self._write()
            async with timers.timeout(expires - time.monotonic()):
                encoding, answered = _content_of(await answer, "bytes")
            return decode_value(*encode_value(answered, encoding))
        except InvalidValue as error:
            raise ServiceError(
                f"the MQTT client {session.client[:80]!r} sent an invalid answer: {error}"
            ) from None
        except TimeoutError:
            raise ServiceError(f"the MQTT client {session.client[:80]!r} did not answer in time") from None
        finally:
            del asked[label]
            self._vacancy.set()
            # Nobody waits for the answer any more, so a request that is still queued must not be carried out.
            if answer.cancelled():
                was_queued = session.withdraw(lambda batch: batch is request)
                is_same_connection = self._asked.get(session) is asked
                if is_same_connection and not was_queued:
                    self._abandoned.add(session, label, service, number)

    def client_left(self, session: ClientSession) -> None:
        """Fail the calls that a client had not answered when its connection ended."""
        self._answered.discard(session)
        self._abandoned.remove_client(session)
        if session not in self._asked:
            return
        # Withdraw the queued calls, or a persistent session would deliver them long after their callers have given up.
        session.withdraw(lambda batch: batch.topic.startswith(SERVE))
        for question in self._asked.pop(session).values():
            if not question.answer.done():
                question.answer.set_exception(
                    ServiceError("the MQTT client that offers this service was lost")
                )

    # -- stopping

    async def drain(self) -> None:
        """Withdraw the services of clients, refuse new calls, and let the running ones finish in both directions.

        Cancel: the running calls are cancelled at once.
        """
        if self._is_draining:
            return
        self._is_draining = True
        for offer in self._offers.values():
            offer.changed.set()
        offers = [offer.task for offer in self._offers.values()]
        answers = [asyncio.create_task(_wait_received(session)) for session in self._answered]
        calls = [*self._calls, *self._http_calls, *answers]
        await asyncio.gather(drain("the broker", calls, self._drain_time), *offers)

    async def close(self) -> None:
        """Withdraw all services, and cancel all calls."""
        offers = [offer.task for offer in self._offers.values()]
        await drain("the broker", [*self._calls, *offers], 0)


async def _wait_received(session: ClientSession) -> None:
    """Wait until the answers to a client have left this process. Transports have no event for an empty buffer."""
    while session.is_sending:  # noqa: ASYNC110
        await asyncio.sleep(_SENT_POLL_INTERVAL)


def _content_of(message: Batch, default: EncodingName) -> tuple[EncodingName, bytes]:
    """Return the encoding and the data of a request or an answer. Raises InvalidValue if its content type is wrong."""
    content_type = decode_properties(message.properties).get(CONTENT_TYPE)
    payload = message.payloads[0]
    return decode_content(content_type, payload) if content_type else (default, payload)


def _offered_service(name: str) -> str:
    """Return the service that a filter offers; empty for other filters."""
    if not (name.startswith(SERVE) and name.endswith("/+")):
        return ""
    service = name[len(SERVE) : -len("/+")]
    return "" if contains_wildcard(service) else service
