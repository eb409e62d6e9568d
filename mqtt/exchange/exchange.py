"""Publishing and subscribing: the path of a message between clients and the mesh."""

import random
from collections.abc import Callable, Container, Mapping

from covey.mesh.node import Node
from covey.util.logs import get_logger

from ..protocol.filters import RESERVED, check_filter, split_share
from ..protocol.messages import Batch
from ..protocol.packets import PacketRefused
from ..protocol.requests import ALWAYS_RETAINED, NEVER_RETAINED, FilterRequest, Options
from ..sessions.accounting import Accounts
from ..sessions.gate import Gate
from ..sessions.router import Router
from ..sessions.session import ClientSession, Subscription
from .ingress import Ingress
from .mesh import MeshLink
from .retention.brokers import Brokers
from .retention.retention import Retention
from .services import Services

_log = get_logger(__name__)


class Exchange:
    """Connects a broker's router and retained messages to the mesh.

    Args:
        node: a running member of the mesh.
        brokers: the other brokers.
        router: the subscriptions of the clients.
        gate: checks subscriptions.
        accounts: the broker's counters.
        retain_for: seconds after which retained messages are deleted.
        drain: seconds for which running calls may finish when the broker stops.
        write: flushes the pending packets.
    """

    def __init__(
        self,
        node: Node,
        brokers: Brokers,
        router: Router,
        gate: Gate,
        accounts: Accounts,
        *,
        retain_for: float,
        drain: float,
        write: Callable[[], None],
    ) -> None:
        self.accounts = accounts
        self.write = write
        self.router = router
        self.mesh = MeshLink(node, accounts)
        self.retention = Retention(
            node.uuid, brokers, router, self.mesh, accounts, lifetime=retain_for, write=write
        )
        self.mesh.retained_at = self.retention.messages.known_at
        self.ingress = Ingress(node, router, self.retention, brokers, accounts, write)
        self.services = Services(node, router, drain, write)
        self._brokers = brokers
        self._gate = gate

    # -- subscriptions

    def subscribe(self, session: ClientSession, request: FilterRequest) -> Subscription | None:
        """Add a subscription; return it if the client should get retained messages now.

        Raises:
            PacketRefused: it is not permitted, or there is no room.
        """
        topic_filter = request.filter
        options = request.options
        self._gate.check_subscription(session.guest, topic_filter)
        self.services.check_room(topic_filter)
        is_new = request.name not in session.subscriptions
        # MQTT sends no retained messages to a shared subscription.
        wants_retained = request.asks_for_retained(is_new=is_new) and not options.group
        subscription = Subscription(session, topic_filter, options, wants_retained=wants_retained)
        is_new_filter = self.router.add(request.name, subscription)
        self.ingress.subscriptions_changed(session)
        session.note_change()
        if options.group and is_new:
            self._brokers.groups_changed()
        if topic_filter.startswith(RESERVED):
            # Reserved topics never come from the mesh, so the ingress does not follow them.
            self.services.subscribers_changed(topic_filter)
        else:
            gets_kept_values = False
            if is_new_filter:
                gets_kept_values = self.ingress.add(topic_filter)
            # A subscription in the mesh gets the kept values only when it opens, so clients that share it later need a
            # lookup. A client whose retained messages may be outdated needs one too, because only a lookup tells when
            # the keepers have answered.
            if wants_retained and (not gets_kept_values or self.may_be_superseded(subscription)):
                self.ingress.look_up(topic_filter)
        return subscription if wants_retained else None

    def resubscribe(
        self, session: ClientSession, wants: Mapping[str, Options], *, without_retained: Container[str]
    ) -> None:
        """Restore subscriptions from another broker or the file; they pass the same checks as those of a client.

        Restored subscriptions get no replay of this broker's retained messages. The filters in `without_retained` get
        no kept values either.
        """
        for name, options in wants.items():
            handling = NEVER_RETAINED if name in without_retained else ALWAYS_RETAINED
            try:
                group, inner = split_share(name)
                check_filter(inner)
                if group == options.group:
                    self.subscribe(session, FilterRequest(name, inner, options, handling))
            except PacketRefused as error:
                _log.info("a subscription of the MQTT client %r ends here: %s", session.client[:80], error)

    def may_be_superseded(self, subscription: Subscription) -> bool:
        """Whether programs may keep newer values than the retained ones; `ingress.wait_for_kept` delivers those."""
        return self.retention.messages.has_any_within(subscription.filter) and self.ingress.has_programs()

    def unsubscribe(self, session: ClientSession, name: str) -> bool:
        """Remove a subscription; return whether it existed."""
        subscription = session.subscriptions.get(name)
        if subscription is None:
            return False
        was_last = self.router.remove(name, subscription)
        self.ingress.subscriptions_changed(session)
        session.note_change()
        if subscription.filter.startswith(RESERVED):
            self.services.subscribers_changed(subscription.filter)
        elif was_last:
            self.ingress.remove(subscription.filter)
        if subscription.options.group:
            self._brokers.groups_changed()
        return True

    def presence_changed(self, session: ClientSession) -> None:
        """Handle the start or end of a connection: only connected clients get calls, and groups prefer them."""
        for subscription in session.subscriptions.values():
            if subscription.filter.startswith(RESERVED):
                self.services.subscribers_changed(subscription.filter)
            if subscription.options.group:
                self._brokers.groups_changed()
        # Fail the client's calls only now. If its service were still offered, the freed slots would admit queued calls,
        # which would fail too.
        if session.outlet is None:
            self.services.client_left(session)

    # -- messages that have passed the gate

    def publish(self, batch: Batch) -> bool:
        """Deliver messages to clients and to the mesh; return False if it is certain that nobody gets them.

        Raises:
            PacketRefused: there is no room to retain them.
        """
        if batch.qos == 2:
            # While a session moves, both brokers may queue this message. The uid lets the new one deliver it only once.
            batch.uid = random.getrandbits(63)
        # The clients of this broker come first, because the mesh must learn which shared subscriptions were served.
        self.publish_locally(batch)
        may_reach_members = self.mesh.publish(batch)
        return may_reach_members or batch.retain or self.router.has_subscribers(batch.topic)

    def publish_locally(self, batch: Batch) -> None:
        """Retain messages that have the retain flag, and deliver them to the clients of this broker.

        Raises:
            PacketRefused: there is no room to retain them.
        """
        if batch.retain:
            self.retention.retain(batch)
        self.router.route(batch)

    # -- what `Sessions` needs from the other parts

    def add_will(self, will: Batch) -> None:
        """Register a will with the other members, in case this broker dies."""
        self.retention.wills.add(will)

    def remove_will(self, will: Batch) -> None:
        """Withdraw a will."""
        self.retention.wills.remove(will)

    def cancel_calls(self, session: ClientSession) -> None:
        """Cancel a client's pending calls."""
        self.services.cancel_calls(session)
