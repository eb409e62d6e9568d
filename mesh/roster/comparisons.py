"""Starts and accepts a node's comparisons, and limits their number and their rate."""

import asyncio
import os
import random
import socket
from functools import partial
from uuid import UUID

from covey.discovery.relay.framing import COMPARE_HEAD
from covey.discovery.relay.sockets import connect
from covey.errors import CoveyError
from covey.transports.lookup import SocketAddress, lookup, zoned_host
from covey.util import timers
from covey.util.bounded import MAX_NODES, BoundedTable
from covey.util.logs import get_logger

from .conversation import converse
from .host import Keeper, short
from .links import TAG_SIZE, Link, SocketLink, Step, WhisperLink

_log = get_logger(__name__)
_TIMEOUT = 30.0
"""Seconds for a whole comparison, which allows for a slow path and a busy peer."""
_CONNECT_TIMEOUT = 5.0
_PEER_PATIENCE = 2.0
"""Seconds after which the next peer is tried, although a comparison is still running."""
_NEW_NODE_TIME = 3.0
"""Seconds for which a node counts as new. It may be a short command, so it compares at once."""
_JITTER = 0.5
_JITTER_PER_PEER = 0.02
"""An older node first waits for up to these seconds. All would otherwise call the one node that has news."""
_MAX_ACCEPTED = 128
"""The most comparisons that others have begun. Any host can begin one, so the oldest makes room."""
_MAX_CALLS = 3
"""The most calls at once to one host, or for one tie. All members answer a returning node, and one is enough."""
_MAX_PLACES = 256
_ATTEMPTS = 3
_FIRST_PAUSE = 1.0
_MAX_PAUSE = 16.0
"""Seconds between calls to one address. The pause doubles while they change nothing, as with a hub of another mesh."""
_Address = tuple[str, int]


