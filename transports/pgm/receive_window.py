"""Reorders the packets from one source and decodes their messages.

`expected` is the next sequence to deliver, `lead` the highest one known. Packets after a missing one are buffered. A
lost packet is stored as None, so that the loss is reported in order.
"""

from typing import Final, cast

from msgspec import Struct

from . import constants as c
from .framing import Message, Unpacker
from .options import Fragment
from .packet import Data
from .settings import ReceiverSettings

_MAX_FRAGMENTS: Final = 64
"""Maximum number of packets of one fragmented APDU (OpenPGM: 16)."""
_MAX_FRAGMENTED_APDU: Final = 65_536
"""Maximum size in bytes of one fragmented APDU (OpenPGM: 65 535)."""


class Fragmented(Struct):
    """The TSDU of one fragment, buffered until it is next in order."""

    tsdu: bytes
    fragment: Fragment

    def __len__(self) -> int:
        return len(self.tsdu)


def as_item(data: Data) -> bytes | Fragmented:
    """Return the TSDU of a data packet, with its position if it is a fragment.

    Raises:
        PgmError: an option is malformed.
    """
    fragment = Fragment.find(data.options)
    if fragment is None:
        return data.tsdu
    if fragment.offset == 0 and fragment.size == len(data.tsdu):
        return data.tsdu  # This fragment is the whole message.
    return Fragmented(data.tsdu, fragment)


class FragmentJoiner:
    """Reassembles the fragments of one APDU (OPT_FRAGMENT), in order.

    libzmq never sends fragments, and crashes if it receives one.
    """

    def __init__(self) -> None:
        self._parts: list[bytes] = []
        self._size = 0

    @property
    def is_empty(self) -> bool:
        """Whether no APDU is being reassembled."""
        return not self._parts

    def clear(self) -> None:
        """Drop an incomplete APDU."""
        self._parts = []
        self._size = 0

    def add(self, piece: Fragmented) -> bytes | None:
        """Add the next fragment; return the APDU once it is complete.

        Raises:
            ValueError: the fragment is out of order or too large.
        """
        fragment = piece.fragment
        if fragment.offset == 0:
            self.clear()
        is_next = fragment.offset == self._size and piece.tsdu
        fits = self._size + len(piece) <= fragment.size <= _MAX_FRAGMENTED_APDU
        if not is_next or not fits or len(self._parts) >= _MAX_FRAGMENTS:
            self.clear()
            raise ValueError("fragment out of place")
        self._parts.append(piece.tsdu)
        self._size += len(piece)
        if self._size < fragment.size:
            return None
        apdu = b"".join(self._parts)
        self.clear()
        return apdu


Item = bytes | Fragmented | None
_HEAD = c.FRAMING_HEAD_SIZE
_WHOLE = {bytes}
"""The set of item types when there are no fragments and no lost packets."""


