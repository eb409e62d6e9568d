"""Publishing, subscribing and retaining: the path of a message between clients, the mesh and other brokers."""

from __future__ import annotations

import logging
import math
import random
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING
from uuid import UUID

from .accounting import Accounts
from .feed import BrokerFeed
from .filters import RESERVED
from .gate import Gate
from .mesh import MeshLink
from .messages import Batch
from .packets import QUOTA, PacketRefused
from .properties import is_well_formed
from .requests import FilterRequest
from .retained import HALF_TICK, RetainedMessage, RetainedMessages
from .router import Router
from .services import Services
from .session import ClientSession, Route, Subscription
from .wire import Retained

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
        drain: seconds for which running calls may finish when the broker stops.
        write: flushes the pending packets.

    Attributes:
        on_retained: called with each change to the retained messages that other brokers must learn of.
        on_will: called with a topic and the will to retain on it if this broker dies, or None.
        on_groups_changed: called when shared subscriptions change, or their members connect or disconnect.
    """

    def __init__(
        self,
        node: Node,
        gate: Gate,
        accounts: Accounts,
        retain_for: float,
        drain: float,
        write: Callable[[], None],
    ) -> None:
        self.accounts = accounts
        self.write = write
        self.router = Router(accounts)
        self.retained = RetainedMessages(retain_for)
        self.mesh = MeshLink(node, accounts)
        self.feed = BrokerFeed(node, self.router, self.retained, accounts, write)
        self.services = Services(node, self.router, drain, write)
        self.on_retained: Callable[[Retained], None] = lambda _change: None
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
            self.services.subscribers_changed(name)
        elif not (is_new_filter and self.feed.add(name)) and wants_retained:
            self.feed.look_up(name)
        return subscription if wants_retained else None

    def replay(self, subscription: Subscription) -> None:
        """Send the matching retained messages to a new subscription, except where it has a newer value already."""
        route = Route.of([subscription])
        for message in self.retained.within(subscription.filter):
            if not self.router.has_seen(subscription, message.batch.topic, message.at):
                subscription.session.deliver(message.batch, route, is_replay=True)
                message.batch.clear_cache()

    def may_be_superseded(self, subscription: Subscription) -> bool:
        """Whether programs may keep newer values than `replay` would send; `feed.wait_for_kept` delivers those."""
        return self.retained.has_any_within(subscription.filter) and self.feed.has_programs()

    def unsubscribe(self, session: ClientSession, name: str) -> bool:
        """Remove a subscription; return whether it existed."""
        subscription = session.subscriptions.get(name)
        if subscription is None:
            return False
        was_last = self.router.remove(name, subscription)
        if subscription.filter.startswith(RESERVED):
            self.services.subscribers_changed(subscription.filter)
        elif was_last:
            self.feed.remove(subscription.filter)
        if subscription.options.group:
            self.on_groups_changed()
        return True

    def presence_changed(self, session: ClientSession) -> None:
        """Handle the start or end of a connection: only connected clients get calls, and groups prefer them."""
        for subscription in session.subscriptions.values():
            if subscription.filter.startswith(RESERVED):
                self.services.subscribers_changed(subscription.filter)
            if subscription.options.group:
                self.on_groups_changed()
        # This comes second, so that a service is withdrawn before failed calls make room for its queued ones.
        if session.outlet is None:
            self.services.client_left(session)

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
            self.router.mark_seen(batch, at)
            self.on_retained(Retained.of(batch, at))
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

    def merge_retained(self, change: Retained, broker: UUID, published: float) -> bool:
        """Apply another broker's change to a retained message; return False if something that outranks it is known.

        Args:
            change: a well-formed statement.
            broker: its sender, which keeps the message in the mesh.
            published: subscriptions older than this, by `time.perf_counter`, get the message through the feed. It is
                minus infinity if none do.
        """
        topic, at, batch = change.topic, change.at, change.batch()
        known, known_at = self.retained.get(topic), self.retained.known_at(topic)
        # A presumed will is slightly older than the state that it replaces; see `presume_will`.
        head_start = HALF_TICK if change.presumed_dead and not (known and known.presumed_dead) else 0.0
        if at < known_at - head_start:
            return False
        if at == known_at and (known is None or known.keeper == broker):
            return True
        # If two brokers keep the same message, the one with the smaller uuid wins.
        if at == known_at and known and known.keeper < broker and self._is_present(known.keeper):
            return False
        if known is not None and known.keeper == self._uuid:
            self._forget(topic)
        if not change.payload:
            self.retained.clear(topic, at)
        elif self.retained.has_room(batch):
            self.retained.put(batch, at, broker, presumed_dead=change.presumed_dead)
        else:
            self.retained.remove(topic)
            self.accounts.drop(1, "there is no room for the retained messages of another broker")
        if at == known_at:
            return True
        if known is not None and known.presumed_dead and not change.presumed_dead and published == -math.inf:
            self._correct_will(batch, at)
        elif change.payload:
            self.router.offer(batch, max(at, known_at), published)
        return True

    def own_statement(self, topic: str) -> Retained | None:
        """Return the state of a topic, unless it is for another broker to tell."""
        known = self.retained.get(topic)
        if known is not None:
            return Retained.repeating(known) if known.keeper == self._uuid else None
        at = self.retained.known_at(topic)
        return Retained.tombstone(topic, at) if at else None

    def repeat_retained(self, topic: str, after: float) -> None:
        """Publish this broker's retained message again, so that it outranks a change at another broker."""
        known = self.retained.get(topic)
        if known is not None:
            self.retained.put(known.batch, after, self._uuid, is_own=True)
            self.publish(known.batch.with_payloads(known.batch.payloads))

    # -- brokers that leave and return

    def adopt_orphans(self) -> None:
        """Become the keeper of the retained messages whose broker is gone."""
        for message in [known for known in self.retained.all() if not self._is_present(known.keeper)]:
            self._adopt(message)

    def _is_present(self, broker: UUID) -> bool:
        return broker == self._uuid or self.feed.is_broker(broker)

    def _adopt(self, message: RetainedMessage) -> None:
        batch, at, dead = message.batch, message.at, message.presumed_dead
        adopted = self.retained.put(batch, at, self._uuid, is_own=True, presumed_dead=dead)
        self.mesh.keep(batch, at)
        self.on_retained(Retained.repeating(adopted))

    def presume_will(self, will: Batch, broker: UUID, last_seen: float) -> None:
        """Retain the will of a client whose broker is gone. Subscribers get it from the mesh, as last words.

        It counts as slightly older than the message that it replaces, so that it never outranks what the broker
        retains if it was only cut off.

        Args:
            will: one message.
            broker: the client's broker.
            last_seen: the Unix time at which that broker was last heard from.
        """
        topic = will.topic
        known, known_at = self.retained.get(topic), self.retained.known_at(topic)
        if known is not None and (
            known.presumed_dead == broker or (known.keeper != broker and known.at > last_seen)
        ):
            return
        if will.payloads[0] and not self.retained.has_room(will):
            self.accounts.drop(1, "there is no room for the retained messages of another broker")
            return
        at = (known_at or last_seen) - HALF_TICK
        if known is not None and known.keeper == self._uuid:
            self._forget(topic)
        self.router.mark_seen(will, at)
        if will.payloads[0]:
            self.retained.put(will, at, broker, presumed_dead=broker)
        else:
            self.retained.clear(topic, at)

    def withdraw_wills(self, broker: UUID) -> None:
        """Restore what the wills of a broker's clients have replaced, because that broker is alive."""
        for will in [known for known in self.retained.all() if known.presumed_dead == broker]:
            topic = will.batch.topic
            if will.keeper == self._uuid:
                self._forget(topic)
            if will.displaced is not None:
                self._adopt(will.displaced)
                self._correct_will(will.displaced.batch, will.displaced.at)
            else:
                tombstone = Retained.tombstone(topic, math.nextafter(will.at, math.inf))
                self.retained.clear(topic, tombstone.at)
                self.on_retained(tombstone)
                self._correct_will(tombstone.batch(), tombstone.at)

    def _correct_will(self, batch: Batch, at: float) -> None:
        """Send the true state of a topic to the subscribers that have received a presumed will."""
        self.router.route(batch.with_payloads(batch.payloads))
        self.router.mark_seen(batch, at)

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
            self.on_retained(Retained.tombstone(topic, at))
