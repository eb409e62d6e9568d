"""Runs a bridge: waits while another member serves the same route, and otherwise stays connected to the broker."""

from __future__ import annotations

import asyncio
import ssl
import time
from contextlib import AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Any
from uuid import UUID

from covey.bounded import BoundedTable
from covey.errors import CoveyError, OptionError
from covey.logs import get_logger
from covey.mesh.topics.marks import is_deletion, is_last_words
from covey.mesh.topics.subscription import inbox_of
from covey.timers import wait_event
from covey.unexpected import contained, run_until_one_ends

from .client import BrokerClient
from .kept import MAX_BYTES
from .losses import LossLog
from .route import BridgeRoute, digest, machine_id
from .session import MAX_MEMBERS, BridgeState, Session, is_mqtt_topic, marks_of

if TYPE_CHECKING:
    from covey.mesh.node import Node
    from covey.mesh.peer import Peer
    from covey.mesh.topics.inbox import Inbox
    from covey.mesh.topics.message import TopicMessage

_log = get_logger(__name__)
_RETRY_DELAY = 1.0
_POLL_INTERVAL = 0.2
"""Seconds between checks of the mesh's members. A standby takes over this much later, which is little next to the
detection of a failure."""
_HOLD_TIME = 10.0
"""Seconds for which messages are held while the connection is down. After that they are dropped, since they may be
commands."""
_MAX_SILENCE = 65.0
"""Seconds for which a silent outage can go unnoticed: twice the client's keep-alive, and a margin."""


