"""The frames that covey nodes exchange for topics. `docs/wire/topics.md` specifies them.

Both ends announce these frames in their handshake (`PROPERTY`). Other subscribers, such as libzmq, subscribe to
prefixes and get each message as two frames, topic and data. Frames marked * require `ACKS_PROPERTY` at both ends.
Frames marked + require `NUMBERS_PROPERTY`. Kinds 48 to 63 belong to multicast (`multicast/wire.py`).

::

    from the publisher; integers are in network byte order
    MESSAGE    2  length(2) topic time(8) encoding(1) data      data of 16 KiB or more is a second frame
    BLOCK     12  length(2) topic encoding(1) begin(8) size(4)  consecutive messages of one size; times are
                  times(8 each) data                            nanoseconds since `begin`
    BUNDLE    40  count(4) MessagePack                          small messages of any topics (`bundle.py`)
    KEPT       3  subscription(4) MESSAGE                       a kept value
    RECENT    10  subscription(4) MESSAGE or BLOCK              from the replay buffer
    NUMBERED+ 43  number(8) KEPT or RECENT                      with the number of its last message (`numbers.py`)
    NUMBERS+  44  subscription(4) reason(1) last(1) MessagePack by topic, the number up to which nothing will follow
    EVICTED+  45  number(8) topic                               the topic's last number; it starts again from 1
    WILL       7  MESSAGE                                       to be delivered if the publisher is lost
    LEAVING   42  time(8)                                       the messages after this time are last words
    CURRENT    4  subscription(4) more(1) time(8)               ends the catch-up; `more` if COMPLETE will follow
    STORED     9  subscription(4) uuid(16) length(1) name       a value from a keeper
                  sent(8) MESSAGE
    HISTORY   23  subscription(4) MessagePack                   many messages from a keeper
    COMPLETE  11  subscription(4) [failed(1)]                   ends the stored messages
    MISSED     5  count(8) topic                                lost messages; an empty topic means unknown
    CLOCK      6  sent_at(8) time(8)                            answers HELLO and ASK_CLOCK
    COUNTERS  13  subscription(4) time(8) MessagePack           counters of topics, once a second
    NODE      14  subscription(4) time(8) MessagePack           counters of the node, once a second
    FORGET     8  topic                                         its kept values and last words are deleted
    FORGOTTEN 26  until(8) topic                                the same, up to a timestamp
    TOMBSTONE 27  until(8) uuid(16) [length(2) proof] topic     a tombstone of any node (`tombstones.py`)
    MEMORY    20  descriptor(4)                                 offers shared memory for large frames
    WAITING   15                                                the subscriber should stop reading rather than drop
    RELIABLE* 32  enabled(1) topic                              the topic's next messages have `wait=True`, or not
    SYNC*     28  token(8)                                      requests an ACK
    HELD*     34  topic                                         a newer message of the topic is being held back
    SKIPPED*  35  subscription(4) count(8) topic                messages skipped for `latest`; 0 means all that match
    FOR+      65  waits(1) all(1) count(2) subscriptions frame  a frame for these subscriptions only (`pieces.py`)
    PIECE+    66  serial(8), data as a second frame             the next part of a frame
    RECALL+   67  serial(8) stays(1) [head]                     stands for the frame that those pieces form
    RELEASE+  68  serial(8)                                     those pieces are no longer needed
    PROBE+    69  time(8)                                       requests a RECEIPT
    EXPIRED+  71  subscription(4) count(8) topic                messages left out for `max_age`; 0 as for SKIPPED
    DETACHED+ 72  subscription(4) detached(1)                   whether it ignores frames that do not name it
    BEHIND+   79  subscription(4) behind(1)                     whether later frames overtake those in its lane
    BYPASS+   73  frame                                         does not wait for a multicast feed
    PART+     60  ZMTP bytes, as a second frame                 the next part of a frame that does wait for one
    ANSWER    81  version(8) time(8) invites(1)                 answers INTEREST (`interest.py`)
    END*      36                                                everything was sent or reported

    from the subscriber
    HELLO       16  session(16) count(8) clock(8) newest(8)     `count` subscriptions follow
    OPEN+       64  MessagePack                                 subscribes (`request.py`)
    UNSUBSCRIBE 18  subscription(4)
    ASK_CLOCK   19  clock(8)
    HAS_MEMORY  21  1                                           accepts the shared memory
    ACK*        29  token(8)                                    everything before that SYNC has been delivered
    RECEIPT+    70  time(8)                                     everything before that PROBE has arrived
    LATE+       74  subscription(4) delay(8)                    its messages take this many nanoseconds to arrive
    PAUSE*      30  subscription(4)                             publishers with `wait=True` block on its topics
    RESUME*     31  subscription(4)
    INTEREST    80  MessagePack                                 asks whether it needs this connection

The other kinds are for nodes of earlier releases (`publishing/legacy.py`, `subscribing/legacy.py`).
"""

