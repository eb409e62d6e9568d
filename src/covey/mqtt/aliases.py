"""Numbers in place of topics, for clients of MQTT 5 that accept them to save octets (3.3.2.3.4). No I/O."""

from __future__ import annotations

from .messages import Batch
from .packets import ALIAS, encode_property

MOST_ALIASES = 1000


class TopicAliases:
    """The numbers that a broker gives to the first topics of a connection.

    Args:
        most: how many the client accepts.
    """

    def __init__(self, most: int) -> None:
        self._most = min(most, MOST_ALIASES)
        self._numbers: dict[str, int] = {}
        self._told = ""
        """A topic whose number stands in the latest message."""

    def shorten(self, batch: Batch, payload: bytes) -> Batch:
        """Return one of the messages as it is sent next; call `was_sent` after that."""
        topic, self._told = batch.topic, ""
        number = self._numbers.get(topic)
        if number is None:
            if len(self._numbers) >= self._most:
                return batch.with_payloads([payload])
            number, self._told = len(self._numbers) + 1, topic
        else:
            topic = ""
        properties = encode_property(ALIAS, number) + batch.properties
        return Batch(topic, [payload], batch.qos, properties=properties, expires=batch.expires)

    def was_sent(self) -> None:
        """Use the number of the latest message's topic from now on, as the client has read it."""
        if self._told:
            self._numbers[self._told] = len(self._numbers) + 1
            self._told = ""
