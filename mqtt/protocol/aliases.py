"""Topic aliases, which save bandwidth for MQTT 5 clients that accept them (3.3.2.3.4). No I/O."""

from .messages import Batch
from .packets import ALIAS, encode_property

MAX_ALIASES = 1000
_MAX_TOPIC = 256
"""Maximum length of a topic that gets an alias. This bounds the memory used per connection."""


class TopicAliases:
    """Assigns aliases to the first topics that are sent on a connection.

    Args:
        limit: the number of aliases that the client accepts.
    """

    def __init__(self, limit: int) -> None:
        self._limit = min(limit, MAX_ALIASES)
        self._numbers: dict[str, int] = {}
        self._introduced = ""
        """The topic whose alias the latest message introduces."""

    def shorten(self, batch: Batch, payload: bytes) -> Batch:
        """Return one message with its topic alias applied; call `mark_sent` after sending it."""
        topic = batch.topic
        self._introduced = ""
        number = self._numbers.get(topic)
        if number is None:
            if len(self._numbers) >= self._limit or len(topic) > _MAX_TOPIC:
                return batch.with_payloads([payload])
            number = len(self._numbers) + 1
            # The alias counts only after `mark_sent`, because the message may turn out too large for the client.
            self._introduced = topic
        else:
            topic = ""  # The client knows the alias.
        properties = encode_property(ALIAS, number) + batch.properties
        return Batch(topic, [payload], batch.qos, properties=properties, expires=batch.expires)

    def mark_sent(self) -> None:
        """Start using the alias that the latest message introduced."""
        if self._introduced:
            self._numbers[self._introduced] = len(self._numbers) + 1
            self._introduced = ""
