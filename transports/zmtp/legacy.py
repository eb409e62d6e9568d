"""ZMTP 1.0 framing, as used by libzmq 2.

::

    length   1 byte (1..254), or FF and 8 bytes in network byte order; counts flags and body
    flags    bit 0 MORE, the others reserved
    body

Spec: RFC 13.
"""

from collections.abc import Sequence
from struct import Struct

from covey.errors import ProtocolError

from .constants import MAX_FRAME_SIZE, MAX_FRAMES_PER_MESSAGE, MORE, SHORT_FRAME_MAX
from .frames import Message

_LONG = 0xFF
_LONG_HEADER = Struct(">BQB")
_LONG_SIZE = Struct(">Q")


def encode_v1(messages: Sequence[Message]) -> list[bytes]:
    """Return one buffer with the frames of `messages`."""
    out: list[bytes] = []
    for message in messages:
        frames = [message] if isinstance(message, bytes) else message
        for index, frame in enumerate(frames):
            flags = MORE if index < len(frames) - 1 else 0
            size = len(frame) + 1
            out.append(bytes((size, flags)) if size < _LONG else _LONG_HEADER.pack(_LONG, size, flags))
            out.append(frame)
    return [b"".join(out)]


def v1_overhead(message: Message) -> int:
    """Return how many more bytes a message takes than in ZMTP 2 and 3."""
    frames = [message] if isinstance(message, bytes) else message
    total = 0
    for frame in frames:
        v1_header_size = 2 if len(frame) + 1 < _LONG else 10
        v3_header_size = 2 if len(frame) <= SHORT_FRAME_MAX else 9
        total += v1_header_size - v3_header_size
    return total


def split_v1(data: bytes | bytearray, at: int, max_size: int) -> tuple[int, bytes, int] | None:
    """Return (flags, body, end) of the frame at `at`, or None if it is incomplete.

    Raises:
        ProtocolError: its body is larger than `max_size` (-1 for no limit), or it has no flags.
    """
    if at >= len(data):
        return None
    size = data[at]
    begin = at + 1
    if size == _LONG:
        if len(data) - at < _LONG_HEADER.size - 1:
            return None
        size = _LONG_SIZE.unpack_from(data, at + 1)[0]
        begin = at + 9
    if size == 0:
        raise ProtocolError("a ZMTP 1.0 frame has no flags")
    if size - 1 > MAX_FRAME_SIZE or 0 <= max_size < size - 1:
        raise ProtocolError(f"a frame of {size - 1} bytes, over maxmsgsize {max_size}")
    end = begin + size
    if end > len(data):
        return None
    return data[begin], bytes(memoryview(data)[begin + 1 : end]), end


class V1Decoder:
    """Decodes bytes into complete messages; the counterpart of `FrameDecoder` for ZMTP 1.0."""

    __slots__ = ("_data", "_parts", "at_limit", "max_size")

    def __init__(self, max_size: int = -1) -> None:
        self.max_size = max_size
        self.at_limit = False
        self._data = bytearray()
        self._parts: list[bytes] = []

    @property
    def buffered(self) -> int:
        """Number of bytes buffered until more data arrives or the owner accepts more messages."""
        return len(self._data)

    def feed(self, data: bytes | memoryview, messages: list[Message], limit: int) -> None:
        """Decode buffered data and `data` until `messages` has `limit` entries; buffer the rest.

        Raises:
            ProtocolError: a frame is too large or violates ZMTP 1.0.
        """
        self._data += data
        position = 0
        while len(messages) < limit and (frame := split_v1(self._data, position, self.max_size)) is not None:
            flags, body, position = frame
            self._handle_frame(flags, body, messages)
        del self._data[:position]
        self.at_limit = len(messages) >= limit and bool(self._data)

    def _handle_frame(self, flags: int, body: bytes, messages: list[Message]) -> None:
        if flags & MORE:
            if len(self._parts) >= MAX_FRAMES_PER_MESSAGE:
                raise ProtocolError(f"a message has more than {MAX_FRAMES_PER_MESSAGE} frames")
            self._parts.append(body)
        elif self._parts:
            messages.append([*self._parts, body])
            self._parts = []
        else:
            messages.append(body)
