"""The states of a subscription at one publisher, and the answers that a read has collected."""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence
    from uuid import UUID

    from ...peer import Peer
    from ..pattern import TopicPattern
    from ..state.named_holders import NamedHolders


class StreamState(enum.Enum):
    """The state of one subscription at one publisher.

    ::

        STARTING --caught up--> LIVE --connection lost--> INTERRUPTED --peer exits and enters again--> REJOINING
                                 ^-----------caught up---------+-------------------------------------------+
    """

    STARTING = enum.auto()
    """The subscription's first catch-up has not ended."""
    LIVE = enum.auto()
    """The subscription gets new messages on the current connection."""
    INTERRUPTED = enum.auto()
    """The subscription was live on an earlier connection, and resumes where it left off."""
    REJOINING = enum.auto()
    """The subscription was live before the publisher was declared gone, and the publisher has entered again."""


class Respondent(NamedTuple):
    """A peer that a `get` has asked."""

    peer: Peer
    stored: Sequence[TopicPattern] | None
    """The patterns of the peer's keepers; None if the peer has never said whether it has any."""
    has_answered: bool
    is_present: bool
    has_failed: bool = False
    """Whether the peer's keeper could not read its file. Such a failure does not count as an answer."""


class KeeperAnswer(NamedTuple):
    """What one node's keepers have told a `get` after their stored messages: their patterns, and whom else to ask."""

    stored: Sequence[TopicPattern]
    named: NamedHolders
    """The other nodes that hold matching values."""


class Answers:
    """What a `get` has learned about the nodes that it has asked, apart from their values.

    Attributes:
        begun: the peers that have begun to answer.
        keepers: the latest complete answer of each node that has a keeper, including this node.
        failed: the nodes whose keepers could not read everything.
        presumed_running: the writers whose stored values were ignored, because only the keeper has seen them exit.
        subscribers: the silent peers that subscribe to topics, and so may be keepers.
        lost: the peers that have exited in the middle of their answer, or may only have been cut off.
    """

    def __init__(self) -> None:
        self.begun: set[UUID] = set()
        self.keepers: dict[UUID, KeeperAnswer] = {}
        self.failed: set[UUID] = set()
        self.presumed_running: set[UUID] = set()
        self.subscribers: set[UUID] = set()
        self.lost: dict[UUID, Peer] = {}
