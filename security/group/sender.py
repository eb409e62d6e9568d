"""The sending side of a sealed group: epochs, generations, and the members to which their keys are distributed.

::

    a member joins             next generation (if the current one was used), so it cannot read earlier records
    a member leaves            new epoch, sent to all others; used once all have it, or after a second
    record or time limit       new epoch, likewise
"""

import os
import weakref
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from .generation import CHAIN_SIZE, EPOCH_SIZE, Generation
from .messages import Key, encode

if TYPE_CHECKING:
    from .signing import Ed25519Signer

EPOCH_RECORDS: Final = 1 << 22
"""Number of records after which a sender begins a new epoch: half of the limit for AES-GCM (RFC 9001, section 6.6)."""
EPOCH_LIFETIME: Final = 300.0
"""Seconds after which a sender begins a new epoch."""
SWITCH_AFTER: Final = 1.0
"""Maximum time in seconds that a sender waits for members to acknowledge the keys of its next epoch."""

_MAX_USED_KEY_IDS = 256
"""Number of its latest key ids by which a sender recognizes its own records."""
_LABEL = b"covey sealed multicast 1 signature"
_process = object()
"""A different object in each forked process."""


def _after_fork() -> None:
    global _process
    _process = object()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


class _OwnEpoch(Struct):
    name: bytes
    generation: Generation
    is_used: bool = False


