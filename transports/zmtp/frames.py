"""Encodes and decodes ZMTP 3.x frames. They are processed in bulk, because per-message work is slow in Python.

::

    flags(1)  bit 0 MORE, bit 1 LONG, bit 2 COMMAND
    size      1 byte, or 8 (network byte order) when LONG
    body

A message is `bytes` if it has one frame, and `list[bytes]` if it has several.

Spec: RFC 37, section "Framing".
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from io import BytesIO
from itertools import repeat
from struct import Struct
from typing import cast

from covey.errors import ProtocolError, Tampered

from .constants import COMMAND, LONG, MAX_FRAME_SIZE, MAX_FRAMES_PER_MESSAGE, MORE, SHORT_FRAME_MAX
from .runs import LONG_HEADER_SIZE, RUN_MIN, count_equal, layout_of, split_messages, split_run

Message = bytes | list[bytes]

_LONG_HEADER = Struct(">BQ")
_SHORT_HEADER_SIZE = 2
_LONG_SIZE = Struct(">Q")
_SHORT_HEADERS = tuple([tuple([bytes((flags, size)) for size in range(256)]) for flags in (0, MORE)])
_JOIN_LIMIT = 16 * 1024  # larger bodies are passed to the kernel directly, not copied into a batch
_RUN_BODY_MAX = 4096  # larger bodies are decoded one by one, without copying the data around them first
_MIN_RUN_BYTES = 256  # below this, decoding frame by frame is as fast as looking for a run
_RUN_RETRY = 128  # messages to decode one by one before looking for a run again
_SKIP_MIN = 1 << 20  # smaller frames are never skipped
_SKIP_START = 16  # bytes of a skipped frame that are delivered if it is the only one


class _Skipped(bytes):
    """An empty frame that is distinguished by object identity."""


SKIPPED: bytes = _Skipped()
"""Replaces the last frame of a message if there was no memory for it. It is preceded by the other frames or, in a
single-frame message, by the first 16 bytes of the skipped frame.
"""


@lru_cache(1024)
def encode_frame_header(size: int, flags: int = 0) -> bytes:
    """Return the header of a frame whose body has `size` bytes."""
    if size <= SHORT_FRAME_MAX:
        return bytes((flags, size))
    return _LONG_HEADER.pack(flags | LONG, size)


def encode_command(body: bytes) -> bytes:
    """Return a whole COMMAND frame."""
    return encode_frame_header(len(body), COMMAND) + body


def wire_size(message: Message) -> int:
    """Return how many bytes a message takes on an unsealed connection."""
    frames = (message,) if isinstance(message, bytes) else message
    return sum(len(frame) + (2 if len(frame) <= SHORT_FRAME_MAX else 9) for frame in frames)


def encode_messages(messages: Sequence[Message]) -> list[bytes]:
    """Return buffers that together contain the frames of `messages`.

    Small frames are joined in one buffer; large bodies are not copied.
    """
    first = messages[0]
    if len(messages) == 1:
        if type(first) is bytes:
            if (size := len(first)) < _JOIN_LIMIT:
                header = _SHORT_HEADERS[0][size] if size <= SHORT_FRAME_MAX else encode_frame_header(size)
                return [header + first]
        elif type(first) is list and sum(map(len, first)) < _JOIN_LIMIT:
            return [b"".join(encode_individually(messages))]
    if len(messages) < RUN_MIN:
        return _join_small(encode_individually(messages))
    if type(first) is bytes and len(first) < _JOIN_LIMIT and len({*map(len, messages)}) == 1:
        header = encode_frame_header(len(first))
        try:
            return [header + header.join(cast("Sequence[bytes]", messages))]
        except TypeError:
            pass  # Some messages have several frames.
    kinds = [*map(type, messages)]
    if kinds.count(bytes) == len(kinds):
        return _encode_columns([cast("Sequence[bytes]", messages)])
    if kinds.count(list) == len(kinds) and [*map(len, messages)].count(len(first)) == len(kinds):
        return _encode_columns([*zip(*cast("Sequence[list[bytes]]", messages), strict=True)])
    return _join_small(encode_individually(messages))


def _encode_columns(columns: list[Sequence[bytes]]) -> list[bytes]:
    """Encode messages with the same number of frames. Column n holds the nth frame of every message."""
    *heads, bodies = columns
    count = len(bodies)
    step = 2 * len(columns)
    sizes = [*map(len, bodies)]
    is_uniform = sizes[0] < _JOIN_LIMIT and sizes.count(sizes[0]) == count
    if is_uniform and all(len(head[0]) < _JOIN_LIMIT and head.count(head[0]) == count for head in heads):
        # The messages differ only in their last frame, as is typical within one topic.
        before = [encode_frame_header(len(head[0]), MORE) + head[0] for head in heads]
        prefix = b"".join((*before, encode_frame_header(sizes[0])))
        return [prefix.join((b"", *bodies))]
    out = [b""] * (step * count)
    for column, frames in enumerate(columns):
        more = MORE if column < len(heads) else 0
        sizes = [*map(len, frames)]
        if max(sizes) <= SHORT_FRAME_MAX:
            headers = map(_SHORT_HEADERS[more].__getitem__, sizes)
        else:
            headers = map(encode_frame_header, sizes, repeat(more))
        out[2 * column :: step] = headers
        out[2 * column + 1 :: step] = frames
    return _join_small(out)


def encode_individually(messages: Sequence[Message]) -> list[bytes]:
    """Return the header and the body of every frame, without copying any body."""
    out: list[bytes] = []
    for message in messages:
        frames = (message,) if isinstance(message, bytes) else message
        for frame in frames:
            size = len(frame)
            out += (
                _SHORT_HEADERS[MORE][size] if size <= SHORT_FRAME_MAX else encode_frame_header(size, MORE),
                frame,
            )
        out[-2] = _SHORT_HEADERS[0][size] if size <= SHORT_FRAME_MAX else encode_frame_header(size)
    return out


def _join_small(buffers: list[bytes]) -> list[bytes]:
    """Join adjacent small buffers; leave large ones unchanged."""
    if max(map(len, buffers)) < _JOIN_LIMIT:
        return [b"".join(buffers)]
    joined: list[bytes] = []
    small: list[bytes] = []
    for buffer in buffers:
        if len(buffer) < _JOIN_LIMIT:
            small.append(buffer)
            continue
        if small:
            joined.append(b"".join(small))
            small = []
        joined.append(buffer)
    if small:
        joined.append(b"".join(small))
    return joined


def split_frame(data: bytes, max_size: int) -> tuple[bytes, bytes] | None:
    """Return (body, rest) of the frame at the start of `data`, or None if it is incomplete.

    Raises:
        ProtocolError: its body is larger than `max_size`.
    """
    if len(data) < 2:
        return None
    begin = 2
    size = data[1]
    if data[0] & LONG:
        if len(data) < _LONG_HEADER.size:
            return None
        begin = _LONG_HEADER.size
        size = _LONG_SIZE.unpack_from(data, 1)[0]
    if size > max_size:
        raise ProtocolError(f"a frame of {size} bytes exceeds the limit of {max_size}")
    if len(data) < begin + size:
        return None
    return data[begin : begin + size], data[begin + size :]


class FrameDecoder:
    """Decodes bytes into complete messages, and passes commands to a callback in stream order.

    Args:
        on_command: called with (body, messages so far); may append a message for the command.
        max_size: largest frame body in bytes, -1 for no limit.
        is_sealed: each frame contains one sealed frame. Its header is not sealed, so a flag other than LONG shows that
            an attacker has tampered with it.
        skips: whether to deliver `SKIPPED` for a large last frame instead of raising MemoryError.
    """

    __slots__ = (
        "_body",
        "_body_flags",
        "_data",
        "_is_sealed",
        "_is_skipping",
        "_missing",
        "_on_command",
        "_parts",
        "_position",
        "_skips",
        "at_limit",
        "max_size",
    )

    def __init__(
        self,
        on_command: Callable[[bytes, list[Message]], None],
        max_size: int = -1,
        *,
        is_sealed: bool = False,
        skips: bool = False,
    ) -> None:
        self._skips = skips
        self._is_skipping = False  # whether the rest of a large frame is discarded
        self.max_size = max_size
        self._is_sealed = is_sealed
        self._on_command = on_command
        self._data: bytes | memoryview = b""  # fed but not decoded, from _position on
        self._position = 0
        self._parts: list[bytes] | None = None  # frames of a message that is not complete
        self._body = BytesIO()  # the start of a large frame that is not complete
        self._missing = 0  # bytes that this frame still needs
        self._body_flags = 0  # that frame's flags
        self.at_limit = False  # whether the last feed stopped at the message limit

    @property
    def is_between_messages(self) -> bool:
        """Whether all data is decoded, and the next byte begins a message."""
        return not (self._data or self._missing or self._parts)

    @property
    def buffered(self) -> int:
        """Number of bytes buffered until more data arrives or the owner accepts more messages."""
        return len(self._data) - self._position + self._body.tell()

    def feed(self, data: bytes | memoryview, messages: list[Message], limit: int) -> None:
        """Decode buffered data and `data` until `messages` has `limit` entries; buffer the rest.

        Args:
            data: any length; copied before return.
            messages: complete messages are appended here, including those before an error.
            limit: at least 1.

        Raises:
            ProtocolError: a frame is too large or violates ZMTP.
        """
        size = len(data)
        is_mid_message = self._data or self._missing or self._parts
        may_be_too_large = 0 <= self.max_size < size
        if size >= _SHORT_HEADER_SIZE and not is_mid_message and not may_be_too_large:
            # Most reads hold exactly one message.
            if data[0] == 0 and data[1] == size - _SHORT_HEADER_SIZE:
                messages.append(bytes(data[_SHORT_HEADER_SIZE:]))
                return
            is_long = data[0] == LONG and size > LONG_HEADER_SIZE and len(messages) < limit
            if is_long and _LONG_SIZE.unpack_from(data, 1)[0] == size - LONG_HEADER_SIZE:
                messages.append(bytes(data[LONG_HEADER_SIZE:]))
                return
            if size <= _RUN_BODY_MAX and not self._is_sealed and len(messages) < limit:
                data = bytes(data)
                used = split_messages(data, 0, messages, 1, size)
                if used == size:
                    return
                data = data[used:]
                size -= used
        if self._position >= len(self._data):
            self._data = data
            self._position = 0
        elif size:
            self._data = bytes(self._data[self._position :]) + bytes(data)
            self._position = 0
        if self._missing and not self._continue_body(messages):
            return
        while len(messages) < limit and self._decode_some(messages, limit):
            pass
        self.at_limit = len(messages) >= limit and self._position < len(self._data)
        self._buffer_remainder()

    def _buffer_remainder(self) -> None:
        """Copy the remaining data, because the caller's buffer will be overwritten."""
        if self._position >= len(self._data):
            self._data = b""
            self._position = 0
        elif type(self._data) is not bytes:
            self._data = bytes(self._data[self._position :])
            self._position = 0

    def _decode_some(self, messages: list[Message], limit: int) -> bool:
        """Decode a run of messages with the same layout, or some frames; return False if no complete frame remains."""
        data = self._data
        before = self._position
        left = len(data) - before
        if left < _SHORT_HEADER_SIZE:
            return False
        if left >= _MIN_RUN_BYTES and self._parts is None and self._decode_run(messages, limit):
            return True
        if type(data) is not bytes and (left <= _RUN_BODY_MAX or not _is_large(data, before)):
            self._data = bytes(data[before:])
            self._position = 0
            before = 0
        self._decode_frames(messages, limit)
        return self._position > before and not self._missing

    def _decode_run(self, messages: list[Message], limit: int) -> bool:
        """Decode messages with the same layout together: compare their headers by columns, and split them in C."""
        data = self._data
        position = self._position
        layout = layout_of(data, position, self.max_size if self.max_size >= 0 else _RUN_BODY_MAX)
        if layout is None:
            return False
        if self._is_sealed and len(layout) > 1:
            return False
        stride = sum(map(sum, layout))
        count = min((len(data) - position) // stride, limit - len(messages))
        if count < RUN_MIN:
            return False
        if type(data) is not bytes:
            data = bytes(data[position:])
            self._data = data
            self._position = 0
            position = 0
        first_header = data[position : position + layout[0][0]]
        if not data.startswith(first_header, position + (RUN_MIN - 1) * stride):
            return False
        count = count_equal(data, position, layout, stride, count)
        if count < RUN_MIN:
            return False
        messages += split_run(data, position, layout, stride, count)
        self._position = position + count * stride
        return True

    def _decode_frames(self, messages: list[Message], limit: int) -> None:
        """Decode frames one by one, until it is time to look for a run, or none is complete."""
        data = self._data
        position = self._position
        parts = self._parts
        end = len(data)
        max_body_size = self.max_size if self.max_size >= 0 else MAX_FRAME_SIZE
        stop_at = min(limit, len(messages) + _RUN_RETRY)
        is_bytes = type(data) is bytes
        unusual = 0xFF & ~LONG if self._is_sealed else 0xFF & ~(LONG | MORE)
        can_split = is_bytes and parts is None and not self._is_sealed
        if can_split and max_body_size >= SHORT_FRAME_MAX:
            count = stop_at - len(messages)
            position = split_messages(cast("bytes", data), position, messages, count, max_body_size)
        while len(messages) < stop_at and position < end:
            flags = data[position]
            begin = position + (LONG_HEADER_SIZE if flags & LONG else _SHORT_HEADER_SIZE)
            if begin > end:
                break
            size = _LONG_SIZE.unpack_from(data, position + 1)[0] if flags & LONG else data[position + 1]
            if size > max_body_size:
                self._raise_too_large(size)
            after = begin + size
            if after > end:
                position = self._begin_body(flags, size, begin)
                break
            body = cast("bytes", data[begin:after] if is_bytes else bytes(data[begin:after]))
            position = after
            if flags & unusual or len(parts or ()) >= MAX_FRAMES_PER_MESSAGE:
                self._position = position
                self._handle_frame(flags, body, messages)
                parts = self._parts
            elif flags & MORE:
                if parts is None:
                    parts = []
                    self._parts = parts
                parts.append(body)
            elif parts is None:
                messages.append(body)
            else:
                parts.append(body)
                messages.append(parts)
                self._parts = None
                parts = None
        self._position = position

    def _begin_body(self, flags: int, size: int, begin: int) -> int:
        """Buffer the start of a frame. Allocate only for received data, never for the size that the header claims."""
        self._check_sealed(flags)
        self._missing = size - self._body.write(self._data[begin:])
        self._body_flags = flags
        return len(self._data)

    def _continue_body(self, messages: list[Message]) -> bool:
        """Add data to an incomplete large frame; return False if it is still incomplete."""
        piece = self._data[: self._missing]
        if not self._is_skipping:
            self._append_body(piece)
        self._position = len(piece)
        self._missing -= len(piece)
        if self._missing:
            self._data = b""
            self._position = 0
            return False
        # `getvalue` makes no copy, so a large frame needs its memory only once.
        body = SKIPPED if self._is_skipping else self._body.getvalue()
        self._body = BytesIO()
        self._is_skipping = False
        self._handle_frame(self._body_flags, body, messages)
        return True

    def _append_body(self, piece: bytes | memoryview) -> None:
        """Store a piece of a large frame, or begin to skip the frame."""
        stored = self._body.tell()
        is_long_enough = stored >= _SKIP_START and stored + self._missing >= _SKIP_MIN
        if not self._skips or self._body_flags != LONG or not is_long_enough:
            self._body.write(piece)
            return
        start = bytes(self._body.getbuffer()[:_SKIP_START])  # A buffer that fails to grow loses its content.
        try:
            self._body.write(piece)
        except MemoryError:
            self._body = BytesIO()
            self._is_skipping = True
            self._parts = self._parts or [start]

    def _handle_frame(self, flags: int, body: bytes, messages: list[Message]) -> None:
        """Process one frame: a command, a part of a message, or its last frame."""
        self._check_sealed(flags)
        if flags & COMMAND:
            if flags & MORE:
                raise ProtocolError("a command frame has the MORE bit set")
            self._on_command(body, messages)
            return
        if flags & MORE:
            if self._parts is None:
                self._parts = [body]
                return
            if len(self._parts) >= MAX_FRAMES_PER_MESSAGE:
                raise ProtocolError(f"a message has more than {MAX_FRAMES_PER_MESSAGE} frames")
            self._parts.append(body)
        elif self._parts is None:
            messages.append(body)
        else:
            self._parts.append(body)
            messages.append(self._parts)
            self._parts = None

    def _check_sealed(self, flags: int) -> None:
        if self._is_sealed and flags & ~LONG:
            raise Tampered(f"a sealed frame has flags {flags:#04x}: it was altered or inserted")

    def _raise_too_large(self, size: int) -> None:
        if self._is_sealed and size > MAX_FRAME_SIZE:
            raise Tampered(f"a sealed frame of {size} bytes: its header was altered")
        limit = f"over maxmsgsize {self.max_size}" if self.max_size >= 0 else "more than any machine can hold"
        raise ProtocolError(f"a frame of {size} bytes, {limit}")


def _is_large(data: bytes | memoryview, position: int) -> bool:
    """Whether one of the next two frames is large, so that the data should not be copied first."""
    for _ in range(2):
        if len(data) - position < LONG_HEADER_SIZE:
            return False
        if data[position] & LONG:
            return bool(_LONG_SIZE.unpack_from(data, position + 1)[0] > _RUN_BODY_MAX)
        position += _SHORT_HEADER_SIZE + data[position + 1]
    return False
