"""Keeps a node that returns from an outage apart from its peers, until it knows that none of them has been revoked.

The quarantine begins once all peers on other machines are lost, or have been unreachable for some seconds. It ends when
the network is back, and the members have had time to send their list. Peers on this machine are not affected.

A peer that enters meanwhile is quarantined as at the node's start (`quarantine.py`). One that has never exited stays a
peer, but its messages and new connections wait. Its old connections are reset, because the kernel would deliver their
backlog at once.
"""

import asyncio
from collections.abc import Callable
from uuid import UUID

from covey.endpoint import without_port
from covey.security.mechanism import Security
from covey.system.interface_lookup import is_local_address

from ..events import AnyEvent, Entered, Evasive, Exited, Recovered, Shout, Whisper
from ..peers.record import PeerRecord
from .manager import Connections
from .quarantine import Quarantine, delay_verdicts

_MIN_OUTAGE = 5.0
"""Seconds of silence that count as an outage. A revocation may take that long to reach a connected member, too."""
_SILENCE_POLL_INTERVAL = 0.5
_MIN_LISTENING = 0.3
"""Seconds after the first contact in which the members on the link can answer."""
_MAX_LISTENING = 2.0
"""Maximum seconds to listen while only some of the former peers are back. Members with a newer revocation list may seem
silent at first."""
_POLL_INTERVAL = 0.02
_LOST = frozenset({"expired", "link lost", "out of reach"})


class OutageQuarantine:
    """Quarantines the connections and messages of other machines from an outage until `release`.

    Attributes:
        queue: the handshakes, dials and messages that wait. Each outage has a new one.
        hidden: the peers that have entered during the quarantine, and that the rest of the node must not know of.
    """

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._table = connections.table
        self.queue = Quarantine(is_active=False)
        self.hidden: set[UUID] = set()
        self._silent: set[UUID] = set()
        """The peers on other machines that have become evasive or were lost, while no other peer on another machine has
        been heard."""
        self._senders: set[UUID] = set()
        """The peers that have events in the queue."""
        self._survivors: set[UUID] = set()
        """The peers on other machines that have not exited since the quarantine began."""
        self._has_silence = asyncio.Event()
        self._has_contact = asyncio.Event()

    # -- what is quarantined

    def handle_event(self, event: AnyEvent) -> bool:
        """Note a peer event; return whether it belongs into `queue`."""
        if isinstance(event, Evasive | Exited):
            self._note_silence(event)
        peer = getattr(event, "peer", None)
        if not self.queue.is_queueing or peer is None:
            return False
        if isinstance(event, Entered) and self.queue.is_active and self._is_elsewhere(peer.uuid):
            self._has_contact.set()
            self.hidden.add(peer.uuid)
            self._senders.add(peer.uuid)
        elif isinstance(event, Recovered | Whisper | Shout) and peer.uuid in self._survivors:
            self._has_contact.set()
            self._senders.add(peer.uuid)
        # Once a peer has a queued event, all its later events are queued too, so that they stay in order.
        return peer.uuid in self._senders

    def _note_silence(self, event: Evasive | Exited) -> None:
        peer = event.peer
        if isinstance(event, Exited):
            self._survivors.discard(peer.uuid)
            if event.reason not in _LOST:
                self._silent.discard(peer.uuid)
                return
            if peer.relay or not _is_local(peer.endpoint):
                self._silent.add(peer.uuid)
        self._has_silence.set()

    def guard(self, security: Security) -> Security:
        """Return server security that decides about a client on another machine only after an outage's quarantine."""
        return delay_verdicts(security, lambda request: self._quarantine_of(request.address))

    def _quarantine_of(self, host: str) -> Quarantine | None:
        if not self.queue.is_queueing or is_local_address(host):
            return None
        self._has_contact.set()
        return self.queue

    async def wait_after_dial(self, uuid: UUID) -> None:
        """Wait until a new connection to a peer may be used.

        One to a hidden peer carries no user data, so need not wait.
        """
        if self.queue.is_queueing and uuid in self._survivors:
            self._has_contact.set()
            await self.queue.wait()

    def _is_elsewhere(self, uuid: UUID) -> bool:
        record = self._table.records.get(uuid)
        return record is None or record.path.is_indirect or not _is_local(record.endpoint)

    # -- the course of an outage

    async def wait_for_return(self) -> None:
        """Wait for an outage, start the quarantine, and return once the members that are back could answer."""
        await self._wait_for_outage()
        self.queue.close()
        self.queue = Quarantine(is_active=True)
        self._has_contact.clear()
        self._reset_connections()
        await self._has_contact.wait()

        connections = self._connections
        connections.announce()
        deadline = connections.clock() + _MAX_LISTENING
        await asyncio.sleep(_MIN_LISTENING)
        while self._are_only_some_back() and connections.clock() < deadline:  # noqa: ASYNC110 - it is brief and rare
            await asyncio.sleep(_POLL_INTERVAL)

    async def release(
        self, is_permitted: Callable[[AnyEvent], bool], deliver: Callable[[AnyEvent], None]
    ) -> None:
        """End the quarantine, and deliver the events that are still permitted."""
        hidden = self.hidden
        self.hidden = set()

        def is_due(event: AnyEvent) -> bool:
            ends_known_peer = isinstance(event, Exited) and event.peer.uuid not in hidden
            return ends_known_peer or is_permitted(event)

        await self.queue.release(is_due, deliver)
        self._senders.clear()
        self._survivors.clear()
        self._silent.clear()

    async def _wait_for_outage(self) -> None:
        while True:
            await self._has_silence.wait()
            self._has_silence.clear()
            peers = self._peers_elsewhere()
            if any(not record.is_evasive or record.is_stalled for record in peers):
                self._silent.clear()  # Some peer is still reachable, so this is no outage.
            elif peers or self._silent:
                heard_before = self._connections.clock() - _MIN_OUTAGE
                if all(record.health.heard_at <= heard_before for record in peers):
                    self._silent.update(record.uuid for record in peers)
                    return
                asyncio.get_running_loop().call_later(_SILENCE_POLL_INTERVAL, self._has_silence.set)

    def _peers_elsewhere(self) -> list[PeerRecord]:
        return [record for uuid, record in self._table.peers.items() if self._is_elsewhere(uuid)]

    def _reset_connections(self) -> None:
        connections = self._connections
        connections.listener.publisher.refuse_peers(lambda peer: not _is_local(peer.address), "an outage")
        for record in self._peers_elsewhere():
            self._survivors.add(record.uuid)
            connections.topics.interrupt_peer(record.uuid)
            if (connection := connections.outgoing.get(record.uuid)) is not None:
                connection.redial(connection.endpoint)

    def _are_only_some_back(self) -> bool:
        back = sum(map(self._table.is_alive, self._silent))
        return 0 < back < len(self._silent)


def _is_local(endpoint: str) -> bool:
    return is_local_address(without_port(endpoint.removeprefix("tcp://")))
