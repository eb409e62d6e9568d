"""Tracks an endpoint's interface as cables are replugged and addresses change."""

from collections.abc import Callable

from covey.errors import ResourceError, as_resource_error
from covey.system.interface_lookup import interface_addresses
from covey.system.interface_record import Interface
from covey.system.interface_watch import InterfaceWatch
from covey.util.logs import get_logger

from .endpoint import MulticastEndpoint, matching_interfaces

_logger = get_logger(__name__)


class InterfaceTracker:
    """Calls `on_move` when an endpoint's interface has a new index or address, or is back after an outage.

    If `on_move` raises ResourceError, it must leave the old sockets in place; it is called again later.

    Raises:
        ResourceError: the interfaces cannot be watched.
    """

    def __init__(self, endpoint: MulticastEndpoint, on_move: Callable[[Interface], None]) -> None:
        self._endpoint = endpoint
        self._on_move = on_move
        self.interface = endpoint.interface
        """The interface that the sockets currently use."""
        self._is_down = False
        self._watch = InterfaceWatch(self._check)
        with as_resource_error(endpoint.text):
            self._watch.start()

    def close(self) -> None:
        """Stop tracking the interface."""
        self._watch.stop()

    def _check(self) -> None:
        try:
            found = self._find()
            if found is None:
                self._wait("it is down, or has no suitable address")
            elif self._is_down or not self._is_current(found):
                self._on_move(found)
                self.interface = found
                self._is_down = False
                _logger.info("%s now uses %s (%s)", self._endpoint.text, found.name, found.address)
        except (OSError, ResourceError) as error:  # For example, a new IPv6 address is still tentative.
            self._wait(str(error))

    def _wait(self, reason: str) -> None:
        if not self._is_down:
            _logger.warning("%s waits for interface %s: %s", self._endpoint.text, self.interface.name, reason)
        self._is_down = True
        self._watch.repeat()  # There is no notification when a group's route is added.

    def _is_current(self, interface: Interface) -> bool:
        return (interface.index, interface.address) == (self.interface.index, self.interface.address)

    def _find(self) -> Interface | None:
        """Return the best usable interface, with the current address if that is still assigned."""
        first = self._endpoint.interface
        address = self._endpoint.address
        usable = [row for row in interface_addresses() if row.family == first.family and row.has_carrier]
        same_name = [row for row in usable if row.name == first.name]
        if not address.interface:
            # A VPN that takes over the default route must not pull the socket off a working LAN.
            candidates = same_name or matching_interfaces(address, usable)
        elif "/" in address.interface:
            candidates = matching_interfaces(address, usable)
        else:
            candidates = matching_interfaces(address, usable) or same_name
        for candidate in candidates:
            if self._is_current(candidate):
                return candidate
        return candidates[0] if candidates else None