class GroupSender:
    """Seals one sender's records, and queues the messages that distribute its keys to the members.

    No number is ever used twice with one key: every epoch has a new random chain, and nothing is stored on disk. A
    forked process or a copy begins a new epoch before it seals or sends anything. A `signer` signs every record;
    without one, the members trust each other not to impersonate another sender.
    """

    def __init__(
        self, group: bytes, cipher: int, random: Callable[[int], bytes], signer: Ed25519Signer | None = None
    ) -> None:
        self.on_key_message: Callable[[], None] = _noop
        """Called when `next_message` has a new message, or `next_timeout` has changed from None."""
        self.may_sign = signer is not None
        """Whether to leave room for signatures in records."""
        self._on_sealed_while_suspended: Callable[[], None] | None = None
        self._group = group
        self._cipher = cipher
        self._random = random
        self._signer = signer
        self._number = 0
        self._original = weakref.ref(self)
        self._process = _process
        self._members: dict[str, None] = {}
        self._outgoing: deque[tuple[str, bytes]] = deque()
        self._used_key_ids: deque[bytes] = deque(maxlen=_MAX_USED_KEY_IDS)
        self._current = self._new_epoch()
        self._next: _OwnEpoch | None = None
        self._unacknowledged: set[str] = set()
        self._switch_at = 0.0
        self._renew_at_number = EPOCH_RECORDS
        self._expires_at: float | None = None

    @property
    def signs(self) -> bool:
        """Whether records are signed."""
        return self._signer is not None

    @property
    def members(self) -> tuple[str, ...]:
        """The members that get the keys."""
        return tuple(self._members)

    def is_member(self, name: str) -> bool:
        """Whether `name` is a member that gets the keys."""
        return name in self._members

    def has_sealed_with(self, key_id: bytes) -> bool:
        """Whether this sender has recently sealed records with the key that has this id."""
        return key_id in self._used_key_ids

    @property
    def is_renewing(self) -> bool:
        """Whether a new epoch awaits the members' acknowledgements. The old one stays in use until then."""
        return self._next is not None

    def start_signing(self, signer: Ed25519Signer) -> None:
        """Sign every record from now on, in a new epoch, so that no member has keys for unsigned records."""
        self._signer = signer
        self.may_sign = True
        self._restart()

    def suspend(self, on_sealed: Callable[[], None]) -> None:
        """Suspend key distribution; `on_sealed` is called whenever a record is sealed in the meantime."""
        self._on_sealed_while_suspended = on_sealed
        self._restart()

    def resume(self) -> None:
        """Resume key distribution."""
        if self._on_sealed_while_suspended is not None:
            self._on_sealed_while_suspended = None
            self._restart()

    def _restart(self) -> None:
        self._next = self._new_epoch()
        self._switch()
        for member in self._members:
            self._queue_keys(member, self._current)

    def _discard_inherited_keys(self) -> None:
        """Begin a new epoch in a forked process or a copy: the original continues to use the current keys."""
        if self._process is not _process or self._original() is not self:
            self._original = weakref.ref(self)
            self._process = _process
            self._members = dict(self._members)
            self._unacknowledged = set()
            self._outgoing = deque()
            self._restart()

    # -- members

    def welcome(self, member: str) -> None:
        """Add a member and send it the keys; if it is already a member, resend them.

        The keys never decrypt earlier records: after a restart, a member could not distinguish those from replays.
        """
        self._discard_inherited_keys()
        current = self._current
        if member not in self._members and current.is_used:
            current.generation = current.generation.next()
            current.is_used = False
        self._members[member] = None
        self._queue_keys(member, current)
        if self._next is not None:
            self._queue_keys(member, self._next)

    def dismiss(self, member: str, now: float) -> None:
        """Remove a member: it cannot read records that are sent more than a second from now."""
        if member in self._members:
            del self._members[member]
            self.renew(now)

    def renew(self, now: float) -> None:
        """Begin a new epoch: its keys are sent to every member, and used when all have them.

        It replaces an epoch that is not yet in use, and waits no longer than that one would have. So members that join
        and leave repeatedly cannot delay the removal of others.
        """
        self._discard_inherited_keys()
        deadline = now + SWITCH_AFTER
        self._switch_at = min(self._switch_at, deadline) if self.is_renewing else deadline
        self._next = self._new_epoch()
        self._unacknowledged = set(self._members) if self._on_sealed_while_suspended is None else set()
        for member in self._members:
            self._queue_keys(member, self._next)
        if not self._unacknowledged:
            self._switch()

    def handle_ack(self, member: str, key_id: bytes) -> None:
        """Record that a member has confirmed the keys with `key_id`."""
        if self._next is not None and key_id == self._next.generation.key_id:
            self._unacknowledged.discard(member)
            if not self._unacknowledged:
                self._switch()

    def next_message(self) -> tuple[str, bytes] | None:
        """Pop the oldest queued (member, message), or return None."""
        self._discard_inherited_keys()
        return self._outgoing.popleft() if self._outgoing else None

    # -- time

    def handle_timeout(self, now: float) -> None:
        """Run due timers: start a new epoch, or switch to it without waiting for the missing acknowledgements."""
        if self._next is not None:
            if now >= self._switch_at:
                self._switch()
            return
        if self._expires_at is None:  # Nothing has been sealed in this epoch.
            return
        if now >= self._expires_at or self._number >= self._renew_at_number:
            self.renew(now)

    def next_timeout(self) -> float | None:
        """Return the time at which `handle_timeout` is due, or None."""
        return self._switch_at if self._next is not None else self._expires_at

    # -- records

    def seal(self, content: bytes, now: float) -> bytes:
        """Return a record with `content`, the result of `messages.pack`."""
        self._discard_inherited_keys()
        is_due = self._number >= self._renew_at_number or now >= (self._expires_at or now)
        if self._next is not None or is_due:
            self.handle_timeout(now)
        if self._expires_at is None:
            self._expires_at = now + EPOCH_LIFETIME
            self.on_key_message()
        if self._on_sealed_while_suspended is not None:
            self._on_sealed_while_suspended()
        current = self._current
        number = self._number
        self._number = number + 1
        if not current.is_used:
            current.is_used = True
            self._used_key_ids.appendleft(current.generation.key_id)
        header = current.generation.header(number, is_signed=self._signer is not None)
        if self._signer is not None:
            content += self._signer.sign(_LABEL + header + content)
        return current.generation.seal(header, number, content)

    # -- helpers

    def _new_epoch(self) -> _OwnEpoch:
        generation = Generation(self._random(CHAIN_SIZE), self._cipher, self._group)
        return _OwnEpoch(self._random(EPOCH_SIZE), generation)

    def _queue_keys(self, member: str, epoch: _OwnEpoch) -> None:
        if self._on_sealed_while_suspended is not None:
            return
        verifying_key = self._signer.public if self._signer is not None else bytes(32)
        key = Key(self._cipher, epoch.name, self._number, epoch.generation.chain, verifying_key)
        self._outgoing.append((member, encode(self._group, key)))
        self.on_key_message()

    def _switch(self) -> None:
        if self._next is not None:
            self._current = self._next
            self._next = None
        self._unacknowledged.clear()
        self._renew_at_number = self._number + EPOCH_RECORDS
        self._expires_at = None


def _noop() -> None:
    """Do nothing: the default callback."""
