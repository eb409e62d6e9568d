"""Disconnects the peers whose keys have been removed from a `CertificateDirectory`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from .authenticators import CertificateDirectory

if TYPE_CHECKING:
    from covey.transports.authentication import Spawner

    from .pipe import Pipe

_INTERVAL = 1.0
"""Seconds between checks. A key must be missing in two, because a tool may be rewriting its file, and a client that is
refused when it reconnects may give up for good."""
_REASON = "its key was removed"


class KeyWatch:
    """Checks the directories for as long as a socket has peers that they have admitted."""

    def __init__(self, spawn: Spawner, disconnect: Callable[[Pipe, str], None]) -> None:
        self._spawn = spawn
        self._disconnect = disconnect
        self._admitted: dict[Pipe, CertificateDirectory] = {}
        self._is_running = False

    def add(self, pipe: Pipe, authenticator: object) -> None:
        """Watch the key of a peer whose handshake is complete, if a directory has admitted it."""
        if not isinstance(authenticator, CertificateDirectory) or not authenticator._lists(_user_id(pipe)):
            return
        self._admitted[pipe] = authenticator
        if not self._is_running:
            self._is_running = True
            self._spawn(self._run(), "the certificate directory")

    async def _run(self) -> None:
        missing: set[Pipe] = set()
        try:
            while self._admitted:
                await asyncio.sleep(_INTERVAL)
                missed_before = missing
                missing = await self._unlisted()
                for pipe in missing & missed_before:
                    self._disconnect(pipe, _REASON)
        finally:
            self._is_running = False

    async def _unlisted(self) -> set[Pipe]:
        """Return the connected peers whose keys are certainly not in their directories."""
        readable = [directory for directory in set(self._admitted.values()) if await directory._reload()]
        self._admitted = {pipe: found for pipe, found in self._admitted.items() if pipe.link is not None}
        return {
            pipe
            for pipe, directory in self._admitted.items()
            if directory in readable and not directory._lists(_user_id(pipe))
        }


def _user_id(pipe: Pipe) -> str:
    return "" if pipe.properties is None else pipe.properties.user_id
