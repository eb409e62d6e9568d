"""Sealed messages: each frame separately (CURVE's MESSAGE), or all frames of a flush together (NOISE).

If frames are sealed separately, the flags inside the seal mark parts and commands. Spec: RFC 26, section "The MESSAGE
Command"; libzmq marks a command with flag 2.
"""

from collections.abc import Callable, Sequence
from typing import cast

from covey.errors import ProtocolError
from covey.security.mechanism import BufferFactory, Mechanism, Sealing

from .constants import COMMAND, LONG, MAX_FRAMES_PER_MESSAGE, MORE
from .frames import FrameDecoder, Message, encode_frame_header, split_frame
from .legacy import V1Decoder

Buffers = Sequence[bytes | bytearray | memoryview]
"""Data to send, in order. A `memoryview` is always the only buffer and is shared, so anything not sent immediately must
be copied.
"""


class SealedStream:
    """Encrypts each flush as records, and decrypts and decodes the records that arrive.

    Args:
        mechanism: encrypts and decrypts the records.
        get_buffer: returns the scratch buffer. Its contents are sent, copied or decoded before the next use.
    """

    __slots__ = ("_get_buffer", "_mechanism", "_retire_at")

    def __init__(self, mechanism: Mechanism, get_buffer: BufferFactory) -> None:
        self._mechanism = mechanism
        self._get_buffer = get_buffer
        self._retire_at: float | None = None

    def start(self, now: float) -> None:
        """Start the lifetime of the sending key."""
        if self._mechanism.key_lifetime:
            self._retire_at = now + self._mechanism.key_lifetime

    def receive(
        self, data: bytes | memoryview, decoder: FrameDecoder | V1Decoder, messages: list[Message], limit: int
    ) -> None:
        """Open `data`, and decode its contents and buffered data until `messages` has `limit` entries.

        Raises:
            ProtocolError: a record fails authentication; the messages before it have been appended.
        """
        broken: ProtocolError | None = None
        opened: list[memoryview] = []
        if len(data):
            try:
                self._mechanism.open_records(data, opened, self._get_buffer)
            except ProtocolError as error:
                broken = error
        if opened or decoder.at_limit:
            decoder.feed(opened[0] if opened else b"", messages, limit)
        if broken is not None:
            raise broken

    def seal(self, frames: Sequence[bytes]) -> Buffers:
        """Return the records of a flush."""
        return self._mechanism.seal_records(frames, self._get_buffer)

    def seal_command(self, frame: bytes) -> list[bytes]:
        """Return a command's records, in a new buffer: the shared one may hold data that is being decoded."""
        return [b"".join(self._mechanism.seal_records([frame]))]

    def next_timeout(self) -> float | None:
        """Return the time at which `handle_timeout` is due, or None."""
        return self._retire_at

    def handle_timeout(self, now: float) -> None:
        """Replace the sending key if it has expired."""
        if self._retire_at is not None and now >= self._retire_at:
            self._mechanism.retire_key()
            self._retire_at = now + self._mechanism.key_lifetime


SEAL_OVERHEAD = 33  # bytes that a CURVE MESSAGE adds to its content, RFC 26
INNER_COMMAND = 2
"""The flag that marks a command inside a sealed frame."""


def split_handshake(data: bytes, mechanism: Mechanism) -> tuple[bytes, bytes] | None:
    """Return (body, rest) of the handshake command at the start of `data`, or None if it is incomplete.

    Raises:
        ProtocolError: it is longer than the mechanism allows; or the mechanism protects the connection, and the
            frame's header was altered.
    """
    frame = split_frame(data, mechanism.max_command_size)
    if frame is not None and mechanism.sealing is not Sealing.NONE and data[0] & ~LONG != COMMAND:
        raise ProtocolError("a handshake frame is not a command")
    return frame


def seal_messages(mechanism: Mechanism, messages: Sequence[Message]) -> list[bytes | bytearray]:
    """Return buffers with the frames of `messages`, each sealed."""
    if set(map(type, messages)) == {bytes}:
        flags = bytes(len(messages))
        payloads = cast("Sequence[bytes]", messages)
    else:
        flags, payloads = _as_frames(messages)
    return [mechanism.seal_all(flags, payloads, encode_frame_header)]


def _as_frames(messages: Sequence[Message]) -> tuple[bytes, list[bytes]]:
    """Return the flags and payloads of all frames, in order."""
    flags: list[int] = []
    payloads: list[bytes] = []
    for message in messages:
        frames = [message] if isinstance(message, bytes) else message
        flags += [MORE] * (len(frames) - 1) + [0]
        payloads += frames
    return bytes(flags), payloads


class SealedFrames:
    """Opens sealed frames and assembles them into messages.

    Args:
        mechanism: opens the frames.
        on_command: as for `FrameDecoder`.
    """

    __slots__ = ("_mechanism", "_on_command", "_parts")

    def __init__(self, mechanism: Mechanism, on_command: Callable[[bytes, list[Message]], None]) -> None:
        self._mechanism = mechanism
        self._on_command = on_command
        self._parts: list[bytes] | None = None

    def open(self, sealed: list[Message], opened: list[Message]) -> None:
        """Open each of `sealed` and append complete messages to `opened`.

        Raises:
            Tampered: a frame fails authentication.
            ProtocolError: a message has too many parts, or a command has several.
        """
        flags = bytearray()
        payloads: list[bytes] = []
        try:
            self._mechanism.open_all(cast("list[bytes]", sealed), flags, payloads)
        finally:
            if self._parts is None and not any(flags):
                opened += payloads
            else:
                self._handle_frames(flags, payloads, opened)

    def _handle_frames(self, flags: bytearray, payloads: list[bytes], opened: list[Message]) -> None:
        """Process frames one by one: commands, parts of messages, and their last frames."""
        for flag, payload in zip(flags, payloads, strict=True):
            if flag & INNER_COMMAND:
                if flag & MORE:
                    raise ProtocolError("a command frame has the MORE bit set")
                self._on_command(payload, opened)
            elif flag & MORE:
                self._append_part(payload)
            elif self._parts is None:
                opened.append(payload)
            else:
                opened.append([*self._parts, payload])
                self._parts = None

    def _append_part(self, payload: bytes) -> None:
        if self._parts is None:
            self._parts = []
        elif len(self._parts) >= MAX_FRAMES_PER_MESSAGE:
            raise ProtocolError(f"a message has more than {MAX_FRAMES_PER_MESSAGE} frames")
        self._parts.append(payload)
