"""The interfaces between a node, its `RosterKeeper`, and the keeper's parts."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final, Protocol
from uuid import UUID

if TYPE_CHECKING:
    from covey.discovery.beacon.service import BeaconService
    from covey.security.member_record import MemberRecord
    from covey.security.roster.store import Change, Outcome
    from covey.security.secret import Secret

    from ..trust_mode import TrustListener

ROSTER_PREFIX: Final = b"\0covey members 1"
"""First frame of the whispers that carry a comparison. Hidden from applications."""
_SHORT_SIZE = 4


def short(value: bytes) -> str:
    """Return an ID or a digest as it is shown and announced."""
    return value[:_SHORT_SIZE].hex()


class RosterHost(Protocol):
    """What the list of members needs of its node."""

    @property
    def port(self) -> int:
        """The port of the node's mailbox."""

    @property
    def beacons(self) -> BeaconService | None:
        """The backend that sends datagrams, while it runs."""

    @property
    def is_leaving(self) -> bool:
        """Whether the node has begun to leave."""

    def set_header(self, header: str, text: str) -> None:
        """Set a header in announcements and in HELLO."""

    def whisper(self, uuid: UUID, frames: list[bytes]) -> bool:
        """Send frames to a node at once; return False if it is no peer."""

    def expect_peers(self, ended: asyncio.Future[None]) -> None:
        """Keep discovery incomplete until a future is done, because a new secret may bring new peers."""

    def restart_settling(self) -> None:
        """Give peers the usual time to connect and subscribe."""


class SecretUser(Protocol):
    """The security mode whose secret follows the list."""

    may_adopt: Callable[[Secret], bool]

    @property
    def secret(self) -> Secret:
        """The node's secret."""

    def switch_to(self, secret: Secret, listener: TrustListener) -> bool:
        """Use a secret; return whether it is new to the node."""


class Keeper(Protocol):
    """What comparisons and notices use of a `RosterKeeper`, which documents these members."""

    # ruff: noqa: D102

    host: RosterHost
    trust: SecretUser
    mesh: str
    record: MemberRecord | None
    digests: dict[UUID, str]
    started_at: float

    @property
    def is_member(self) -> bool: ...

    def spawn[T](self, work: Coroutine[Any, Any, T], *, is_urgent: bool = False) -> asyncio.Task[T]: ...

    async def update(self, change: Change | None = None, *, switch_delay: float = 0.0) -> Outcome | None: ...

    def update_soon(self, change: Change) -> None: ...