class Bridge:
    """Forwards messages between the mesh and an MQTT broker, in both directions.

    Args:
        node: a running node that was created with the route's headers.
        route: the broker and the topics.
        tls: settings for an encrypted connection; None trusts the system's certificate authorities.
        client_id: the MQTT client identifier; empty to generate a unique one.
        site: distinguishes meshes with the same name on this machine. It must not change between restarts.
    """

    def __init__(
        self,
        node: Node,
        route: BridgeRoute,
        *,
        tls: ssl.SSLContext | None = None,
        client_id: str = "",
        site: str = "",
    ) -> None:
        self._node = node
        self._route = route
        self._tls = tls
        self._client_id = client_id or f"covey-{digest(node.uuid)}"
        self._site = digest(machine_id(), node.mesh, site)
        self._losses = LossLog(str(route.address))
        self._session: Session | None = None
        self._connected = asyncio.Event()
        self._disconnected_at = 0.0
        self._has_warned_of_delay = False
        self._met_as_spare: BoundedTable[str, None] = BoundedTable(MAX_MEMBERS)

    @property
    def dropped(self) -> int:
        """The number of messages that were lost, in both directions."""
        return self._losses.total

    @property
    def is_synchronized(self) -> bool:
        """Whether this bridge is active and connected, and the broker's retained messages are up to date."""
        return self._session is not None and self._session.is_synchronized

    async def run(self) -> None:
        """Forward messages whenever this is the active bridge, until cancelled.

        Raises:
            PermissionDenied: the node may not subscribe to an outward pattern.
            OptionError: the broker is a member of this mesh.
        """
        try:
            # This returns once the node has discovered its peers.
            await self._route.kept_values(self._node, self._route.outward[:1])
            while True:
                await self._stand_by()
                await self._work()
        finally:
            self._losses.report()

    def _active_peer(self) -> Peer | None:
        return self._route.active_peer(self._node.uuid, self._node.peers())

    async def _stand_by(self) -> None:
        if (peer := self._active_peer()) is None:
            return
        address = self._route.address
        _log.warning(
            "this bridge is a spare: another member, %r, serves the MQTT broker %s", peer.name, address
        )
        while self._active_peer() is not None:
            for member in self._node.peers():
                self._met_as_spare[member.uuid.hex] = None
            await asyncio.sleep(_POLL_INTERVAL)
        _log.warning("this bridge takes over the MQTT broker %s", address)

    async def _work(self) -> None:
        """Forward messages until another member takes over."""
        state = BridgeState(self._node, self._route, self._site, self._losses, self._met_as_spare)
        self._disconnected_at = time.monotonic()
        async with AsyncExitStack() as stack:
            forwarders = []
            for pattern in self._route.outward:
                subscription = inbox_of(self._node.subscribe(pattern.text, exact=pattern.is_exact))
                subscription.wants_current = False  # `KeptValues` compares the values of publishers.
                subscription.forgotten = partial(self._handle_forgotten, state)
                # The usual advice is for programs.
                subscription.warn_of_delay = self._warn_of_delay  # type: ignore[method-assign,assignment]
                messages = await stack.enter_async_context(subscription)
                forwarders.append(partial(self._forward, state, messages))
            # Retained messages are cleared if the mesh has no value for them, so all values must be known first.
            for message in await self._route.kept_values(self._node):
                # The broker may retain the value from a bridge on another machine, and its publisher may have left.
                state.inherited.add((message.topic, message.publisher.uuid.hex))
                self._handle_kept(state, message)
            state.update_members()
            await run_until_one_ends(
                self._stay_connected(state),
                self._watch_members(state),
                state.successors.run(partial(self._handle_kept, state), state.mark_stale),
                state.stored.run(partial(self._is_outward, state), state.mark_stale),
                *(forwarder() for forwarder in forwarders),
            )
        # A spare would offer these values long after the broker's clients have changed them.
        await state.forget_imported(set(state.imported))

    async def _watch_members(self, state: BridgeState) -> None:
        while self._active_peer() is None:
            state.update_members()
            if self._session is not None:  # Its node may have entered since the bridge connected.
                self._session.check_broker()
            self._losses.report_if_due()
            await asyncio.sleep(_POLL_INTERVAL)

    async def _stay_connected(self, state: BridgeState) -> None:
        address = self._route.address
        last_reason = ""

        def on_ready(session: Session) -> None:
            nonlocal last_reason
            if last_reason:
                _log.warning("connected to the MQTT broker %s", address)
                self._losses.report()
            last_reason = ""
            if state.spare_lost_at > self._disconnected_at - _MAX_SILENCE:
                state.may_have_been_replaced = True
            self._session = session
            self._connected.set()

        while True:
            session = Session(state, partial(BrokerClient, address, self._client_id, self._tls), on_ready)
            try:
                await session.run()
            except OptionError:  # The broker belongs to this mesh, which no retry changes.
                raise
            except (OSError, CoveyError) as error:
                reason = _explain(error)
                if reason != last_reason:
                    _log.warning("no connection to the MQTT broker %s: %s; trying again", address, reason)
                last_reason = reason
            finally:
                if self._session is not None:
                    self._session = None
                    self._disconnected_at = time.monotonic()
                    self._connected.clear()
            await asyncio.sleep(_RETRY_DELAY)

    # -- from the mesh

    async def _forward(self, state: BridgeState, subscription: Inbox[Any]) -> None:
        counted = 0
        unsent: list[TopicMessage[Any]] = []

        def count_overflow() -> None:
            nonlocal counted
            lost = subscription.dropped + subscription.missed
            self._losses.add("the broker is slower than the mesh", count=lost - counted)
            counted = lost

        try:
            async for message in subscription:
                count_overflow()
                if self._is_first_copy(subscription, message):
                    unsent = [message]
                    with contained("a message for the MQTT broker"):
                        await self._forward_one(state, message)
                    unsent = []
        finally:
            count_overflow()
            unsent += filter(partial(self._is_first_copy, subscription), subscription.take_all())
            backlog = sum(not message.kept and self._is_outward(state, message) for message in unsent)
            self._losses.add("it stopped with a backlog", count=backlog)

    def _warn_of_delay(self, topic: str, seconds: float, _reason: str) -> None:
        if not self._has_warned_of_delay:
            self._has_warned_of_delay = True
            _log.warning(
                "the bridge to %s is %.0f s behind on topic %r; if the broker is reachable, a link may be too slow, "
                "so select fewer topics with --out",
                self._route.address, seconds, topic,
            )  # fmt: skip

    def _is_first_copy(self, subscription: Inbox[Any], message: TopicMessage[Any]) -> bool:
        """Overlapping patterns each bring a copy, so only the first one that matches forwards it."""
        pattern = self._route.outward_pattern(message.topic)
        return pattern is not None and pattern.text == subscription.pattern

    async def _forward_one(self, state: BridgeState, message: TopicMessage[Any]) -> None:
        if message.kept:
            self._handle_kept(state, message)
            return
        if not self._is_outward(state, message):
            return
        if is_last_words(message):  # They are retained only if a keeper has them.
            state.stored.expect([message.topic])
        deletion = state.held_deletions.pop(message.topic, None)
        if deletion is not None:  # It must not be overtaken.
            self._send(await self._writable_session(), deletion, retain=False)

        may_conflict = message.keep and self._route.is_inward(message.topic)
        session = await self._writable_session(after_start=may_conflict)
        is_kept = message.keep and self._keep(state, message)
        imported = state.imported.get(message.topic)
        if is_kept and imported is not None and imported.has_overtaken(message):
            # Sending it would make the two sides swap their values.
            self._losses.add("a retained message of the broker has replaced it", message.topic)
        elif session is None or not session.hold_deletion(message):
            self._send(session, message, retain=is_kept)

    def _send(self, session: Session | None, message: TopicMessage[Any], *, retain: bool) -> None:
        if session is not None:
            session.send(message, retain=retain)
        elif not retain:  # A kept value is not lost: the next connection sends it.
            self._losses.add("there was no connection", message.topic)

    def _handle_kept(self, state: BridgeState, message: TopicMessage[Any]) -> None:
        """Record a value that was kept earlier. It replaces no client's message that was imported later."""
        if not self._is_outward(state, message):
            return
        is_publisher_gone = message.stored or (is_last_words(message) and not message.keep)
        if is_publisher_gone and not is_deletion(message):
            state.stored.expect([message.topic])
        elif message.keep or message.kept:
            self._keep(state, message)
            state.mark_stale([message.topic])

    async def _writable_session(self, *, after_start: bool = False) -> Session | None:
        """Wait for room in a connection. With `after_start`, also until the broker has sent what it retains."""
        while True:
            remaining = self._disconnected_at + _HOLD_TIME - time.monotonic()
            if self._session is None and remaining > 0:
                await wait_event(self._connected, remaining)
            session = self._session
            if session is None:
                return None
            if after_start:
                await session.wait_started()
            is_writable = await session.client.wait_writable()
            if is_writable:
                return session
            await asyncio.sleep(_POLL_INTERVAL)

    def _is_outward(self, state: BridgeState, message: TopicMessage[Any]) -> bool:
        """Whether a message is for the broker: it did not come from there."""
        if message.topic.startswith("$"):  # MQTT leaves these topics to the broker.
            return False
        if self._route.has_same_broker(message.sender):  # Another bridge has brought it from there.
            return False
        if any(map(state.is_own, marks_of(message))):  # It has returned by another path.
            return False
        if not is_mqtt_topic(message.topic):
            self._losses.add("MQTT does not allow the topic", message.topic)
            return False
        return True

    def _keep(self, state: BridgeState, message: TopicMessage[Any]) -> bool:
        """Remember a kept value; return whether the broker should retain it now."""
        if is_deletion(message):
            state.kept.delete(message)
            state.mark_stale([message.topic])
        if not message.data:  # An empty retained message would delete whatever the broker has on the topic.
            self._handle_forgotten(state, message.topic, message.sender.uuid, message.published)
            return False
        has_room = state.kept.add(message)
        if not has_room:
            self._losses.add(f"not retained, as kept values exceed {MAX_BYTES >> 20} MiB", message.topic)
            state.mark_stale([message.topic])
            return False
        # Its publisher may have forgotten it in the meantime, or an outage may have delayed it behind a newer value.
        current = state.kept.newest(message.topic)
        return current is not None and current.sender.uuid == message.sender.uuid

    def _handle_forgotten(self, state: BridgeState, topic: str, node: UUID, until: int) -> None:
        had_value = state.kept.newest(topic) is not None
        state.kept.forget(topic, node, until)
        if had_value:
            state.successors.expect(node, [topic])
            state.stored.expect([topic])


def _explain(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not trusted ({error.verify_message}); see --ca-file"
    return getattr(error, "strerror", None) or str(error) or "it does not answer"
