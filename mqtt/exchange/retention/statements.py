"""What a broker tells the others about retained messages and wills. No I/O.

These classes are part of the protocol between brokers, so a new field needs a default.
"""

from typing import Annotated
from uuid import UUID

from msgspec import Meta
from msgspec.structs import replace

from covey.mesh.topics.wire import MAX_TIME
from covey.util.values import Value

from ...protocol.messages import Batch, deadline
from ...protocol.packets import NEVER
from ..times import NO_DATE, NO_ORIGIN, UNKNOWN_DATE, Date, Origin, SenderDate, StatementTime, Timestamp
from .retained import Dating, RetainedMessage

_MAX_TIME = 8e9
"""The latest Unix time that is accepted. In nanoseconds, it still fits into a signed 64-bit integer."""
_IN_RANGE = Meta(ge=0, le=_MAX_TIME)
UnixTime = Annotated[float, _IN_RANGE]
Lifetime = Annotated[float, Meta(ge=0, le=NEVER)]


def _told(date: Date) -> SenderDate:
    return SenderDate(UNKNOWN_DATE if date < 0 else _limited(date))


def _limited(date: Date) -> Date:
    return min(date, Date(_MAX_TIME))


class Retained(Value, tag="retained"):
    """A client retains a message; without a payload, it clears the topic."""

    topic: str
    payload: bytes
    qos: int
    properties: bytes
    at: Annotated[StatementTime, _IN_RANGE]
    """The time that orders the topic's changes among brokers; see `RetainedMessages.now`."""
    expires_in: Lifetime = 0.0
    will_of: str = ""
    """For a will, the tag of its client's session."""
    is_repeated: bool = False
    """Whether the statement repeats an earlier change. Otherwise, its message is also being published in the mesh."""
    presumed_dead: UUID | None = None
    """See `RetainedMessage`."""
    sent: Annotated[SenderDate, _IN_RANGE] | None = None
    silent_since: Annotated[SenderDate, _IN_RANGE] = SenderDate(NO_DATE)
    is_restored: bool = False
    origin: Annotated[Origin, _IN_RANGE] = NO_ORIGIN
    """The fields of `Dating`, by the sender's clock. `sent` is 0 for a tombstone that only brokers apply."""
    timestamp: Annotated[Timestamp, Meta(ge=0, le=MAX_TIME)] = Timestamp(0)
    """The sender's present timestamp in the mesh, before which it has published no newer value; 0 if it is not told."""
    yielded_to: UUID | None = None
    """For a tombstone that only brokers apply, the node whose value or last words have replaced the message."""

    @classmethod
    def of(cls, batch: Batch, at: StatementTime, sent: Date | None = None) -> Retained:
        """Return the statement for the last message of a batch."""
        lifetime = min(batch.expires_in, NEVER)
        payload = batch.payloads[-1]
        told = None if sent is None else SenderDate(sent)
        return cls(batch.topic, payload, batch.qos, batch.properties, at, lifetime, batch.will_of, sent=told)

    @classmethod
    def repeating(cls, message: RetainedMessage) -> Retained:
        """Return the statement for a message that was retained earlier."""
        dating = message.dating
        return replace(
            cls.of(message.batch, message.at),
            is_repeated=True,
            presumed_dead=message.presumed_dead,
            sent=_told(dating.sent),
            silent_since=_told(dating.silent_since),
            is_restored=dating.is_restored,
            origin=min(dating.origin, Origin(_MAX_TIME)),
        )

    @classmethod
    def tombstone(cls, topic: str, at: StatementTime, deleted_at: Date = NO_DATE) -> Retained:
        """Return the statement for a topic that was cleared earlier; see `RetainedMessages.clear`."""
        return cls(topic, payload=b"", qos=0, properties=b"", at=at, is_repeated=True, sent=_told(deleted_at))

    def dating(self, shift: float) -> Dating:
        """Return the dates by this machine's clock, which is `shift` seconds ahead of the sender's."""
        sent = self.at if self.sent is None else self.sent
        dating = Dating(Date(sent), Date(self.silent_since), self.is_restored, self.origin).moved(shift)
        return dating._replace(sent=_limited(dating.sent), silent_since=_limited(dating.silent_since))

    def batch(self) -> Batch:
        """Return the message."""
        return Batch(
            self.topic,
            [self.payload],
            self.qos,
            retain=True,
            properties=self.properties,
            expires=deadline(self.expires_in),
            will_of=self.will_of,
        )


class LastWill(Value, tag="will"):
    """A message to retain if the sender dies; `message` is None to withdraw it."""

    topic: str
    message: Retained | None

    @classmethod
    def of(cls, topic: str, will: Batch | None) -> LastWill:
        """Return the statement for a will, whose `expires` is in seconds from publication."""
        if will is None:
            return cls(topic, None)
        message = Retained(
            topic,
            will.payloads[0],
            will.qos,
            will.properties,
            at=StatementTime(0.0),  # The receiver dates the will when it loses this broker.
            expires_in=will.expires,
            will_of=will.will_of,
        )
        return cls(topic, message)
