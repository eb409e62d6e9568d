"""Tracks each sender's highest sequence number, to reject replayed datagrams."""

from uuid import UUID

from covey.util.bounded import BoundedTable


class ReplayGuard(BoundedTable[UUID, int]):
    """The highest sequence number per sender. The longest-silent sender is evicted first.

    Only holders of the secret can fill it. An old beacon from an evicted sender is accepted once more, which costs one
    attempt to connect to an endpoint that cannot prove the key.
    """

    def age(self, sender: UUID, sequence: int) -> int:
        """Return how far a sequence number is behind the sender's highest, or 0 if it is not behind."""
        return max(0, self.get(sender, -1) - sequence)

    def accept(self, sender: UUID, sequence: int, *, again: bool = False) -> bool:
        """Return whether a sequence is the sender's highest yet, and store it. Cached records may repeat it `again`."""
        highest = self.get(sender, -1)
        minimum = highest if again else highest + 1
        if sequence < minimum:
            return False
        self[sender] = sequence
        return True
