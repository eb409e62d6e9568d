"""Tells keepers which writers a subscription reads directly, so that they send it no copies of those values.

A writer releases a `Node.retain` value once a keeper has stored it, so a subscription that is not live at the writer
can get the value only from a keeper. Keepers therefore send copies unless a subscription declines them.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from uuid import UUID

from covey.util.bounded import BoundedTable

from ..wire import DIRECT_BROKEN, DIRECT_ENDED
from .state import StreamState

if TYPE_CHECKING:
    from ..inbox import Inbox
    from .progress import Progress, Stream

TellKeeper = Callable[[int, UUID, int], None]
"""Sends one keeper the content of a DIRECT frame: the ID of a subscription, a writer and a timestamp."""
_MAX_AWAITED = 10_000
"""The maximum size of `_Keeper.awaited`. The oldest entries are evicted, and the keeper's next copy adds them again."""


class _Keeper:
    """Which copies this node has declined at one keeper, and which it is going to decline."""

    def __init__(self) -> None:
        self.direct: dict[UUID, dict[Inbox[Any], int]] = {}
        """For each writer, the subscriptions that have declined copies of its values. Each maps to its count of lost
        messages at that time, from which `handle_interrupted` sees whether it has lost any since."""
        self.awaited: BoundedTable[tuple[UUID, int], None] = BoundedTable(_MAX_AWAITED)
        """Pairs of a writer and the ID of a subscription that has got a copy, but is not live at that writer yet.
        `handle_live` declines further copies for them."""


class DirectWriters:
    """Tells keepers whether to send copies of a writer's values, which a subscription may get directly instead.

    Args:
        node: the UUID of this node.
        progress_at: returns what this node has received from a peer that is present.
    """

    def __init__(self, node: UUID, progress_at: Callable[[UUID], Progress | None]) -> None:
        self._node = node
        self._progress_at = progress_at
        self._keepers: dict[TellKeeper, _Keeper] = {}

    def handle_copy(self, tell: TellKeeper, subscription: Inbox[Any], writer: UUID, published: int) -> None:
        """Handle a copy from a keeper: decline further ones now, or once the subscription is live at the writer."""
        if subscription.is_snapshot:
            return
        if tell not in self._keepers:
            self._keepers[tell] = _Keeper()
        keeper = self._keepers[tell]
        if subscription in keeper.direct.get(writer, ()):
            return
        progress = self._progress_at(writer)
        if writer == self._node:
            self._stop_copies(tell, subscription, writer, published)
        elif progress is not None and progress.state(subscription) is StreamState.LIVE:
            self._stop_copies(tell, subscription, writer, progress.position(subscription))
        else:
            keeper.awaited[writer, subscription.id] = None

    def handle_live(self, writer: UUID, stream: Stream) -> None:
        """Decline the copies of a writer's values, because a subscription has caught up with that writer."""
        for tell, keeper in [*self._keepers.items()]:
            if (writer, stream.subscription.id) in keeper.awaited:
                self._stop_copies(tell, stream.subscription, writer, stream.reader.position)

    def _stop_copies(self, tell: TellKeeper, subscription: Inbox[Any], writer: UUID, after: int) -> None:
        keeper = self._keepers[tell]
        keeper.awaited.pop((writer, subscription.id), None)
        keeper.direct.setdefault(writer, {})[subscription] = _losses_of(subscription)
        tell(subscription.id, writer, after)

    def handle_interrupted(self, writer: UUID, *, has_seen_end: bool) -> None:
        """Ask the keepers for copies again, because the connection to a writer has ended.

        Unless the subscription has all of the writer's messages, also ask for the values that the keepers already have.
        """
        for tell, keeper in [*self._keepers.items()]:
            for subscription, losses in keeper.direct.pop(writer, {}).items():
                has_everything = has_seen_end and _losses_of(subscription) == losses
                tell(subscription.id, writer, DIRECT_ENDED if has_everything else DIRECT_BROKEN)

    def remove_subscription(self, subscription: Inbox[Any], tell: TellKeeper | None = None) -> None:
        """Forget that a subscription has declined copies at the keeper `tell`, or at all keepers.

        A keeper forgets that too when the subscription is closed or opened again.
        """
        for one, keeper in self._keepers.items():
            if tell in (None, one):
                for subscriptions in keeper.direct.values():
                    subscriptions.pop(subscription, None)

    def remove_keeper(self, tell: TellKeeper) -> None:
        """Forget a keeper whose connection has ended."""
        self._keepers.pop(tell, None)


def _losses_of(subscription: Inbox[Any]) -> int:
    return subscription.missed + subscription.skipped
