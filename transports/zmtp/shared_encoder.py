"""Encodes a batch once for many connections, for publishers whose subscribers get the same messages."""

from collections.abc import Sequence

from .frames import Message, encode_messages


class SharedEncoder:
    """Caches the last batch, and returns the same buffers if it gets the same batch again.

    Comparing batches is fast: the same objects are compared by address, and others usually differ at the first one.
    """

    __slots__ = ("_buffers", "_messages")

    def __init__(self) -> None:
        self._messages: list[Message] = []
        self._buffers: list[bytes] = []

    def encode(self, messages: Sequence[Message]) -> list[bytes]:
        """Return buffers with the frames of `messages`, as `encode_messages` does."""
        if messages != self._messages:
            self._messages = list(messages)
            self._buffers = encode_messages(messages)
        return list(self._buffers)