class Comparisons:
    """The comparisons of one node. They run as tasks of its keeper."""

    def __init__(self, keeper: Keeper) -> None:
        self._keeper = keeper
        self._now = asyncio.get_running_loop().time
        self.whispers_heard = 0
        """Counts the messages of the comparisons that this node has with peers, which shows their progress."""
        self._links: dict[tuple[UUID, bytes], WhisperLink] = {}
        self._accepted: dict[asyncio.Task[bool], None] = {}
        self._following: asyncio.Task[None] | None = None
        self._compared: BoundedTable[UUID, tuple[str, str]] = BoundedTable(MAX_NODES)
        """The digests of each peer and of this node at their last comparison. The same pair is not compared again."""
        self._calling: dict[_Address, bytes | None] = {}
        """The addresses that are being called or have just been, each with the tie in its notice; None for a hub."""
        self._connected: set[_Address] = set()
        """Those with a call in progress."""
        self._wanted_again: set[_Address] = set()
        self._pauses: BoundedTable[_Address, tuple[bytes, float]] = BoundedTable(_MAX_PLACES)
        """This node's tie after its last call to each address, and the pause that followed."""

    @property
    def _is_new(self) -> bool:
        return self._now() < self._keeper.started_at + _NEW_NODE_TIME

    @property
    def _tie(self) -> bytes:
        return b"" if self._keeper.record is None else self._keeper.record.tie

    # -- peers

    def with_peer(self, uuid: UUID) -> asyncio.Task[bool]:
        """Compare lists with a peer; the result is whether it has merged this node's."""
        tag = os.urandom(TAG_SIZE)
        return self._begin_whispers(uuid, tag, is_caller=True)

    def follow_peers(self) -> None:
        """Compare with the peers that have other digests, one after another, until there are none."""
        if self._following is None or self._following.done():
            self._following = self._keeper.spawn(self._follow_peers())

    async def _follow_peers(self) -> None:
        keeper = self._keeper
        while self._differing() and not keeper.host.is_leaving:
            if not self._is_new:
                await asyncio.sleep(random.uniform(0, _JITTER + _JITTER_PER_PEER * len(keeper.digests)))
            differing = self._differing()
            if differing and not keeper.host.is_leaving:
                uuid = random.choice(list(differing))
                self._compared[uuid] = differing[uuid]
                await asyncio.wait([self.with_peer(uuid)], timeout=_PEER_PATIENCE)

    def _differing(self) -> dict[UUID, tuple[str, str]]:
        """Return the peers to compare with, each with its digest and this node's."""
        keeper = self._keeper
        if keeper.record is None or not keeper.is_member:
            return {}
        own = short(keeper.record.digest)
        return {
            uuid: (digest, own)
            for uuid, digest in keeper.digests.items()
            if digest != own and self._compared.get(uuid) != (digest, own)
        }

    def handle_whisper(self, uuid: UUID, head: bytes, message: bytes) -> None:
        """Handle a tag with a step, and a message."""
        if len(head) != TAG_SIZE + 1:
            return
        tag = head[:TAG_SIZE]
        if head[-1] == Step.FIRST and (uuid, tag) not in self._links:
            self._admit(self._begin_whispers(uuid, tag, is_caller=False))
        if (link := self._links.get((uuid, tag))) is None:
            return
        self.whispers_heard += 1
        if head[-1] == Step.END:
            link.end()
        else:
            link.put(message)

    def peer_exited(self, uuid: UUID) -> None:
        """End the comparisons with a peer. If it returns, they are tried again."""
        self._compared.pop(uuid, None)
        for (other, _), link in self._links.items():
            if other == uuid:
                link.end()

    def _begin_whispers(self, uuid: UUID, tag: bytes, *, is_caller: bool) -> asyncio.Task[bool]:
        keeper = self._keeper

        async def compare() -> bool:
            has_merged = await self._converse(link, uuid, is_caller=is_caller)
            if has_merged and keeper.record is not None and uuid in keeper.digests:
                # A peer whose datagrams are blocked cannot announce its new digest.
                keeper.digests[uuid] = short(keeper.record.digest)
            return has_merged

        link = WhisperLink(partial(keeper.host.whisper, uuid), tag, is_caller=is_caller)
        self._links[uuid, tag] = link
        task = keeper.spawn(compare(), is_urgent=is_caller)
        task.add_done_callback(lambda _: self._links.pop((uuid, tag)))
        return task

    # -- nodes with other secrets

    def accept(self, sock: socket.socket) -> None:
        """Take ownership of a connection that has asked for a comparison."""
        task = self._keeper.spawn(self._converse(SocketLink(sock), "a caller", is_caller=False))
        task.add_done_callback(lambda _: sock.close())  # A task that is cancelled at once never runs.
        self._admit(task)

    def _admit(self, task: asyncio.Task[bool]) -> None:
        if len(self._accepted) >= _MAX_ACCEPTED:
            oldest = next(iter(self._accepted))
            del self._accepted[oldest]
            oldest.cancel()
        self._accepted[task] = None
        task.add_done_callback(lambda _: self._accepted.pop(task, None))

    def call_hub(self, hub: SocketAddress) -> None:
        """Compare lists with the node that runs a hub."""
        self.call(zoned_host(hub), int(str(hub[1][1])), None)

    def call(self, host: str, port: int, tie: bytes | None) -> None:
        """Compare lists with the node at an address, unless this node gets the secret with that tie first."""
        address = host, port
        if address in self._calling:
            self._wanted_again.add(address)
            self._calling[address] = tie
            return
        alike = [other for other in self._connected if other[0] == host or self._calling.get(other) == tie]
        if len(alike) < _MAX_CALLS and len(self._calling) < _MAX_PLACES:
            self._calling[address] = tie
            self._keeper.spawn(self._keep_calling(address, self._start_call(address)))

    def _start_call(self, address: _Address) -> asyncio.Task[bool]:
        # A short command must not end before it has caught up. An empty tie shows that the other node is behind.
        may_be_behind = self._calling[address] != b"" and self._is_new and address not in self._pauses
        task = self._keeper.spawn(self._call(address), is_urgent=may_be_behind)
        self._connected.add(address)
        task.add_done_callback(lambda _: self._connected.discard(address))
        if may_be_behind:
            ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            task.add_done_callback(lambda _: ended.set_result(None))
            self._keeper.host.expect_peers(ended)
        return task

    async def _keep_calling(self, address: _Address, call: asyncio.Task[bool]) -> None:
        """Repeat a call that has failed or is wanted again, with a pause after each."""
        failures = 0
        try:
            while True:
                failures = 0 if await call else failures + 1
                tie, pause = self._pauses.get(address, (None, 0.0))
                pause = min(2 * pause, _MAX_PAUSE) if tie == self._tie else _FIRST_PAUSE
                self._pauses[address] = self._tie, pause
                await asyncio.sleep(pause)
                if address not in self._wanted_again and not 0 < failures < _ATTEMPTS:
                    return
                self._wanted_again.discard(address)
                call = self._start_call(address)
        finally:
            del self._calling[address]

    async def _call(self, address: _Address) -> bool:
        if self._calling.get(address) == self._tie or not self._keeper.is_member:
            return True
        try:
            async with timers.timeout(_CONNECT_TIMEOUT):
                sock = await connect((await lookup(*address))[0], COMPARE_HEAD)
        except OSError:
            return False
        return await self._converse(SocketLink(sock), address, is_caller=True)

    async def _converse(self, link: Link, other: object, *, is_caller: bool) -> bool:
        try:
            async with timers.timeout(_TIMEOUT):
                await converse(self._keeper, link, is_caller=is_caller)
        except (CoveyError, EOFError, OSError) as error:
            _log.info("the list of members was not compared with %s: %r", other, error)
            return False
        finally:
            link.close()
        return True
