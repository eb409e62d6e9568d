"""A node's list of members: applies its changes, and decides when to compare it with others.

::

    the node compares with     when                                                  see
    a peer                     the peer's header has another digest                  `comparisons.py`
    a node on its link         that node's notice identifies another secret          `notices.py`
    its hubs                   they have a record that it cannot open

While all lists agree and have no removal, this module only sets a header. The others are imported on first use.
"""

import asyncio
import socket
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from covey.errors import CoveyError, ProtocolError
from covey.security.member_record import NOTICE_MAGIC, MemberRecord
from covey.security.secret import Secret
from covey.system.threads import to_thread
from covey.util.logs import get_logger
from covey.util.timers import EarliestTimer

from ..events import Entered, Exited, Whisper
from ..pairing import mesh_command, removal_advice
from .host import ROSTER_PREFIX, RosterHost, SecretUser, short

if TYPE_CHECKING:
    from covey.discovery.beacon.udp import Datagram
    from covey.discovery.sighting import Place
    from covey.security.roster.core import Listing
    from covey.security.roster.store import Change, Outcome
    from covey.transports.lookup import SocketAddress

    from ..trust_mode import TrustListener
    from .comparisons import Comparisons
    from .notices import Notices

HEADER_MEMBER: Final = "X-COVEY-MEMBER"
"""Announcement and HELLO header: the short ID of the sender's entry, and the short digest of its list."""
_RETRY_INTERVAL = 30.0
"""Seconds between attempts to store a removal that no file has accepted."""
_log = get_logger(__name__)


def announced_id(headers: Mapping[str, str]) -> str:
    """Return the short ID that a peer claims; empty if it has no entry."""
    return headers.get(HEADER_MEMBER, "").partition(" ")[0]


