"""Tracks losses until the next message of the same topic and publisher reports them in `TopicMessage.missed`."""

from uuid import UUID

from msgspec.structs import replace

from .message import Messages

_MAX_TOPICS = 10_000
_MAX_TOPIC_LENGTH = 1000
"""Limits on the number and length of topics tracked separately. Other losses are reported by the next message on any
topic. Publishers choose the topics, so this bounds the memory at about 10 MB."""
_ANY = ("", None)


class Losses(dict[tuple[str, UUID | None], int]):
    """Counts of lost messages by topic and publisher."""

    def add(self, count: int, topic: str = "", publisher: UUID | None = None) -> None:
        """Count lost messages. Without a topic or publisher, the very next message reports them."""
        key = topic, publisher
        has_room = len(self) < _MAX_TOPICS and len(topic) <= _MAX_TOPIC_LENGTH
        if key not in self and not has_room:
            key = _ANY
        self[key] = self.get(key, 0) + count

    def add_all(self, messages: Messages) -> None:
        """Count dropped messages, including the losses that they were going to report."""
        for message in messages:
            self.add(1 + message.missed, message.topic, message.sender.uuid)

    def limit(self, count: int, topic: str, publisher: UUID) -> None:
        """Report at most `count` of the losses of a topic and publisher."""
        pending = self.pop((topic, publisher), 0)
        remaining = min(count, pending)
        if remaining:
            self[topic, publisher] = remaining

    def report(self, messages: Messages) -> Messages:
        """Return the messages with pending losses added to the first one of each topic and publisher."""
        messages = messages[:]  # Other subscriptions share the list.
        for at, message in enumerate(messages):
            if missed := self._take(message.topic, message.sender.uuid):
                messages[at] = replace(message, missed=message.missed + missed)
                if not self:
                    break
        return messages

    def _take(self, topic: str, publisher: UUID) -> int:
        """Remove and return the losses that a message reports, including those of an unknown topic or publisher."""
        return self.pop((topic, publisher), 0) + self.pop(("", publisher), 0) + self.pop(_ANY, 0)
