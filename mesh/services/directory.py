"""What a caller knows of the services of its peers."""

from __future__ import annotations

from math import inf
from uuid import UUID


class Providers:
    """The providers of each service."""

    def __init__(self) -> None:
        self._by_service: dict[str, dict[UUID, None]] = {}
        self.capacities: dict[int, dict[str, int]] = {}
        """By `UUID.int`, each peer's capacities by service, once it has sent its offers; empty for older nodes."""
        self.known_at = -inf
        """The loop time before which a new node chooses no provider; minus infinity until it has had to choose."""
        self.reserving: set[int] = set()
        """The peers that take reservations, by `UUID.int`."""

    def offered(self, uuid: UUID, service: str) -> None:
        """Add a provider of a service."""
        self._by_service.setdefault(service, {})[uuid] = None

    def withdrew(self, uuid: UUID, service: str) -> None:
        """Remove a provider of a service."""
        offering = self._by_service.get(service, {})
        offering.pop(uuid, None)
        if not offering:
            self._by_service.pop(service, None)

    def withdrew_all(self, uuid: UUID) -> None:
        """Remove a provider from all services."""
        for service in list(self._by_service):
            self.withdrew(uuid, service)

    def of(self, service: str) -> tuple[UUID, ...]:
        """Return the providers of a service."""
        return tuple(self._by_service.get(service, ()))

    def __contains__(self, service: str) -> bool:
        return service in self._by_service

    def services(self) -> tuple[str, ...]:
        """Return all services that have a provider."""
        return tuple(sorted(self._by_service))