from __future__ import annotations

import enum
import sys
from array import array
from collections.abc import Iterator
from itertools import repeat
from operator import add
from struct import Struct
from typing import Final
from uuid import UUID

import msgspec

from covey.transports.zmtp.frames import Message
from covey.transports.zmtp.runs import split_bodies

PROPERTY: Final = "X-Covey-Topics"
PROTOCOL: Final = b"1"
NODE_PROPERTY: Final = "X-Covey-Node"
"""Handshake property with a subscriber's UUID, 16 bytes."""
FLAGS_PROPERTY: Final = "X-Covey-Topic-Flags"
"""Handshake property of subscribers that understand the flags in the encoding byte (`properties.py`)."""
ACKS_PROPERTY: Final = "X-Covey-Topic-Acks"
"""Handshake property of nodes that support acknowledgements, per-subscription backpressure and conflation."""
BUNDLES_PROPERTY: Final = "X-Covey-Topic-Bundles"
"""Handshake property of subscribers that read BUNDLE frames."""
NUMBERS_PROPERTY: Final = "X-Covey-Topic-Numbers"
"""Handshake property of nodes that number messages, subscribe with OPEN, and let subscriptions take turns."""
MULTICAST_PROPERTY: Final = "X-Covey-Multicast"
"""Handshake property of subscribers that accept the offer of a multicast feed. "2" adds MOVE. Any higher
value would make some earlier publishers send keys that this node cannot use."""
MAX_SUBSCRIPTIONS: Final = 10_000
MAX_WATCHES: Final = 100
MAX_TOTAL_PATTERN_BYTES: Final = 64 << 20
"""A publisher's limits per node: subscriptions, traffic watches, and memory for their patterns."""
LARGE: Final = 16 * 1024
"""Data of this size or larger is sent as a frame of its own, which avoids a copy."""
MAX_WILLS: Final = 10_000
MAX_WILL_BYTES: Final = 64 * 1024
MAX_TOTAL_WILL_BYTES: Final = 16 << 20
"""Limits for the last words of one node: their number, the size of one, and the total size with their topics."""
MAX_TIME: Final = (1 << 63) - 1
"""The largest timestamp, as Unix time in nanoseconds."""
PREVIEW_BYTES: Final = 64
"""How much of a large value is retained for traffic reports."""


