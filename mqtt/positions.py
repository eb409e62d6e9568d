"""Records how far a subscription in the mesh has got, so that a restarted broker or bridge can continue there. No I/O.

A restarted process is a new node, so publishers know nothing of its earlier subscriptions. It asks them for their
recent messages with `Inbox.lookback`, and uses the stored positions to leave out those that it has already handled.
"""

from typing import Any
from uuid import UUID

from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.state.marks import is_last_words
from covey.util.values import Value

HISTORY = 60.0
"""Seconds after which a publisher no longer offers a message to new subscriptions. It offers each for at least half as
long, within its limit of memory."""


class Position(Value):
    """The state of one subscription at an orderly stop.

    Attributes:
        pattern: the subscription's MQTT filter or covey pattern.
        since: the Unix time from which it needs messages. That is before the stop, because messages may have been on
            their way then.
        spans: by publisher, the timestamp of the first handled message, and one more than that of the last.
    """

    pattern: str
    since: float
    spans: dict[UUID, tuple[int, int]]

    def has_handled(self, message: TopicMessage[Any]) -> bool:
        """Return whether a message that matches the pattern was handled before the stop."""
        start, stop = self.spans.get(message.sender.uuid, (0, 0))
        return start <= message.published < stop


def has_position(message: TopicMessage[Any]) -> bool:
    """Return whether a message's timestamp gives its place among those of its publisher.

    Kept values and last words have older timestamps, and the messages of plain sockets have none.
    """
    return bool(message.published) and not message.kept and not is_last_words(message)
