"""Quarantines a new node's peers, until it knows that none of them has been revoked.

A quarantined peer is a peer to membership, so discovery goes on, and a revocation list can arrive. Topics, services,
the catalog and the application learn of it only when the quarantine ends (`trust/list_check.py`), and so need no checks
of their own. A peer comes in by its events, which wait in a queue, and by connections of its own, which wait in their
handshake.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Protocol
from uuid import UUID

from covey.security.mechanism import AuthenticationReply, AuthenticationRequest, Security

from ..events import AnyEvent, Shout, Whisper

_MAX_BYTES = 256 << 20
"""Maximum bytes of quarantined whispers and shouts. A reader of events has the same limit."""
_BYTES_PER_MESSAGE = 500
"""The bytes that a quarantined message counts in addition to its frames."""
_RELEASE_BATCH = 1000
"""Messages that are released in one iteration of the event loop. Releasing all at once could overflow the readers'
queues. The number is more than the mailbox reads in an iteration, so the quarantine's queue shrinks."""


class LaterQuarantine(Protocol):
    """The part of `OutageQuarantine` (`outage.py`) that the connections use."""

    hidden: set[UUID]
    """The peers that the rest of the node must not know of."""

    def guard(self, security: Security) -> Security:
        """Return server security whose handshakes wait during the quarantine."""

    async def wait_after_dial(self, uuid: UUID) -> None:
        """Wait until a new connection to a peer may be used."""


class Quarantine:
    """The events and handshakes of peers that wait for the end of a quarantine.

    Attributes:
        is_active: whether the peers are hidden.
        is_queueing: whether events must go to `add`. That lasts until the earlier ones have been released.
    """

    def __init__(self, *, is_active: bool) -> None:
        self.is_active = is_active
        self.is_queueing = is_active
        self._events: deque[AnyEvent] = deque()
        self._bytes = 0
        self._ended = asyncio.Event()

    @property
    def has_peers(self) -> bool:
        """Whether any peer is quarantined."""
        return len(self._events) > 0

    def has_room_for(self, message: Whisper | Shout) -> bool:
        """Return whether a message fits within the limit."""
        return self._bytes + _size_of(message) <= _MAX_BYTES

    def add(self, event: AnyEvent) -> None:
        """Queue an event."""
        self._bytes += _size_of(event)
        self._events.append(event)

    def guard(self, security: Security) -> Security:
        """Return server security that decides about a client only when the quarantine has ended."""
        if not self.is_queueing:
            return security
        return delay_verdicts(security, lambda _request: self if self.is_queueing else None)

    async def wait(self) -> None:
        """Wait until the quarantine has ended."""
        if self.is_queueing:
            await self._ended.wait()

    async def wait_for_quarantined(self) -> None:
        """Wait until the peers that are quarantined, if there are any, have entered or were refused."""
        if self.has_peers:
            await self.wait()

    async def release(
        self, is_permitted: Callable[[AnyEvent], bool], deliver: Callable[[AnyEvent], None]
    ) -> None:
        """End the quarantine, and deliver the events that are still permitted."""
        self._events = deque(filter(is_permitted, self._events))
        self._bytes = sum(map(_size_of, self._events))
        self.is_active = False
        messages = 0
        while self._events:
            event = self._events.popleft()
            deliver(event)
            if size := _size_of(event):
                self._bytes -= size
                messages += 1
                if messages % _RELEASE_BATCH == 0:
                    await asyncio.sleep(0)
        self.close()

    def close(self) -> None:
        """Discard the queued events, and end all waits."""
        self.is_queueing = False
        self._events.clear()
        self._ended.set()


def delay_verdicts(
    security: Security, quarantine_of: Callable[[AuthenticationRequest], Quarantine | None]
) -> Security:
    """Return server security that decides about a client only when its quarantine, if it has one, has ended."""
    from covey.transports.authentication import with_authenticator

    authenticator = security.authenticator
    assert authenticator is not None

    async def decide_later(request: AuthenticationRequest, quarantine: Quarantine) -> AuthenticationReply:
        await quarantine.wait()
        reply = authenticator(request)
        return await reply if isinstance(reply, Awaitable) else reply

    def decide(request: AuthenticationRequest) -> AuthenticationReply | Awaitable[AuthenticationReply]:
        quarantine = quarantine_of(request)
        return authenticator(request) if quarantine is None else decide_later(request, quarantine)

    return with_authenticator(security, decide)


def _size_of(event: AnyEvent) -> int:
    if isinstance(event, Whisper | Shout):
        return _BYTES_PER_MESSAGE + sum(map(len, event.frames))
    return 0
