"""A node's access to the hubs that relay its connections."""

from __future__ import annotations

import socket
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING

from ..config import NodeConfig
from .driver import PeerDriver
from .ports import Ports

if TYPE_CHECKING:
    from covey.discovery.relay.answers import Answers
    from covey.discovery.relay.client import RelayClient

    from .forwarding import Forwarding


class HubAccess:
    """Creates the relay client on first use, so that a node without hubs never imports it.

    Attributes:
        client: calls peers through hubs; None until a hub is used.
        forwarding: exchanges datagrams with peers through hubs; None until a hub is used.
        adopt: takes ownership of a peer's connection, given its target and the peer's address.
    """

    def __init__(
        self,
        config: NodeConfig,
        ports: Ports,
        driver: PeerDriver,
        adopt: Callable[[socket.socket, int, str], None],
    ) -> None:
        self.client: RelayClient | None = None
        self.forwarding: Forwarding | None = None
        self.adopt = adopt
        self._config = config
        self._ports = ports
        self._driver = driver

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

            from .forwarding import Forwarding

            self.forwarding = forwarding = Forwarding(self._config.uuid, self._driver)
            trust = self._config.trust
            self.client = RelayClient(
                self._config.uuid,
                Unsealed() if trust is None else trust.requests(),
                lambda: self._ports.port,
                self.adopt,
                self.answers,
                lambda uuid: uuid in self._driver.table,
                forwarding.datagrams,
            )
        return self.client
