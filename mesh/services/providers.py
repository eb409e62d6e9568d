"""What a caller knows of the services of its peers."""

from collections.abc import Collection
from enum import Enum, auto
from math import inf
from uuid import UUID


class Load(Enum):
    """What a provider has last reported about the slots of a service."""

    OPEN = auto()
    """A slot is free. This is also assumed of a provider that has reported nothing."""
    FULL = auto()
    """All slots were taken. The provider reports a free slot only in an answer or to a reservation."""
    BLOCKING = auto()
    """The provider's handler may block its event loop, so each call needs a grant."""
    VACANT = auto()
    """The provider's handler may block, but is idle, so one call needs no grant. The provider reports when the slot is
    taken."""


class Providers:
    """The providers of each service. Their key is `UUID.int`, which hashes much faster than a UUID."""

    def __init__(self) -> None:
        self._by_service: dict[str, dict[int, UUID]] = {}
        self.capacities: dict[int, dict[str, int]] = {}
        """Each peer's capacities by service, once it has sent its offers."""
        self.known_at = -inf
        """The loop time before which a new node chooses no provider; minus infinity until it has had to choose."""
        self.loads: dict[tuple[int, str], Load] = {}
        """By provider and service, the loads other than `Load.OPEN`."""

    def offered(self, uuid: UUID, service: str) -> None:
        """Add a provider of a service."""
        self._by_service.setdefault(service, {})[uuid.int] = uuid

    def withdrew(self, uuid: UUID, service: str) -> None:
        """Remove a provider of a service."""
        offering = self._by_service.get(service, {})
        offering.pop(uuid.int, None)
        self.loads.pop((uuid.int, service), None)
        if not offering:
            self._by_service.pop(service, None)

    def withdrew_all(self, uuid: UUID) -> None:
        """Remove a provider from all services."""
        for service in list(self._by_service):
            self.withdrew(uuid, service)

    def of(self, service: str) -> Collection[UUID]:
        """Return the providers of a service, as a view that changes with them."""
        return self._by_service.get(service, {}).values()

    def offers(self, uuid: UUID, service: str) -> bool:
        """Return whether a peer is a provider of a service."""
        return uuid.int in self._by_service.get(service, ())

    def __contains__(self, service: str) -> bool:
        return service in self._by_service

    def services(self) -> tuple[str, ...]:
        """Return all services that have a provider."""
        return tuple(sorted(self._by_service))
