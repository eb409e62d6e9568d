"""Remembers what a broker may have to undo. No I/O.

A program may forget the value that has replaced a retained message, and a node whose last words were published may only
have been cut off.
"""

from typing import NamedTuple
from uuid import UUID

from covey.util.bounded import BoundedTable

from ..times import StatementTime
from .retained import RetainedMessage
from .retained_dates import RetainedDates

_MAX_REPLACED = 1000
"""Maximum number of replaced messages that are remembered, in case a program forgets the value that replaced one. They
do not count for the memory limit."""
MAX_DEATHS = 10_000
"""The last words and wills whose authors are expected to return. They are checked every second."""


class Replaced(NamedTuple):
    """A retained message that a program's value or last words have replaced. It returns if they are withdrawn."""

    message: RetainedMessage
    author: UUID
    at: StatementTime
    """The time of the replacement. If the topic has changed again since, the message does not return."""
    predecessors: bytes
    """The topic's record from before the change. Later entries may be newer than the message."""


class Reversals:
    """The replaced messages that may return, and the deaths that may prove false."""

    def __init__(self) -> None:
        self._replaced: BoundedTable[str, Replaced] = BoundedTable(_MAX_REPLACED)
        self._presumed_dead: BoundedTable[tuple[str, UUID], None] = BoundedTable(MAX_DEATHS)

    # -- replaced messages

    def remember(self, topic: str, replaced: Replaced) -> None:
        """Store the message that a program's value has replaced, so that it can be restored."""
        earlier = self._replaced.get(topic)
        # If the replaced message is only a copy of the same program's previous value, `forget` would withdraw it too.
        # Keep the client's message from before both.
        if earlier is not None and (earlier.author, earlier.at) == (replaced.author, replaced.message.at):
            replaced = earlier._replace(at=replaced.at)
        self._replaced[topic] = replaced

    def get(self, topic: str) -> Replaced | None:
        """Return the message that a program has last replaced on a topic."""
        return self._replaced.get(topic)

    def take(self, topic: str, author: UUID) -> Replaced | None:
        """Like `get`, but only for one program, and remove the entry."""
        replaced = self._replaced.get(topic)
        if replaced is None or replaced.author != author:
            return None
        del self._replaced[topic]
        return replaced

    def withdraw_wills(self, broker: UUID) -> None:
        """Replace the presumed wills of a broker that has returned with the messages from before them."""
        for topic, replaced in [*self._replaced.items()]:
            if replaced.message.presumed_dead != broker:
                continue
            if replaced.message.displaced is None:
                del self._replaced[topic]
            else:
                self._replaced[topic] = replaced._replace(message=replaced.message.displaced)

    def follow_step(self, dates: RetainedDates, step: float) -> None:
        """Move the dates of the messages, because the clock was set forward by some seconds."""
        for topic, replaced in [*self._replaced.items()]:
            self._replaced[topic] = replaced._replace(message=dates.after_step(replaced.message, step))

    # -- deaths

    def note_death(self, topic: str, author: UUID) -> None:
        """Note that a topic has got the last words or the will of a node."""
        self._presumed_dead[topic, author] = None

    def withdraw_death(self, topic: str, author: UUID) -> None:
        """Undo `note_death`."""
        self._presumed_dead.pop((topic, author), None)

    def deaths(self) -> list[tuple[str, UUID]]:
        """Return the topics that have got last words or wills, with their authors."""
        return [*self._presumed_dead]
