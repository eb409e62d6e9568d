"""What all parts of `Retention` work with."""

from collections.abc import Callable
from typing import NamedTuple
from uuid import UUID

from ...sessions.accounting import Accounts
from ...sessions.router import Router
from ..mesh import MeshLink
from .brokers import Brokers
from .retained import RetainedMessages
from .retained_dates import RetainedDates
from .reversals import Reversals
from .wills import ClientWills


class RetentionState(NamedTuple):
    """The broker's components and tables that the parts of `Retention` share."""

    uuid: UUID
    """The uuid of this broker's node."""
    brokers: Brokers
    router: Router
    mesh: MeshLink
    accounts: Accounts
    write: Callable[[], None]
    """Flushes the pending packets."""
    messages: RetainedMessages
    dates: RetainedDates
    reversals: Reversals
    wills: ClientWills
