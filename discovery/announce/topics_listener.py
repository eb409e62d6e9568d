"""The frames about topics that an `Announcer` carries for its node. It does not look into them."""

from collections.abc import Sequence
from uuid import UUID


class TopicsListener:
    """Supplies and receives those frames. Methods must not block or raise.

    They have datagrams of their own. The first ones travel with the proof of presence, which saves three of the four
    datagrams that two nodes would need.
    """

    def offer(self, uuid: UUID, room: int) -> bytes | None:
        """Return a frame of at most `room` bytes for a node that is being met; empty for none, None in a small mesh."""
        return None

    def repeat(self, uuid: UUID, room: int) -> bytes | None:
        """Return the same for a known node that has yet to answer it, and may have missed the proof; otherwise None."""
        return None

    def met(self, uuid: UUID, frames: Sequence[bytes], *, is_silent: bool) -> bytes:
        """Handle a node that has proved its presence, with the frames of that datagram. Return the answer, if any."""
        return b""

    def received(self, uuid: UUID, frame: bytes) -> None:
        """Handle a frame from a known node."""
