"""Draining: when something stops, the work that it has started gets a limited time to finish.

Services, `on_message` callbacks and the gateways for MQTT and HTTP all stop in the same steps. They take no new work,
pass on or drop what has not started, and give what is running to `drain`.
"""

import asyncio
from collections.abc import Collection
from math import inf
from typing import Any

from .logs import get_logger

_log = get_logger(__name__)
DEFAULT_DRAIN = 5.0
"""Seconds for which running calls may finish."""


async def drain(owner: str, calls: Collection[asyncio.Future[Any]], seconds: float) -> None:
    """Wait until running calls have ended. Cancel those that take too long, with a warning, and wait for that.

    Args:
        owner: the subject of the warning, such as `service 'measure'`.
        calls: a task or future for each call.
        seconds: how long they may take. With 0, the user has asked for their cancellation, and gets no warning.

    Cancel: the calls are cancelled at once.
    """
    try:
        if calls and seconds:
            _, late = await asyncio.wait(calls, timeout=None if seconds == inf else seconds)
            if late:
                _log.warning(
                    "%s cancels %d of its calls after %g s; to let them finish, raise drain= or --drain",
                    owner,
                    len(late),
                    seconds,
                )
    finally:
        if cancelled := [call for call in calls if call.cancel()]:
            await asyncio.wait(cancelled)
