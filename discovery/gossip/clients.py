"""A hub's clients, indexed by the refreshes that they need."""

from collections import OrderedDict
from collections.abc import Container
from itertools import islice

from .wire import Interest, key_digest

_BRIDGES = 2
"""Number of clients that carry each refresh to another hub. The second one covers for a client that has stalled."""
_DEFAULT = Interest(wants_all=True)
"""Applies to clients that send no INTEREST, such as czmq's."""


class ClientTable(dict[bytes, Interest]):
    """The interests of at most `limit` clients by routing ID; the one with the oldest HELLO is evicted first."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._wanting_all: set[bytes] = set()
        self._watching: dict[bytes, bytes] = {}
        self._bridges: dict[bytes, OrderedDict[bytes, None]] = {}
        """For each other hub, the clients that are connected to it, least recently used first."""

    def add(self, client: bytes) -> None:
        """Add a client, or reset its interest to the default."""
        self.remove(client)
        if len(self) >= self._limit:
            self.remove(next(iter(self)))
        self._index(client, _DEFAULT)

    def remove(self, client: bytes) -> None:
        """Remove a client if it is present."""
        if client in self:
            self._unindex(client)
            del self[client]

    def set_interest(self, client: bytes, interest: Interest) -> bool:
        """Replace a client's interest; return whether it now needs the tuples that have expired on its side."""
        former = self[client]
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
        served = self.get(origin, _DEFAULT).hubs if isinstance(origin, bytes) else ()
        for hub, bridges in self._bridges.items():
            if hub not in served and hub not in connected_hubs:
                for client in list(islice(bridges, _BRIDGES)):
                    bridges.move_to_end(client)
                    recipients.add(client)
        return recipients | self._wanting_all

    def _index(self, client: bytes, interest: Interest) -> None:
        self[client] = interest
        if interest.wants_all:
            self._wanting_all.add(client)
        elif interest.watched:
            self._watching[client] = interest.watched
        for hub in interest.hubs:
            self._bridges.setdefault(hub, OrderedDict())[client] = None

    def _unindex(self, client: bytes) -> None:
        self._wanting_all.discard(client)
        self._watching.pop(client, None)
        for hub in set(self[client].hubs):
            del self._bridges[hub][client]
            if not self._bridges[hub]:
                del self._bridges[hub]