class ReceiveWindow:
    """The receive window for one source."""

    def __init__(self, first: int, settings: ReceiverSettings) -> None:
        """Start with `first` as the next sequence to deliver."""
        self._settings = settings
        self._unpacker = Unpacker(settings.max_message)
        self._joiner = FragmentJoiner()
        self._stored: dict[int, Item] = {}
        self.byte_count = 0
        """Total size of the buffered packets."""
        self.expected = first
        self.lead = first - 1
        self.losses: list[tuple[int, int, int]] = []
        """(first, count, messages delivered before it) for lost packets that delivery has reached."""
        self.lost = 0

    def __len__(self) -> int:
        return len(self._stored)

    def __contains__(self, sequence: int) -> bool:
        return sequence < self.expected or sequence in self._stored

    @property
    def is_plain(self) -> bool:
        """Whether the next in-order packets can be delivered directly."""
        return not self._stored and self.expected > self.lead and self._joiner.is_empty

    @property
    def resyncs(self) -> int:
        """How often the stream was invalid."""
        return self._unpacker.resyncs

    def pop_messages(self) -> list[Message]:
        """Remove and return the complete messages."""
        messages = self._unpacker.messages
        if messages:
            self._unpacker.messages = []
        return messages

    def accept_run(self, data: bytes, start: int, count: int) -> None:
        """Deliver the stream bytes of the next `count` packets; only when `is_plain`."""
        self.expected += count
        self.lead = self.expected - 1
        self._unpacker.feed(data, start)

    def store_run(self, tsdus: list[bytes]) -> int:
        """Store the packets after `lead`, and return their size in bytes; only while an earlier one is missing."""
        first = self.lead + 1
        self.lead += len(tsdus)
        self._stored.update(zip(range(first, self.lead + 1), tsdus, strict=True))
        byte_count = sum(map(len, tsdus))
        self.byte_count += byte_count
        return byte_count

    def accept(self, sequence: int, item: Item) -> None:
        """Add a missing packet, at most `lead`; None marks it as lost."""
        self._stored[sequence] = item
        if item is not None:
            self.byte_count += len(item)
        self._advance()

    def accept_all(self, tsdus: dict[int, bytes]) -> int:
        """Add missing packets, at most `lead`, and return their size in bytes."""
        self._stored.update(tsdus)
        byte_count = sum(map(len, tsdus.values()))
        self.byte_count += byte_count
        self._advance()
        return byte_count

    def _advance(self) -> None:
        """Deliver the stored packets that are next in order."""
        stored = self._stored
        sequence = self.expected
        items: list[Item] = []
        while sequence in stored:
            items.append(stored.pop(sequence))
            sequence += 1
        if items:
            self.byte_count -= sum(len(item) for item in items if item is not None)
            self.expected = sequence
            self._deliver(items)

    def lose_before(self, sequence: int) -> None:
        """Mark all missing packets before `sequence` as lost; it must be at most lead + 1."""
        if sequence <= self.expected:
            return
        for stored in self._stored_before(sequence):
            if self.expected < stored:
                self._lose(stored)
                self._advance()
        if self.expected < sequence:
            self._lose(sequence)
        self._advance()

    def _stored_before(self, sequence: int) -> list[int]:
        """Return the stored sequences before `sequence`, in order.

        A window can be large, so this picks the faster of two methods.
        """
        stored = self._stored
        if sequence - self.expected < len(stored):
            return [number for number in range(self.expected, sequence) if number in stored]
        return sorted(number for number in stored if number < sequence)

    def _lose(self, until: int) -> None:
        self._report(self.expected, until - self.expected)
        self.expected = until
        self._unpacker.leave()
        self._joiner.clear()

    def _report(self, first: int, count: int) -> None:
        self.lost += count
        losses = self.losses
        position = len(self._unpacker.messages)
        if losses:
            last_first, last_count, last_position = losses[-1]
            if last_first + last_count == first and last_position == position:
                losses[-1] = (last_first, last_count + count, position)
                return
        losses.append((first, count, position))

    def limit_of(self, byte_count: int) -> int:
        """Return the sequence before which to abandon missing packets, to release at least `byte_count` if possible."""
        sequence = self.expected
        for sequence in sorted(self._stored):
            item = self._stored[sequence]
            if item is not None:
                byte_count -= len(item)
            if byte_count <= 0:
                break
        return sequence + 1

    def overflow(self) -> int | None:
        """Return the sequence before which to abandon missing packets if too much is buffered, else None."""
        settings = self._settings
        if len(self._stored) <= settings.window_packets and self.byte_count <= settings.window_octets:
            return None
        for sequence in range(self.expected, self.expected + len(self._stored)):
            if sequence in self._stored:
                return sequence
        return min(self._stored)

    def jump(self, sequence: int) -> None:
        """Abandon all packets before `sequence`, which is far ahead, and expect it next."""
        self.lose_before(self.lead + 1)
        self._lose(sequence)
        self.lead = sequence - 1

    def retract(self, lead: int) -> None:
        """Drop stored packets newer than `lead`, which were never sent."""
        lead = max(lead, self.expected - 1)
        if lead < self.lead:
            for sequence in [number for number in self._stored if number > lead]:
                self.byte_count -= len(self._stored.pop(sequence) or b"")
            self.lead = lead

    def rewind_to(self, sequence: int) -> None:
        """Rewind the window so that `sequence`, which is far behind, is expected next."""
        self._stored.clear()
        self.byte_count = 0
        self.expected = sequence
        self.lead = sequence - 1
        self._unpacker.leave()
        self._joiner.clear()

    def _deliver(self, items: list[Item]) -> None:
        """Decode consecutive items, the last of which is before `expected`."""
        if self._joiner.is_empty and set(map(type, items)) == _WHOLE:
            tsdus = cast("list[bytes]", items)
            if min(map(len, tsdus)) >= _HEAD:
                self._feed([tsdu[_HEAD:] for tsdu in tsdus], _first_boundary(tsdus))
                return
        parts: list[bytes] = []
        size = 0
        start = -1
        first = self.expected - len(items)
        for index, item in enumerate(items):
            if isinstance(item, bytes):
                tsdu: bytes | None = item
                self._joiner.clear()
            elif item is None:
                self._feed(parts, start)
                parts = []
                size = 0
                start = -1
                self._report(first + index, 1)
                self._unpacker.leave()
                self._joiner.clear()
                continue
            else:
                tsdu = self._join(item)
            if tsdu is None or len(tsdu) < _HEAD:
                if tsdu:
                    self._feed(parts, start)
                    parts = []
                    size = 0
                    start = -1
                    self._unpacker.leave()
                continue
            if start < 0:
                offset = (tsdu[0] << 8) | tsdu[1]
                if offset != c.NO_BOUNDARY and offset <= len(tsdu) - _HEAD:
                    start = size + offset
            parts.append(tsdu[_HEAD:])
            size += len(tsdu) - _HEAD
        self._feed(parts, start)

    def _feed(self, parts: list[bytes], start: int) -> None:
        if parts:
            self._unpacker.feed(b"".join(parts) if len(parts) > 1 else parts[0], start)

    def _join(self, item: Fragmented) -> bytes | None:
        try:
            return self._joiner.add(item)
        except ValueError:
            self._unpacker.leave()
            return None


def _first_boundary(tsdus: list[bytes]) -> int:
    """Return where the first message starts in the joined stream bytes of TSDUs, or -1."""
    filled = 0
    for tsdu in tsdus:
        offset = (tsdu[0] << 8) | tsdu[1]
        size = len(tsdu) - _HEAD
        if offset <= size:
            return filled + offset
        filled += size
    return -1
