"""A subscription table that respects the permissions of subscribers."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from covey.messaging.subscriptions import SubscriptionTable

if TYPE_CHECKING:
    from covey.security.trust.patterns import Patterns

P = TypeVar("P")
_CACHE_LIMIT = 4096


class PermittedTable(SubscriptionTable[P]):
    """A subscription table in which a restricted peer matches only its permitted topics.

    It costs nothing while no peer is restricted, and otherwise one cache lookup per message.
    """

    def __init__(self) -> None:
        super().__init__()
        self._limits: dict[P, Patterns] = {}
        self._permitted: dict[bytes, tuple[tuple[P, ...], tuple[P, ...]]] = {}

    def limit(self, peer: P, patterns: Patterns) -> None:
        """Restrict a peer to these patterns, replacing any earlier restriction."""
        if patterns == self._limits.get(peer):
            return
        if not patterns.is_everything:
            self._permitted.clear()
            self._limits[peer] = patterns
        elif self._limits.pop(peer, None) is not None:
            self._permitted.clear()

    def remove_peer(self, peer: P) -> list[bytes]:
        """Remove a peer and its restriction, and return the topics that are left without a subscriber."""
        if self._limits.pop(peer, None) is not None:
            self._permitted.clear()
        return super().remove_peer(peer)

    def match(self, topic: bytes) -> tuple[P, ...]:
        """Return the peers that subscribe to a topic and may receive it, each once."""
        found = super().match(topic)
        limits = self._limits
        if not limits:
            return found
        wanted, permitted = self._permitted.get(topic, ((), ()))
        if wanted is not found:  # The base class returns the same tuple until something changes.
            permitted = tuple(peer for peer in found if peer not in limits or limits[peer].allows(topic))
            if len(self._permitted) >= _CACHE_LIMIT:
                self._permitted.clear()
            self._permitted[topic] = (found, permitted)
        return permitted
