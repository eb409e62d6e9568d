"""The frames that nodes exchange if both send `wire.PROPERTY`. `docs/internals/wire/topics.md` specifies them.

Each is a MessagePack array that begins with its tag. Its first byte is therefore at least 0x90, which tells it from the
frames of keepers, traffic reports and interests.
"""

import enum
from typing import Annotated, Final

from msgspec import Meta, Struct, msgpack

from .batch import Number

FIRST_BYTE: Final = 0x90
"""The lowest first byte of these frames."""
MAX_STORED_PATTERNS: Final = 64
"""The maximum number of patterns that an `Opened` lists."""


class Frame(Struct, array_like=True, gc=False):
    """The base class of all frames. A receiver ignores further fields."""


# -- from the subscriber


class Hello(Frame, tag=1):
    """Begins a connection.

    Attributes:
        attempt: increases with each connection of a node, so that a late one cannot replace its successor.
        subscriptions: the IDs of the subscriptions that the node opens next. It has closed all others.
    """

    attempt: Number
    subscriptions: list[Number]


class Open(Frame, tag=2):
    """Starts a subscription, or resumes it. Times are in nanoseconds.

    Attributes:
        position: the timestamp up to which the subscription has the publisher's messages; 0 for none.
        has_numbers: whether the subscription knows the numbers of its topics at that position.
        sent_at: the time of this request on the publisher's clock, as far as the subscriber knows it.
        is_synchronized: whether the clocks have been compared. If not, `sent_at` is the subscriber's own time.
        age: how long the subscription had been open at `sent_at`.
        lookback: how long before its opening the subscription also wants messages.
        max_age: the age beyond which the subscription wants no messages; 0 for no limit.
        wants: the flags for keepers and traffic reports (`wire.py`).
        stored_since: the time from which the history of keepers is wanted; 0 for only their newest values.
        is_snapshot: whether only the present values are wanted.
        is_barrier: whether the subscription only waits until the node's other ones have all earlier messages.
        is_keeper: whether the forget notices from before the subscription's opening are wanted too.
        repeats_kept: whether the kept values are wanted again, because last words may have replaced them.
        wants_behind: whether the subscription wants to know when the frames of other ones overtake its own.
        connected_for: how long the subscriber had had this connection at `sent_at`.
    """

    id: Number
    pattern: str
    exact: bool = False
    position: Number = 0
    has_numbers: bool = False
    sent_at: Number = 0
    is_synchronized: bool = False
    age: Number = 0
    lookback: Number = 0
    latest: bool = False
    max_age: Number = 0
    wants: Number = 0
    stored_since: Number = 0
    is_snapshot: bool = False
    is_barrier: bool = False
    is_keeper: bool = False
    repeats_kept: bool = False
    wants_behind: bool = False
    connected_for: Number = 0


class Close(Frame, tag=3):
    """Ends a subscription.

    Attributes:
        position: the timestamp up to which the subscription has the messages; None if the subscriber does not say.
    """

    id: Number
    position: Number | None = None


class Ack(Frame, tag=4):
    """Answers a `Poll`, or only reports a change.

    Attributes:
        poll: the time in the poll; 0 for none.
        positions: the position of each subscription that the poll has named.
        paused: all subscriptions whose queues are so long that publishers with `wait=True` must wait.
        delays: the nanoseconds that the messages of subscriptions take to arrive, if they are late.
    """

    poll: Number
    positions: dict[Number, Number]
    paused: list[Number] = []
    delays: dict[Number, Number] = {}


# -- from the publisher


class Opened(Frame, tag=5):
    """Answers an `Open`.

    Attributes:
        positions: the subscription has caught up when each of these subscriptions has reached its position.
        has_keeper: whether stored values follow.
        may_undercount: the publisher has released messages that the subscription may have wanted, and cannot count
            them.
        stored: the patterns of the publisher's keepers, each with whether it is exact; None for any topic.
    """

    id: Number
    positions: dict[Number, Number]
    has_keeper: bool
    may_undercount: bool = False
    stored: Annotated[list[tuple[str, bool]], Meta(max_length=MAX_STORED_PATTERNS)] | None = None


