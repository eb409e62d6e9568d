"""Raw bytes over a stream socket, for STREAM: no greeting, no frames. It has the interface of `zmtp.connection`."""

from collections.abc import Sequence

from covey.errors import CoveyError
from covey.security.mechanism import AuthenticationReply

from .link import Message
from .zmtp.connection import ConnectionState
from .zmtp.events import ConnectionEvent, HandshakeDone, PeerProperties
from .zmtp.frames import wire_size

_PROPERTIES = PeerProperties("", b"", "", "", 0, {})


class RawConnection:
    """Each chunk that arrives is a message; messages are sent without framing."""

    seals_stream = False
    is_plain = False
    has_buffered_messages = False
    missed = 0
    out = ()

    def __init__(self) -> None:
        self.state = ConnectionState.TRAFFIC
        self.failure: CoveyError | None = None
        self._events: list[ConnectionEvent] = [HandshakeDone(_PROPERTIES)]

    def receive_data(self, data: bytes | memoryview, now: float, limit: int = 1) -> list[Message]:
        """Return the chunk."""
        return [bytes(data)] if len(data) else []

    def encode(self, messages: Sequence[Message]) -> list[bytes]:
        """Return the frames that are not empty, unchanged."""
        frames: list[bytes] = []
        for message in messages:
            if not isinstance(message, bytes):
                frames += filter(None, message)
            elif message:
                frames.append(message)
        return frames

    def overhead(self, message: Message) -> int:
        """Return a negative overhead that cancels out the frame headers, since raw connections have none."""
        frames = [message] if isinstance(message, bytes) else message
        return sum(map(len, frames)) - wire_size(message)

    def next_event(self) -> ConnectionEvent | None:
        """Return the ready event on the first call, and None afterwards."""
        return self._events.pop() if self._events else None

    def encode_subscription(self, topic: bytes, *, subscribe: bool) -> list[bytes]:
        """Return nothing: there are no subscriptions."""
        return []

    def encode_missed(self, count: int) -> list[bytes]:
        """Return nothing: there are no subscriptions."""
        return []

    def data_to_send(self) -> list[bytes]:
        """Return nothing: there is no protocol."""
        return []

    def authenticate(self, reply: AuthenticationReply, now: float) -> None:
        """Do nothing: there is no authenticator."""

    def reset_idle_timer(self, now: float) -> None:
        """Do nothing: there are no heartbeats."""

    def next_timeout(self) -> float | None:
        """Return None: there is no timeout."""
        return None

    def handle_timeout(self, now: float) -> None:
        """Do nothing: there are no timers."""
