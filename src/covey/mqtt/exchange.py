"""Publishing, subscribing and retaining: the path of a message between clients, the mesh and other brokers."""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING
from uuid import UUID

from .accounting import Accounts
from .feed import Feed
from .filters import RESERVED
from .gate import Gate
from .mesh import MeshLink
from .messages import Batch
from .packets import QUOTA, PacketRefused
from .properties import is_well_formed
from .requests import FilterRequest
from .retained import HALF_TICK, RetainedMessages
from .router import Router
from .services import Services
from .session import ClientSession, Route, Subscription

if TYPE_CHECKING:
    from covey.mesh.node import Node

_log = logging.getLogger(__name__)


class Exchange:
    """Connects a broker's router and retained messages to the mesh.

    Args:
        node: a running member of the mesh.
        gate: checks subscriptions.
        accounts: the broker's counters.
        retain_for: seconds after which retained messages are deleted.
        write: flushes the pending packets.

    Attributes:
        on_retained: called when a client retains a message or clears a topic, with the time of the change.
        on_will: called with a topic and the will to retain on it if this broker dies, or None.
        on_groups_changed: called when shared subscriptions change.
    """

    def __init__(
        self, node: Node, gate: Gate, accounts: Accounts, retain_for: float, write: Callable[[], None]
    ) -> None:
        self.accounts = accounts
        self.write = write
        self.router = Router(accounts)
        self.retained = RetainedMessages(retain_for)
        self.mesh = MeshLink(node, accounts)
        self.feed = Feed(node, self.router, self.retained, accounts, write)
        self.services = Services(node, self.router, write)
        self.on_retained: Callable[[Batch, float], None] = lambda _batch, _at: None
        self.on_will: Callable[[str, Batch | None], None] = lambda _topic, _will: None
        self.on_groups_changed: Callable[[], None] = lambda: None
        self._uuid = node.uuid
        self._gate = gate
        self._wills: dict[str, dict[Batch, None]] = {}
        """The wills of all clients by topic. The mesh has room for one on each topic, and gets the newest."""

    # -- subscriptions

    def subscribe(self, session: ClientSession, request: FilterRequest) -> Subscription | None:
        """Add a subscription; return it if the client should get retained messages now (`replay`).

        Raises:
            PacketRefused: it is not permitted, or there is no room.
        """
        name, options = request.filter, request.options
        self._gate.check_subscription(session.guest, name)
        self.services.check_room(name)
        handling, is_new = request.retain_handling, request.name not in session.subscriptions
        wants_retained = not options.group and (handling == 0 or (handling == 1 and is_new))
        subscription = Subscription(session, name, options, wants_retained=wants_retained)
        is_new_filter = self.router.add(request.name, subscription)
        if options.group and is_new:
            self.on_groups_changed()
        if name.startswith(RESERVED):
            self.services.filter_added(name)
        elif not (is_new_filter and self.feed.add(name)) and wants_retained:
            self.feed.look_up(name)
        return subscription if wants_retained else None

    def replay(self, subscription: Subscription) -> None:
        """Send the matching retained messages to a new subscription."""
        route = Route.of([subscription])
        for message in self.retained.within(subscription.filter):
            subscription.session.deliver(message.batch, route, is_replay=True)
            message.batch.clear_cache()

    def unsubscribe(self, session: ClientSession, name: str) -> bool:
        """Remove a subscription; return whether it existed."""
        subscription = session.subscriptions.get(name)
        if subscription is None:
            return False
        if self.router.remove(name, subscription):
            if subscription.filter.startswith(RESERVED):
                self.services.filter_removed(subscription.filter)
            else:
                self.feed.remove(subscription.filter)
        if subscription.options.group:
            self.on_groups_changed()
        return True

    # -- messages that have passed the gate

    def publish(self, batch: Batch) -> bool:
        """Deliver messages to clients and to the mesh; return False if it is certain that nobody gets them.

        Raises:
            PacketRefused: there is no room to retain them.
        """
        if batch.qos == 2:
            batch.uid = random.getrandbits(63)
        self.publish_locally(batch)
        return self.mesh.publish(batch) or batch.retain or self.router.has_subscribers(batch.topic)

    def publish_locally(self, batch: Batch) -> None:
        """Retain messages that have the retain flag, and deliver them to the clients of this broker.

        Raises:
            PacketRefused: there is no room to retain them.
        """
        if batch.retain:
            topic, at = batch.topic, self.retained.now(batch.topic)
            if not batch.payloads[-1]:
                self.retained.clear(topic, at)
                self._forget(topic)
            elif self.retained.has_room(batch):
                self.retained.put(batch, at, self._uuid, is_own=True)
            else:
                raise PacketRefused(QUOTA, "there is no room for more retained messages")
            self.router.mark_replaced(topic)
            self.on_retained(batch, at)
        self.router.route(batch)

    def _forget(self, topic: str) -> None:
        self.mesh.forget(topic)
        if topic in self._wills:  # The mesh forgets last words together with the kept value.
            self._leave_will(topic)

    # -- wills, in case this broker dies

    def add_will(self, will: Batch) -> None:
        """Register a will with the other members. Its `expires` is in seconds from publication."""
        self._wills.setdefault(will.topic, {})[will] = None
        self._leave_will(will.topic)

    def remove_will(self, will: Batch) -> None:
        """Withdraw a will."""
        wills = self._wills[will.topic]
        was_newest = next(reversed(wills)) is will
        del wills[will]
        if not wills:
            del self._wills[will.topic]
        if was_newest:
            self._leave_will(will.topic)

    def retained_wills(self) -> list[Batch]:
        """Return the wills that other brokers should retain if this one dies."""
        newest = (next(reversed(wills)) for wills in self._wills.values())
        return [will for will in newest if will.retain]

    def _leave_will(self, topic: str) -> None:
        will = next(reversed(self._wills.get(topic, {})), None)
        timeless = None
        if will is not None:
            timeless = will.with_payloads(will.payloads)
            timeless.expires = 0.0
        self.mesh.set_last_words(topic, timeless)
        self.on_will(topic, will if will is not None and will.retain else None)

    # -- retained messages from elsewhere

    def restore(self, stored: Iterable[tuple[Batch, float]]) -> None:
        """Retain the messages loaded from a file, each with its timestamp. The limits apply only to later ones."""
        for batch, at in stored:
            if not is_well_formed(batch):
                _log.warning(
                    "the stored message on %r is not valid in MQTT, and is left out", batch.topic[:80]
                )
            elif not batch.payloads[0]:
                self.retained.clear(batch.topic, at)
            else:
                self.retained.put(batch, at, self._uuid, is_own=True)
                self.mesh.keep(batch, at)

    def merge_retained(self, batch: Batch, at: float, broker: UUID, published: float) -> None:
        """Apply another broker's change to a retained message, unless something newer is known.

        Args:
            batch: one message; without a payload, the topic was cleared.
            at: the time of the change, from `RetainedMessages.now`.
            broker: the broker that keeps it in the mesh.
            published: subscriptions older than this, by `time.perf_counter`, get it through the feed.
        """
        topic = batch.topic
        known, known_at = self.retained.get(topic), self.retained.known_at(topic)
        # If two brokers keep the same message, the one with the smaller uuid wins.
        if at < known_at or (at == known_at and (known is None or known.keeper <= broker)):
            return
        if known is not None and known.keeper == self._uuid:
            self._forget(topic)
        if not batch.payloads[0]:
            self.retained.clear(topic, at)
        elif self.retained.has_room(batch):
            self.retained.put(batch, at, broker)
        else:
            self.retained.remove(topic)
            self.accounts.drop(1, "there is no room for the retained messages of another broker")
        if at == known_at:
            return
        if known is not None and known.is_presumed:  # Subscribers got the will, so they need the correction.
            self.router.route(batch)
            self.router.mark_seen(batch, at)
        elif batch.payloads[0]:
            self.router.offer(batch, at, published)

    def repeat_retained(self, topic: str, after: float) -> None:
        """Publish this broker's retained message again, so that it outranks a change at another broker."""
        known = self.retained.get(topic)
        if known is not None:
            self.retained.put(known.batch, after, self._uuid, is_own=True)
            self.publish(known.batch.with_payloads(known.batch.payloads))

    def presume_will(self, will: Batch, broker: UUID) -> None:
        """Retain the will of a client whose broker is gone. Subscribers get it from the mesh, as last words.

        It counts as slightly older than the message it replaces, so that message comes back if the broker was
        only cut off.
        """
        known_at = self.retained.known_at(will.topic)
        at = known_at - HALF_TICK if known_at else time.time()
        self.router.mark_replaced(will.topic)
        if not will.payloads[0]:
            self.retained.clear(will.topic, at)
        elif self.retained.has_room(will):
            self.retained.put(will, at, broker, is_presumed=True)
        else:
            self.accounts.drop(1, "there is no room for the retained messages of another broker")

    def stand_in(self, brokers: Iterable[UUID]) -> None:
        """Take over the kept values of departed brokers; `brokers` are those that remain."""
        present = {self._uuid, *brokers}
        for message in [retained for retained in self.retained.all() if retained.keeper not in present]:
            self.retained.put(
                message.batch, message.at, self._uuid, is_own=True, is_presumed=message.is_presumed
            )
            self.mesh.keep(message.batch, message.at)

    def expire_retained(self) -> None:
        """Delete expired retained messages."""
        for message in self.retained.ended():
            topic = message.batch.topic
            if message.keeper != self._uuid:
                self.retained.remove(topic)
                continue
            at = self.retained.now(topic)
            self.retained.clear(topic, at)
            self._forget(topic)
            self.on_retained(Batch(topic, [b""], retain=True), at)