class Kind(enum.IntEnum):
    """The first byte of a frame. 0 and 1 are ZeroMQ's subscriptions, and earlier releases use 37, 38 and 41."""

    MESSAGE = 2
    KEPT = 3
    CURRENT = 4
    MISSED = 5
    CLOCK = 6
    WILL = 7
    FORGET = 8
    STORED = 9
    RECENT = 10
    COMPLETE = 11
    BLOCK = 12
    COUNTERS = 13
    NODE = 14
    WAITING = 15
    HELLO = 16
    SUBSCRIBE = 17
    UNSUBSCRIBE = 18
    ASK_CLOCK = 19
    MEMORY = 20
    HAS_MEMORY = 21
    ENTERING = 22
    HISTORY = 23
    MARK = 24
    SINCE = 25
    FORGOTTEN = 26
    TOMBSTONE = 27
    SYNC = 28
    ACK = 29
    PAUSE = 30
    RESUME = 31
    RELIABLE = 32
    LATEST = 33
    HELD = 34
    SKIPPED = 35
    END = 36
    ASK_TOTALS = 39
    BUNDLE = 40
    LEAVING = 42
    NUMBERED = 43
    NUMBERS = 44
    EVICTED = 45
    EXACT = 46
    SYNCHRONIZED = 47
    OFFER = 48
    REPORT = 49
    KEY = 50
    REPAIR = 51
    POLL = 52
    AFTER = 53
    GO = 54
    FENCE = 55
    REST = 56
    STOP = 57
    MUTE = 58
    MOVE = 59
    PART = 60
    OPEN = 64
    FOR = 65
    PIECE = 66
    RECALL = 67
    RELEASE = 68
    PROBE = 69
    RECEIPT = 70
    EXPIRED = 71
    DETACHED = 72
    BYPASS = 73
    BEHIND = 79
    LATE = 74
    INTEREST = 80
    ANSWER = 81
    CONFIRM = 82
    CONFIRMED = 83
    HELD_VALUES = 84
    CURSOR_INTEREST = 85


HEAD = Struct("!BH")
"""Kind and length of the topic."""
STAMP = Struct("!QB")
"""Time and encoding."""
BLOCK = Struct("!BQI")
"""Encoding, begin and size of a block."""
REPORT = Struct("!BIQ")
"""Kind, subscription and time."""
SKIPPED_HEAD = Struct("!BIQ")
"""Kind, subscription and count."""
DETACHED = Struct("!BI?")
BEHIND = Struct("!BI?")
WITH_NUMBER = Struct("!BI")
WITH_LONG_NUMBER = Struct("!BQ")
"""A kind followed by a 4-byte or an 8-byte number."""
CLOCK = Struct("!QQ")
HELLO = Struct("!16sQQQ")
SUBSCRIBE = Struct("!IBQI")
"""The fields after the kind in these frames."""


_TIME_SIZE: Final = 8
"""The bytes of each timestamp in a block."""
_UINT64: Final = "L" if array("L").itemsize == _TIME_SIZE else "Q"
"""The array type for timestamps. Python converts to "L" in less than half the time, where that has 8 bytes."""


def nearby_name(uuid: UUID) -> str:
    """Return the endpoint at which programs on the same machine read a node's topics. Only Linux has such names."""
    return f"ipc://@covey-topics-{uuid.hex}"


def wrap(kind: Kind, prefix: bytes, message: Message) -> Message:
    """Wrap a message in a frame of another kind. `prefix` is the packed number of its subscription, or empty."""
    if isinstance(message, bytes):
        return bytes((kind,)) + prefix + message
    return [bytes((kind,)) + prefix + message[0], message[1]]


def encode_times(times: list[int]) -> bytes:
    """Encode the timestamps of a block."""
    column = array(_UINT64, times)
    if sys.byteorder == "little":
        column.byteswap()
    return column.tobytes()


