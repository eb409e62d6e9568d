"""Finds the address of this node that a peer can reach."""

from collections.abc import Sequence
from contextlib import suppress

from covey.system.interface_lookup import route_source


class OwnAddresses:
    """Uses the routing table to choose among the addresses that this node listens on.

    Args:
        bound: numeric addresses; empty if the node listens on all. May change.
    """

    def __init__(self, bound: Sequence[str] = ()) -> None:
        self._bound = bound
        self._last = "127.0.0.1"

    def towards(self, host: str) -> str:
        """Return our address for the peer at `host`.

        Host names are not resolved, because that could take seconds; they get the first address.
        """
        source = route_source(host)
        if source is not None and source in self._bound:
            return source
        if self._bound:
            return self._bound[0]
        # This import is lazy, because a node without connections never needs it.
        from covey.discovery.reach import own_address

        with suppress(OSError):  # Without a free file descriptor, the previous result has to do.
            self._last = source or own_address()
        return self._last
