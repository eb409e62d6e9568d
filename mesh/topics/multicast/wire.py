"""The datagrams of a feed, and the frames that control it. Integers are in network byte order.

::

    datagrams
    data       feed(4) number(8) flags(1) piece                 a piece of a record
    heartbeat  feed(4) number(8) flags(1) ack_mark(8) published(8) epoch(2) proof    `number`: the next data datagram
    probe      feed(4) number(8) flags(1) zeros                 as large as a data datagram can be

    record     epoch(2) content                                 in a protected mesh, the content is sealed
    content    completed(8) waiting(4) bytes                    the bytes of all records form a stream of ZMTP frames

    from the publisher, ahead of queued frames
    OFFER   48  member(4) feed(4) size(2)                       join the group; datagrams have up to `size` bytes
    KEY     50  epoch(2) number(8) completed(8) keys            starts an epoch, or the feed, at that datagram
    REPAIR  51  datagrams
    POLL    52                                                  requests a REPORT
    MUTE    58                                                  stop listening and reporting; REST and STOP follow
    MOVE    59  group(4)                                        listen to the group of this identifier from now on

    from the publisher, in order
    AFTER   53  frames(8)                                       what follows waits for that many frames of the feed
    GO      54                                                  the feed may pass its next FENCE for this member
    REST    56  first(8), and further parts                     frames of the feed, for a member that is leaving it
    STOP    57                                                  the membership has ended

    in the feed
    FENCE   55  member(4) ...                                   these members wait for GO

    from the subscriber
    REPORT  49  member(4) status(1) received(8) heard(8) window(2) [first(8) count(2)] ...
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from functools import lru_cache
from operator import itemgetter
from struct import Struct
from typing import Final

import msgspec

from ..wire import Kind

PORT: Final = 5668
"""The UDP port of all feeds. On the beacon's port, every node on a member's machine would receive them."""
MAX_DATAGRAM_SIZE = 1472
MIN_DATAGRAM_SIZE = 512
MAX_PIECES: Final = 44
"""Maximum datagrams per record, which Linux sends and receives with one system call."""
MIN_WINDOW = 2 * MAX_PIECES
MAX_WINDOW = 2048
"""Bounds of the window: the datagrams in flight or in a member's socket buffer."""
MAX_NUMBER: Final = 1 << 63
"""No feed reaches this datagram number."""
MAX_AHEAD: Final = 8192
"""Maximum datagrams that a member buffers while it waits for a repair or a key."""

# Flags of a datagram.
FIRST = 1  # It begins a record.
LAST = 2  # It ends a record.
ASK = 4  # It requests a report.
HEARTBEAT = 8  # Like PROBE, it carries no data.
PROBE = 16

EPOCH_SIZE: Final = 2
"""An epoch ends whenever the members change, so a former member stops at the first record that is not meant for it."""

DATAGRAM = Struct("!IQB")
NUMBER: Final = slice(4, 12)
"""The place of the number in a datagram."""
HEARTBEAT_BODY = Struct("!QQ2s")
RECORD = Struct("!QI")
"""Messages that are complete at the end of this record, and messages that were published but are not."""
OFFER = Struct("!BIIH")
KEY = Struct("!B2sQQ")
MOVE = Struct("!BI")
MEMBER = Struct("!I")
_REPORT = Struct("!BIBQQH")
_GAP = Struct("!QH")


class Status(enum.IntEnum):
    """Why a member sends a report. Any status but OK and POLLED is a request to leave the feed."""

    OK = 0
    POLLED = 1
    CANNOT_JOIN = 2
    FORGED = 3
    OVERFLOW = 4


_STATUSES: Final = (*Status, *[Status.CANNOT_JOIN] * (256 - len(Status)))
"""The status for each value of its byte. An unknown one means that the member leaves."""


class Report(msgspec.Struct, frozen=True, gc=False):
    """A REPORT frame.

    Attributes:
        received: the member has verified all datagrams before this one.
        heard: the number after the highest one received by multicast; 0 before the first probe.
        window: the number of datagrams that fit into its socket buffer.
        gaps: the first number and the length of each new run of missing datagrams.
    """

    member: int
    status: Status
    received: int = 0
    heard: int = 0
    window: int = 0
    gaps: Sequence[tuple[int, int]] = ()

    def encode(self) -> bytes:
        """Return the frame."""
        head = _REPORT.pack(Kind.REPORT, self.member, self.status, self.received, self.heard, self.window)
        return head + b"".join(_GAP.pack(*gap) for gap in self.gaps)

    @classmethod
    def decode(cls, frame: bytes) -> Report:
        """Decode a frame. Raises struct.error if it is malformed. An unknown status means that the member leaves."""
        _, member, status, received, heard, window = _REPORT.unpack_from(frame)
        gaps = [*_GAP.iter_unpack(frame[_REPORT.size :])] if len(frame) > _REPORT.size else []
        return cls(member, _STATUSES[status], received, heard, window, gaps)


@lru_cache(256)
def slicer(size: int, count: int, skip: int = 0) -> Callable[[memoryview], tuple[memoryview, ...]]:
    """Return a function that cuts out two or more parts of `size` bytes, each without its first `skip` bytes."""
    return itemgetter(*[slice(at + skip, at + size) for at in range(0, count * size, size)])


def group_of(feed: int, family: int = 4) -> str:
    """Return the multicast group of a feed for an IP version."""
    if family == 4:
        return f"239.254.{feed >> 8 & 255}.{feed & 255}"
    return f"ff12::c0:{feed & 0xFFFF:x}"
