"""Tells keepers which writers a subscription reads directly, so that they send it no copies of those values.

A writer releases a value of `retain` once it is stored, so a subscription that is not live at the writer can get it
only from a keeper. Keepers therefore send copies unless a subscription declines them.
"""

from __future__ import annotations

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
"""Beyond this, the oldest entries are evicted. The next copy restores them."""


class _Keeper:
    """What has been reported to one keeper, and what is still to be reported."""

    def __init__(self) -> None:
        self.direct: dict[UUID, dict[Inbox[Any], int]] = {}
        """By writer, the subscriptions that need no copies, each with its losses at the time when it said so."""
        self.awaited: BoundedTable[tuple[UUID, int], None] = BoundedTable(_MAX_AWAITED)
        """The writers and the IDs of the subscriptions that have got a copy, but are not live at the writer yet."""


class DirectWriters:
    """Keeps the keepers informed for all subscriptions of a node.

    Args:
        node: this node.
        progress_at: returns what it has received from a peer that is present.
    """

    def __init__(self, node: UUID, progress_at: Callable[[UUID], Progress | None]) -> None:
        self._node = node
        self._progress_at = progress_at
        self._keepers: dict[TellKeeper, _Keeper] = {}

    def handle_copy(self, tell: TellKeeper, subscription: Inbox[Any], writer: UUID, published: int) -> None:
        """Stop the further copies from a keeper that has sent one, now or once the subscription is live."""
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
        """Stop the copies of a writer's values, because a subscription has caught up there."""
        for tell, keeper in [*self._keepers.items()]:
            if (writer, stream.subscription.id) in keeper.awaited:
                self._stop_copies(tell, stream.subscription, writer, stream.reader.position)

    def _stop_copies(self, tell: TellKeeper, subscription: Inbox[Any], writer: UUID, after: int) -> None:
        keeper = self._keepers[tell]
        keeper.awaited.pop((writer, subscription.id), None)
        keeper.direct.setdefault(writer, {})[subscription] = _losses_of(subscription)
        tell(subscription.id, writer, after)

    def handle_interrupted(self, writer: UUID, *, has_seen_end: bool) -> None:
        """Ask for copies again, and for the writer's present values unless it has delivered everything."""
        for tell, keeper in [*self._keepers.items()]:
            for subscription, losses in keeper.direct.pop(writer, {}).items():
                has_everything = has_seen_end and _losses_of(subscription) == losses
                tell(subscription.id, writer, DIRECT_ENDED if has_everything else DIRECT_BROKEN)

    def remove_subscription(self, subscription: Inbox[Any], tell: TellKeeper | None = None) -> None:
        """Forget the reports about a subscription to one keeper or to all, because those have forgotten them too."""
        for one, keeper in self._keepers.items():
            if tell in (None, one):
                for subscriptions in keeper.direct.values():
                    subscriptions.pop(subscription, None)

    def remove_keeper(self, tell: TellKeeper) -> None:
        """Forget a keeper whose connection has ended."""
        self._keepers.pop(tell, None)


def _losses_of(subscription: Inbox[Any]) -> int:
    return subscription.missed + subscription.skipped
