"""Bounds-checked reading of fields from received messages."""

from functools import lru_cache
from uuid import UUID

from covey.errors import ProtocolError


class Fields:
    """Reads fields in order, with numbers in network byte order. Each length is checked against the remaining bytes.

    Args:
        data: the encoded message.
        what: the kind of message, for error messages.
        at: offset of the first field.
    """

    __slots__ = ("_at", "_data", "_end", "_what")

    def __init__(self, data: bytes, what: str, at: int = 0) -> None:
        self._data = data
        self._end = len(data)
        self._what = what
        self._at = at

    @property
    def left(self) -> int:
        """Number of remaining bytes."""
        return self._end - self._at

    def take(self, size: int) -> bytes:
        """Return the next `size` bytes. Like all methods, it raises ProtocolError if fewer are left."""
        at = self._at
        end = at + size
        self._at = end
        if end > self._end:
            raise self._too_short()
        return self._data[at:end]

    def _too_short(self) -> ProtocolError:
        return ProtocolError(f"{self._what} ends at byte {self._end}, but a field extends to {self._at}")

    def number(self, size: int) -> int:
        """Return an unsigned number of `size` bytes."""
        return int.from_bytes(self.take(size), "big")

    def count(self, size: int, limit: int) -> int:
        """Read a `size`-byte count of the entries or bytes that follow.

        Raises:
            ProtocolError: the count exceeds `limit`.
        """
        at = self._at
        end = at + size
        self._at = end
        if end > self._end:
            raise self._too_short()
        count = int.from_bytes(self._data[at:end], "big")
        if count > limit:
            raise ProtocolError(f"{self._what} has a count of {count}; at most {limit} is allowed")
        return count

    def text(self, size: int = 1, limit: int = 1 << 32) -> str:
        """Read a UTF-8 string of at most `limit` bytes, preceded by a `size`-byte length.

        Raises:
            ProtocolError: the string is too long or not UTF-8.
        """
        at = self._at
        if size == 1 and at < self._end and limit > 255:  # This is a fast path for the usual case.
            at += 1
            length = self._data[at - 1]
        else:
            length = self.count(size, limit)
            at = self._at
        end = at + length
        self._at = end
        if end > self._end:
            raise self._too_short()
        try:
            return self._data[at:end].decode()
        except UnicodeDecodeError as error:
            raise ProtocolError(
                f"{self._what} has a string that is not valid UTF-8: {error.reason}"
            ) from None


@lru_cache(2048)
def uuid_of(raw: bytes) -> UUID:
    """Return the UUID with these bytes. Creating one is slow, and so is comparing two that are merely equal."""
    return UUID(bytes=raw)
