"""A hub's clients, indexed by the refreshes that they need."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Container, Iterator
from itertools import islice

from .wire import Interest, key_digest

_BRIDGES = 2
"""Number of clients that carry each refresh to another hub. The second one covers for a client that has stalled."""
_DEFAULT = Interest(wants_all=True)
"""Applies to clients that send no INTEREST, such as czmq's."""


class ClientTable:
    """The routing IDs of at most `limit` clients; the one with the oldest HELLO is evicted first."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._interests: dict[bytes, Interest] = {}
        self._wanting_all: set[bytes] = set()
        self._watching: dict[bytes, bytes] = {}
        self._bridges: dict[bytes, OrderedDict[bytes, None]] = {}
        """For each other hub, the clients that are connected to it, least recently used first."""

    def __len__(self) -> int:
        return len(self._interests)

    def __contains__(self, client: object) -> bool:
        return client in self._interests

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._interests)

    def add(self, client: bytes) -> None:
        """Add a client, or reset its interest to the default."""
        self.remove(client)
        if len(self._interests) >= self._limit:
            self.remove(next(iter(self._interests)))
        self._index(client, _DEFAULT)

    def remove(self, client: bytes) -> None:
        """Remove a client if it is present."""
        if client in self._interests:
            self._unindex(client)
            del self._interests[client]

    def set_interest(self, client: bytes, interest: Interest) -> bool:
        """Replace a client's interest; return whether it now needs the tuples that have expired on its side."""
        former = self._interests[client]
        is_first_bridge = any(
            hub not in former.hubs and len(self._bridges.get(hub, ())) < _BRIDGES for hub in interest.hubs
        )
        self._unindex(client)
        self._index(client, interest)
        return not former.wants_all and (interest.wants_all or is_first_bridge)

    def recipients_of_refresh(self, key: str, origin: object, connected_hubs: Container[bytes]) -> set[bytes]:
        """Return the clients that need a refreshed tuple.

        Args:
            origin: the sender. If that is a client, it has also sent the tuple to its other hubs.
            connected_hubs: the hubs that get the tuple directly from this one.
        """
        digest = key_digest(key)
        recipients = {client for client, watched in self._watching.items() if digest in watched}
        served = self._interests.get(origin, _DEFAULT).hubs if isinstance(origin, bytes) else ()
        for hub, bridges in self._bridges.items():
            if hub not in served and hub not in connected_hubs:
                for client in list(islice(bridges, _BRIDGES)):
                    bridges.move_to_end(client)
                    recipients.add(client)
        return recipients | self._wanting_all

    def _index(self, client: bytes, interest: Interest) -> None:
        self._interests[client] = interest
        if interest.wants_all:
            self._wanting_all.add(client)
        elif interest.watched:
            self._watching[client] = interest.watched
        for hub in interest.hubs:
            self._bridges.setdefault(hub, OrderedDict())[client] = None

    def _unindex(self, client: bytes) -> None:
        self._wanting_all.discard(client)
        self._watching.pop(client, None)
        for hub in set(self._interests[client].hubs):
            del self._bridges[hub][client]
            if not self._bridges[hub]:
                del self._bridges[hub]