class Data(Frame, tag=6):
    """A batch, or a piece of its content. A large piece follows as a second part instead.

    Attributes:
        after: for each subscription that the frame is for, the position after which the batch begins.
        offset, total: where the piece begins in the batch's content, and the size of that content.
        head: `Batch.head` in the frame with the last piece; otherwise empty.
        overtaken: the subscriptions with `wants_behind` that this frame is the first to overtake.
        caught_up: the overtaken subscriptions that lack nothing once they have this frame.
    """

    after: dict[Number, Number]
    until: Number
    offset: Number
    total: Number
    head: bytes
    piece: bytes
    overtaken: tuple[Number, ...] = ()
    caught_up: tuple[Number, ...] = ()


class Poll(Frame, tag=7):
    """Requests an `Ack` with the positions of some subscriptions. `time` is the publisher's timestamp."""

    time: Number
    subscriptions: list[Number]


class Will(Frame, tag=8):
    """Sets the last words of a topic, or withdraws them if `content` is None."""

    topic: str
    time: Number = 0
    encoding: Number = 0
    content: bytes | None = None


class End(Frame, tag=9):
    """The publisher is closing, and has sent or counted every message for these subscriptions."""

    subscriptions: list[Number]


# -- from both


class Clock(Frame, tag=10):
    """Asks for the publisher's time. The publisher returns the frame with `time` filled in."""

    asked_at: Number
    time: Number = 0


class Memory(Frame, tag=11):
    """Offers shared memory for large frames. The subscriber accepts it by returning the frame."""

    descriptor: Number


# -- for a multicast feed, which carries `Data` frames; see `docs/internals/wire/multicast-topics.md`


class Join(Frame, tag=12):
    """Asks a subscriber to listen to a multicast group, and to report. A receiver gets it again if the group changes.

    Attributes:
        receiver_id: a number that is new for each offer, so that late reports are ignored.
        id: the subscription that the feed's frames are for.
        feed: the identifier in the feed's datagrams.
        group: selects the multicast group.
        datagram_size: the bytes in a full datagram.
    """

    receiver_id: Number
    id: Number
    feed: Number
    group: Number
    datagram_size: Number


class Key(Frame, tag=13):
    """Starts an epoch at the datagram `first`. `keys` is empty in an open mesh.

    A receiver's first `Key` follows all `Data` frames that the connection has for its subscription. The receiver opens
    no record without that key, so the feed cannot overtake those frames.
    """

    epoch: bytes
    first: Number
    keys: bytes


class Repair(Frame, tag=14):
    """Consecutive datagrams of one record that a receiver has reported as lost."""

    datagrams: bytes


class Leave(Frame, tag=15):
    """Removes a receiver from its feed. The subscription continues on the connection, from what it has reported."""


class Status(enum.IntEnum):
    """Why a receiver sends a report. With any status but OK and POLLED, it has stopped listening."""

    OK = 0
    POLLED = 1
    """A `Poll` has named the receiver's subscription, and the receiver has read its socket since."""
    CANNOT_JOIN = 2
    FORGED = 3


class ReceiverReport(Frame, tag=16):
    """A receiver's progress.

    Attributes:
        received: the number of the first datagram that is not verified yet; 0 before the first `Key`.
        heard: the number after the highest one that multicast has brought; 0 before the first probe.
        window: the number of datagrams that fit into the receiver's socket buffer.
        gaps: the first number and the length of each new run of missing datagrams.
    """

    receiver_id: Number
    status: Status
    received: Number = 0
    heard: Number = 0
    window: Number = 0
    gaps: list[tuple[Number, Number]] = []


Request = Hello | Open | Close | Ack | Clock | Memory | ReceiverReport
Reply = Opened | Data | Poll | Will | End | Clock | Memory | Join | Key | Repair | Leave

encode = msgpack.Encoder().encode
read_request = msgpack.Decoder(Request).decode