class Block(msgspec.Struct, frozen=True, gc=False):
    """The messages of a BLOCK frame, or a consecutive range of them.

    Attributes:
        begin: the origin of the timestamps in the frame, as Unix time in nanoseconds.
        size: bytes of content in each message.
        times_at, contents_at: the offsets of the first timestamp and the first content in the frame.
    """

    frame: bytes | memoryview
    encoding: int
    begin: int
    size: int
    count: int
    times_at: int
    contents_at: int

    def part(self, first: int, end: int) -> Block:
        """Return the messages from index `first` up to but excluding `end`."""
        times_at = self.times_at + _TIME_SIZE * first
        contents_at = self.contents_at + self.size * first
        return Block(self.frame, self.encoding, self.begin, self.size, end - first, times_at, contents_at)

    @property
    def last_time(self) -> int:
        """The timestamp of the last message."""
        end = self.times_at + _TIME_SIZE * self.count
        return self.begin + int.from_bytes(self.frame[end - _TIME_SIZE : end])

    def times(self) -> Iterator[int]:
        """Return the timestamps of the messages."""
        column = array(_UINT64)
        column.frombytes(self.frame[self.times_at : self.times_at + _TIME_SIZE * self.count])
        if sys.byteorder == "little":
            column.byteswap()
        return map(add, column, repeat(self.begin)) if self.begin else iter(column)

    def contents(self) -> list[bytes]:
        """Return the contents of the messages."""
        if not self.size:
            return [b""] * self.count
        contents = split_bodies(self.frame, self.contents_at, 0, self.size, self.count)
        del contents[self.count :]
        return contents


def size_in_block(frame: bytes | memoryview) -> int:
    """Return the size of each message in a BLOCK frame; 0 for another frame."""
    kind, length = HEAD.unpack_from(frame)
    if kind != Kind.BLOCK:
        return 0
    fields: tuple[int, int, int] = BLOCK.unpack_from(frame, HEAD.size + length)
    _, _, size = fields
    return size


def read_block(frame: bytes | memoryview, end: int) -> Block:
    """Return the block in a frame whose topic ends at `end`.

    Raises:
        ValueError: its length does not match the stated size of messages.
    """
    encoding, begin, size = BLOCK.unpack_from(frame, end)
    times_at = end + BLOCK.size
    count, surplus = divmod(len(frame) - times_at, size + _TIME_SIZE)
    if not count or surplus:
        raise ValueError(f"a block of {len(frame)} bytes does not match messages of {size}")
    return Block(frame, encoding, begin, size, count, times_at, times_at + _TIME_SIZE * count)


def published_in(frame: Message) -> tuple[bytes, int]:
    """Return the topic of a MESSAGE or BLOCK frame and its number of messages. A BUNDLE has only the number."""
    is_in_pieces = isinstance(frame, list) and not frame[0]  # See `Batch.block`.
    head_index = 1 if is_in_pieces else 0
    head = frame if isinstance(frame, bytes) else frame[head_index]
    kind = head[0]
    if kind == Kind.BUNDLE:
        return b"", WITH_NUMBER.unpack_from(head)[1]
    if kind not in (Kind.MESSAGE, Kind.BLOCK):
        return b"", 0
    end = HEAD.size + HEAD.unpack_from(head)[1]
    topic = head[HEAD.size : end]
    if is_in_pieces:
        return topic, len(frame) - 2  # The empty marker and the head are not messages.
    if kind == Kind.MESSAGE:
        return topic, 1
    return topic, read_block(head, end).count


WANTS_KEPT: Final = 1
WANTS_HISTORY: Final = 2
WANTS_COUNTERS: Final = 4
HAS_ALL_KEPT: Final = 8
IS_EARLY: Final = 16
WANTS_VALUES: Final = 32
WANTS_LARGE: Final = 64
WANTS_NODE: Final = 128
WANTS_BATCHES: Final = WANTS_VALUES
"""Flags of a subscription.

WANTS_KEPT: send kept values.
WANTS_HISTORY: send everything that keepers have stored since the given time.
WANTS_COUNTERS: send counters instead of messages.
HAS_ALL_KEPT: the subscriber has the values that were kept before the given time.
IS_EARLY: the request was sent right after connecting, or before the first CLOCK arrived.
WANTS_VALUES, WANTS_LARGE: with the counters, send the newest values if they are small, or of any size.
WANTS_NODE: also send the counters of the node.
WANTS_BATCHES: without WANTS_COUNTERS, send HISTORY frames instead of STORED.
"""
