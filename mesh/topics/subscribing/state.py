"""How far a subscription has got at a publisher."""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

    from ...peer import Peer
    from ..pattern import TopicPattern


class StreamState(enum.Enum):
    """The state of one subscription at one publisher.

    ::

        STARTING --caught up--> LIVE --connection lost--> INTERRUPTED --peer exits and enters again--> REJOINING
                                 ^-----------caught up---------+-------------------------------------------+
    """

    STARTING = enum.auto()
    """Its first catch-up has not ended."""
    LIVE = enum.auto()
    """It gets new messages on the current connection."""
    INTERRUPTED = enum.auto()
    """It was live on an earlier connection, and resumes where it left off."""
    REJOINING = enum.auto()
    """It was live before the publisher was declared gone."""


class Respondent(NamedTuple):
    """A peer that a `get` has asked."""

    peer: Peer
    stored: Sequence[TopicPattern] | None
    """The patterns of its keepers; None if it has never said whether it has any."""
    has_answered: bool
    is_present: bool
