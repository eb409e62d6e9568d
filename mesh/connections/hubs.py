"""A node's access to the hubs that relay its connections."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING
from uuid import UUID

from ..config import NodeConfig
from ..peers.membership import Membership
from .ports import Ports

if TYPE_CHECKING:
    from covey.discovery.relay.answers import Answers
    from covey.discovery.relay.client import RelayClient

_GOODBYE_TIMEOUT = 0.2
"""Seconds for the hubs to confirm the goodbyes, which would be lost if the connection were reset first."""


class HubAccess:
    """Creates the relay client on first use, so that a node without hubs never imports it.

    Attributes:
        client: calls peers through hubs; None until a hub is used.
        adopt: takes ownership of a peer's connection, given its target and the peer's address.
    """

    def __init__(
        self,
        config: NodeConfig,
        ports: Ports,
        membership: Membership,
        adopt: Callable[[socket.socket, int, str], None],
    ) -> None:
        self.client: RelayClient | None = None
        self.adopt = adopt
        self._config = config
        self._ports = ports
        self._membership = membership

    @cached_property
    def answers(self) -> Answers:
        """Matches incoming reverse connections with the requests for them."""
        from covey.discovery.relay.answers import Answers

        return Answers()

    def start_client(self) -> RelayClient | None:
        """Return the relay client, creating it on first use; None if relaying is disabled."""
        if self.client is None and self._config.relay:
            from covey.discovery.relay.client import RelayClient
            from covey.discovery.relay.wire import Unsealed

            trust = self._config.trust
            self.client = RelayClient(
                self._config.uuid,
                Unsealed() if trust is None else trust.requests(),
                lambda: self._ports.port,
                self.adopt,
                self.answers,
                lambda uuid: uuid in self._membership.table,
                self._membership.use_hubs().datagrams,
            )
        return self.client

    async def say_goodbye(self) -> None:
        """Say goodbye to the peers that are reached through hubs, and wait until those have forwarded it."""
        forwarding = self._membership.forwarding
        if forwarding is None or not forwarding.close() or not forwarding.datagrams.hubs:
            return
        pending, confirmed = set(forwarding.datagrams.hubs.values()), asyncio.Event()

        def confirm(hub: UUID) -> None:
            pending.discard(hub)
            if not pending:
                confirmed.set()

        forwarding.on_confirmed = confirm
        for send in forwarding.datagrams.hubs:
            forwarding.datagrams.opt_in(send)
        with suppress(TimeoutError):
            async with asyncio.timeout(_GOODBYE_TIMEOUT):
                await confirmed.wait()
