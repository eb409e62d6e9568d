"""What the exchange needs of the other brokers, with which `cluster/` works."""

from collections.abc import Iterator
from typing import Protocol
from uuid import UUID

from .statements import LastWill, Retained


class Brokers(Protocol):
    """The uuids of the other brokers that share their retained messages with this one."""

    def __contains__(self, uuid: object) -> bool: ...

    def __iter__(self) -> Iterator[UUID]: ...

    def broadcast(self, statement: Retained | LastWill) -> None:
        """Tell all other brokers about a change."""

    def groups_changed(self) -> None:
        """Tell all other brokers that shared subscriptions have changed, or that their members have come or gone."""

    def clock_changed(self) -> None:
        """Compare clocks with all other brokers again."""