class RosterKeeper:
    """Follows the list of a node whose secret comes from a file. That file may get or lose its list at any time.

    Attributes:
        record: the current state, which may be ahead of the files; None while there is no list.
        headers: what this node announces of its list.
        digests: the short digest of each peer that has a list.
    """

    host: RosterHost

    def __init__(self, trust: SecretUser, mesh: str, listener: TrustListener) -> None:
        self.trust = trust
        self.mesh = mesh
        self.record = trust.secret.member
        self.headers: dict[str, str] = {}
        self.digests: dict[UUID, str] = {}
        self._listener = listener
        self._loop = asyncio.get_running_loop()
        self.started_at = self._loop.time()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._urgent: set[asyncio.Task[Any]] = set()
        self._updating = asyncio.Lock()
        self._deferred: list[Change] = []
        self._is_refresh_due = False
        self._switch_timer = EarliestTimer(self.switch)
        self._retry_timer = EarliestTimer(self._refresh_soon)
        self._must_switch = False
        self._is_stopped = False
        self._warning = ""

    # -- lifecycle

    def start(self, host: RosterHost) -> None:
        """Set the header. Call this before the node announces itself."""
        self.host = host
        self.trust.may_adopt = self._may_adopt
        self._use(self.record)

    def announced(self) -> None:
        """After a removal, tell the link, and bring this machine's files up to date."""
        if self.record is not None and self.record.removals:
            self._notices.broadcast()
            self._refresh_soon()

    def is_busy(self) -> bool:
        """Whether a leaving node should wait, because a machine may run nothing but short commands."""
        return bool(self._urgent)

    async def stop(self) -> None:
        """End all comparisons."""
        self._is_stopped = True
        self._switch_timer.cancel()
        self._retry_timer.cancel()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def spawn[T](self, work: Coroutine[Any, Any, T], *, is_urgent: bool = False) -> asyncio.Task[T]:
        """Run a task until the node leaves, which waits briefly for an urgent one."""
        task = asyncio.create_task(work, name="the list of members")
        for tasks in (self._tasks, self._urgent) if is_urgent else (self._tasks,):
            tasks.add(task)
            task.add_done_callback(tasks.discard)
        if self._is_stopped:
            task.cancel()
        return task

    # -- the list

    @property
    def is_member(self) -> bool:
        """Whether this node has an entry that no known removal excludes."""
        return self.record is not None and self.record.is_member

    @property
    def is_removed(self) -> bool:
        """Whether this node has learned that a removal excludes it."""
        return self.record is not None and not self.record.is_member

    @property
    def advice(self) -> str:
        """How this machine can return if it was removed."""
        return removal_advice(self.mesh, self.trust.secret.path)

    async def update(
        self, change: Change | None = None, *, switch_delay: float = 0.0, must_store: bool = False
    ) -> Outcome | None:
        """Change and store the list, and use its secret; return None if there is no list any more.

        Args:
            switch_delay: seconds for which the present secret stays in use, because a new one ends all connections.
            must_store: whether to raise, and change nothing, if the membership cannot be written.

        Raises:
            CoveyError: `change` has failed, or the files cannot be read.
        """
        from covey.security.roster.store import update, update_with_machine

        def change_all(listing: Listing) -> Listing:
            for deferred in batch:
                with suppress(ProtocolError):
                    listing = deferred(listing)
            return listing if change is None else change(listing)

        def change_files(path: str, known: MemberRecord | None) -> Outcome | None:
            outcome = update(path, change_all, known, must_store=must_store)
            return outcome and update_with_machine(path, self.mesh, outcome)

        async with self._updating:
            batch = self._deferred
            self._deferred = []
            outcome = await to_thread(change_files, self.trust.secret.path, self.record)
            # The user may have replaced the secret meanwhile.
            if outcome is None or self.record is None or outcome.record.origin != self.record.origin:
                return None
            has_other_secret = self.record.current[0] not in outcome.record.current
            self._must_switch |= has_other_secret
            self._use(outcome.record)
            self._report_storage(outcome)
        if self._switch_timer.handle is None:
            if has_other_secret and switch_delay:
                self._switch_timer.set(self._loop.time() + switch_delay)
            else:
                self.switch()
        return outcome

    def update_soon(self, change: Change) -> None:
        """Apply a change with the next update, and ignore it if it fails."""
        self._deferred.append(change)
        self._refresh_soon()

    def switch(self) -> None:
        """Use the list's secret now."""
        self._switch_timer.reset()
        record = self.record
        if record is None or not self._must_switch or self._is_stopped:
            return
        self._must_switch = False
        has_switched = self.trust.switch_to(Secret.read(record.secret, "the list of members"), self._listener)
        self._use(record)
        if has_switched:
            self.host.restart_settling()
            self._notices.broadcast()

    def _may_adopt(self, stored: Secret) -> bool:
        """Handle files that have changed; return whether the node is to use their secret as it is."""
        known = self.record
        found = stored.member
        has_removals = any(record is not None and record.removals for record in (known, found))
        if has_removals:
            self._refresh_soon()
        if known is not None and has_removals:
            is_same_list = known.knows(stored.fingerprint) if found is None else found.origin == known.origin
            if is_same_list:
                # The files may come from a backup, so the refresh merges them with what this node knows.
                return stored.fingerprint in known.current and self._switch_timer.handle is None
        self._must_switch = False
        self._use(found)
        return True

    def _refresh_soon(self) -> None:
        async def refresh() -> None:
            async with self._updating:  # An update that is running may have read the files too early.
                self._is_refresh_due = False
            try:
                await self.update()
            except CoveyError as error:
                self._warn(f"the list of members of mesh {self.mesh!r} cannot be used: {error}")

        if not self._is_refresh_due:
            self._is_refresh_due = True
            self.spawn(refresh(), is_urgent=True)

    def _use(self, record: MemberRecord | None) -> None:
        self.record = record
        if self.is_removed:
            self._warn(self.advice)
        # A new digest would make all peers call this node, which is about to drop them.
        if self._must_switch:
            return
        header = "" if record is None else f"{short(record.id)} {short(record.digest)}"
        if header != self.headers.get(HEADER_MEMBER, ""):
            self.headers[HEADER_MEMBER] = header
            self.host.set_header(HEADER_MEMBER, header)
        self._compare_if_different(self.digests)

    def _report_storage(self, outcome: Outcome) -> None:
        if outcome.error is None or not outcome.record.is_member:
            return
        if outcome.has_copy:
            self._warn(
                f"a removal from mesh {self.mesh!r} was stored only for this user ({outcome.error}); "
                f"to store it for all programs of this machine, run: sudo {mesh_command('members', self.mesh)}"
            )
            return
        self._retry_timer.set(self._loop.time() + _RETRY_INTERVAL)
        self._warn(
            f"a removal from mesh {self.mesh!r} cannot be stored ({outcome.error}); covey keeps trying, but until "
            "then, programs that start here admit the removed machine"
        )

    def _warn(self, text: str) -> None:
        if text != self._warning:
            self._warning = text
            _log.warning("%s", text)

    # -- reasons to compare

    @cached_property
    def comparisons(self) -> Comparisons:
        """Compares this node's list with others."""
        from .comparisons import Comparisons

        return Comparisons(self)

    @cached_property
    def _notices(self) -> Notices:
        from .notices import Notices

        return Notices(self, lambda host, port, tie: self.comparisons.call(host, port, tie))

    def peer_announced(self, uuid: UUID, headers: Mapping[str, str]) -> None:
        """Handle the first or the changed headers of a peer."""
        if digest := headers.get(HEADER_MEMBER, "").partition(" ")[2]:
            self.digests[uuid] = digest
            self._compare_if_different({uuid: digest})

    def handle_event(self, event: Entered | Exited) -> None:
        """Handle a peer that enters or exits."""
        uuid = event.peer.uuid
        if isinstance(event, Entered):
            self.peer_announced(uuid, event.peer.headers)
        elif self.digests.pop(uuid, None) is not None and "comparisons" in vars(self):
            self.comparisons.peer_exited(uuid)

    def _compare_if_different(self, digests: Mapping[UUID, str]) -> None:
        record = self.record
        if record is None or not record.is_member or self._must_switch:
            return
        if set(digests.values()) - {short(record.digest)}:
            self.comparisons.follow_peers()

    def handle_whisper(self, event: Whisper) -> bool:
        """Handle a whisper that belongs to a comparison; return False for any other."""
        if len(event.frames) != 3 or event.frames[0] != ROSTER_PREFIX:
            return False
        self.comparisons.handle_whisper(event.peer.uuid, bytes(event.frames[1]), bytes(event.frames[2]))
        return True

    def accept(self, sock: socket.socket) -> None:
        """Take ownership of a connection that has asked for a comparison."""
        self.comparisons.accept(sock)

    def overheard(self, datagram: Datagram, place: Place) -> bool:
        """Handle a datagram at the discovery port; return whether it is a notice."""
        if datagram.data.startswith(NOTICE_MAGIC):
            self.heard_notice(datagram.data, datagram.scoped_source)
            return True
        if self.record is not None and self.record.removals:
            self._notices.overheard(datagram.data, place)
        return False

    def notice(self) -> bytes:
        """Return a notice for this node's mDNS record; empty if it is no member."""
        return self._notices.sealed() if self.is_member else b""

    def heard_notice(self, notice: bytes, host: str) -> None:
        """Handle a notice of any list."""
        if self.is_member:
            self._notices.heard(notice, host)

    def hubs_unreadable(self, hubs: Sequence[SocketAddress]) -> None:
        """Handle a record of the hubs that this node cannot open. Either side may have missed a removal."""
        if self.is_member:
            for hub in hubs:
                self.comparisons.call_hub(hub)
