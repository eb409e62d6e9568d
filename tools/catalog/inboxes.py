"""The inboxes of an agent: `[receive]` in its file."""

import asyncio
from collections.abc import Mapping
from typing import TYPE_CHECKING

from covey.errors import CoveyError
from covey.files.wire import inbox_service
from covey.util.logs import get_logger
from covey.util.unexpected import run_until_one_ends, stop_task

if TYPE_CHECKING:
    from covey.files.inbox import FileInbox
    from covey.mesh.node import Node

_log = get_logger(__name__)
_RETRY_INTERVAL = 2.0


class Inboxes:
    """Keeps inboxes open. One whose disk is missing or hangs does not delay the rest of the agent."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._tasks: dict[tuple[str, str], asyncio.Task[None]] = {}

    async def apply(self, folders: Mapping[str, str]) -> None:
        """Open these inboxes, and close all others."""
        for key in self._tasks.keys() - folders.items():
            await stop_task(self._tasks.pop(key))
        for key in folders.items() - self._tasks.keys():
            self._tasks[key] = asyncio.create_task(self._keep_open(*key), name="an inbox")

    async def _keep_open(self, name: str, folder: str) -> None:
        from covey.files.inbox import receive_files

        known_problem = ""
        while True:
            inbox = receive_files(self._node, folder, inbox=name)
            try:
                async with inbox:
                    known_problem = ""
                    await run_until_one_ends(_log_arrivals(name, inbox), self._wait_until_withdrawn(name))
            except CoveyError as error:
                if str(error) != known_problem:
                    known_problem = str(error)
                    _log.warning("cannot open the inbox %r, and keeps trying: %s", name, error)
            finally:
                await _log_arrivals(name, inbox)  # A closing inbox completes the updates that have begun.
            await asyncio.sleep(_RETRY_INTERVAL)

    async def _wait_until_withdrawn(self, name: str) -> None:
        """Return if a certificate no longer permits an inbox, so that it is opened again when a new one does."""
        while inbox_service(name) in self._node.own_services:  # noqa: ASYNC110 - no event reports that
            await asyncio.sleep(_RETRY_INTERVAL)


async def _log_arrivals(name: str, inbox: FileInbox) -> None:
    from covey.files.inbox import arrival_text

    async for arrival in inbox:
        _log.warning("inbox %s: %s", name, arrival_text(arrival))
