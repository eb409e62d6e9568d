"""How far a subscription has got at a publisher."""

from __future__ import annotations

import enum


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
