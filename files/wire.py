"""The names and messages of a transfer."""

import re
from enum import IntEnum
from typing import Annotated, Final, Literal
from uuid import UUID

import msgspec

from covey.errors import OptionError, TransferError
from covey.util.values import Value

from .manifest import MAX_BATCH_BLOCKS

DEFAULT_INBOX: Final = "default"
DEFAULT_WAIT: Final = 30.0
FROM_MEMBER: Final = {"$covey/files": "1"}
"""The properties of every call. A broker never passes such a name on, so its clients cannot make these calls."""
TRY_AGAIN: Final = "again"
"""The code of the error with which a receiver that has lost its sender asks to be called again."""
REPORT_INTERVAL: Final = 0.25
"""The most seconds between two reports of a receiver."""
PING_INTERVAL: Final = 1.0
"""The most seconds between two orders of a sender."""
MAX_JOB_BATCHES: Final = 16
MAX_PATTERNS: Final = 1000
MAX_PATTERN_SIZE: Final = 1024
MAX_ORIGINS: Final = 1000
KNOWS_EXCLUDE: Final = b"exclude"
"""The request for a manifest from a receiver that obeys `Offer.exclude`. Earlier receivers send an empty one."""

Outcome = Literal["updated", "unchanged", "outdated", "failed"]
Action = Literal["add", "replace", "delete", "mode"]
_Count = Annotated[int, msgspec.Meta(ge=0)]
_Batch = Annotated[list[_Count], msgspec.Meta(max_length=MAX_BATCH_BLOCKS)]
_Batches = Annotated[list[_Batch], msgspec.Meta(max_length=MAX_JOB_BATCHES)]
_Pattern = Annotated[bytes, msgspec.Meta(max_length=MAX_PATTERN_SIZE)]
_Patterns = Annotated[tuple[_Pattern, ...], msgspec.Meta(max_length=MAX_PATTERNS)]
_TransferId = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{32}\Z")]


def checked_inbox(name: str) -> str:
    """Return the name of an inbox. Raises OptionError if it is invalid."""
    if not re.fullmatch(r"\w[\w.-]{0,63}", name, re.ASCII):
        raise OptionError(
            "inbox", f"takes up to 64 letters, digits, dots, hyphens and underscores; got {name!r:.80}"
        )
    return name


def inbox_service(inbox: str) -> str:
    """Return the service at which a receiver takes an `Offer`, and yields `Report`s."""
    return f"files/{inbox}"


def relay_service(inbox: str) -> str:
    """Return the service at which a receiver takes a `Fetch` of another one."""
    return f"blocks/{inbox}/$relay"


class Channels(Value):
    """The topic and the services of the sender of one transfer."""

    wave: str
    manifest: str
    orders: str
    fetch: str

    @classmethod
    def of(cls, inbox: str, transfer: str) -> Channels:
        """Return the names for a transfer."""
        wave = f"blocks/{inbox}/$transfer/{transfer}"
        return cls(wave, f"{wave}/manifest", f"{wave}/orders", f"{wave}/fetch")


class Origin(Value, array_like=True):
    """Where the entry `path` of a manifest is on the sender's machine, which `system` identifies."""

    system: bytes
    device: int
    inode: int
    path: bytes


class Offer(Value):
    """A sender's request to store something."""

    transfer: _TransferId
    name: bytes
    manifest_size: _Count
    delete: bool = False
    force: bool = False
    dry_run: bool = False
    exclude: _Patterns = ()
    part_size: _Count = 0
    """Unless this is 0, the sender has a low limit, and would like to answer a `Fetch` in parts of this size."""
    origins: Annotated[tuple[Origin, ...], msgspec.Meta(max_length=MAX_ORIGINS)] = ()
    """The source and the targets of the links that it follows, which no receiver may change."""


class Fetch(Value):
    """A request for blocks. Each batch is one item of the answer, unless the sender cuts it into `Offer.part_size`."""

    transfer: _TransferId
    batches: _Batches
    takes_parts: bool = False
    """Whether the offer has a `part_size`. Senders of 0.3.0 cut the batches into parts only if this is set."""


class Job(Value):
    """Blocks that a receiver shall fetch from one node."""

    number: int
    source: UUID
    batches: _Batches


class Order(Value, omit_defaults=True):
    """What a sender tells a receiver. An empty one shows that the sender is still running."""

    start: Job | None = None
    cancel: int | None = None
    listen: bool | None = None
    """Whether to subscribe to the wave, if that changes."""


class Change(Value):
    """A difference between the source and what a machine has.

    Attributes:
        action: `add`, `replace`, `delete`, or `mode` if only the permissions differ.
        path: relative to the inbox.
    """

    action: Action
    path: str


class Verdict(Value):
    """The end of a transfer on one machine; see `SendResult`."""

    outcome: Outcome
    error: str = ""
    received: _Count = 0
    kept: _Count = 0
    deleted: _Count = 0
    changes: tuple[Change, ...] = ()
    narrower: tuple[str, ...] = ()


class Phase(IntEnum):
    """What a receiver is doing."""

    CHECKING = 0
    """It reads the manifest, or hashes what it has."""
    WAITING = 1
    """Another transfer is writing the same name."""
    RECEIVING = 2
    STORING = 3
    """It has all blocks, and passes them on until the sender ends the call."""


class Hello(Value):
    """What a receiver says in its first report."""

    inbox_id: str
    wifi: tuple[str, ...] = ()
    """Its addresses that are certainly on Wi-Fi."""
    addresses: tuple[str, ...] = ()
    """Its IPv4 addresses, sorted, which tell it from a clone behind the same NAT."""


class Report(Value, omit_defaults=True):
    """The state of a receiver, and what has happened since its last report."""

    phase: Phase
    hello: Hello | None = None
    have: bytes = b""
    """The blocks that it had before the transfer, one bit each, little-endian. Only one report has them."""
    gained: list[_Count] = msgspec.field(default_factory=list)
    ended: list[int] = msgspec.field(default_factory=list)
    """The jobs that have succeeded or failed."""
    needed: _Count = 0
    received: _Count = 0
    """The bytes that it had to get, and those of them that it has."""
    position: _Count = 0
    """The last message of the wave that it has written."""
    is_listening: bool = False
    stalled: float = 0.0
    """Seconds for which its disk has made no progress."""
    verdict: Verdict | None = None


def encode(message: object) -> bytes:
    """Return a message as it is sent."""
    return msgspec.msgpack.encode(message)


def decode[T](data: bytes, kind: type[T]) -> T:
    """Reverse `encode`. Raises TransferError if the message is invalid."""
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (ValueError, TypeError, RecursionError) as error:
        raise TransferError(f"a message of the transfer is invalid: {error}") from None
