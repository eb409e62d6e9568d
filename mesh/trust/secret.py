"""The security mode in which members share a secret."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING
from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.host import AnnouncerHost
from covey.discovery.announce.listener import AnnouncementListener
from covey.discovery.beacon.codec import BeaconCodec
from covey.discovery.beacon.sealed import SealedBeacons
from covey.errors import KeyFileError
from covey.logs import get_logger
from covey.marks import built_in
from covey.security.member_files import SECRET_FILE, is_folder_name, system_store
from covey.security.mesh_seals import AnnouncementSealer, BeaconSealer
from covey.security.mesh_trust import MeshTrust
from covey.security.secret import Secret, Successor
from covey.security.trust.node_ids import make_id
from covey.security.trust.signing import Signer
from covey.system.accounts import own_uid

from ..peer import Timings
from ..trust_mode import NO_LISTENER, MayClaim, Trust, TrustListener, any_claim, claimed_ids

if TYPE_CHECKING:
    from covey.discovery.etcd.records import RecordCodec
    from covey.discovery.relay.wire import HubSealing as RequestSeal
    from covey.discovery.tipc.core import ServiceNames
    from covey.security.curve.keys import CurveKeys
    from covey.security.mechanism import AuthenticationReply, AuthenticationRequest
    from covey.security.noise.security import NoiseServer


_log = get_logger(__name__)
_TAG_SIZE = 16
_NAME_SIZE = 16
_REMINDER_INTERVAL = 600.0
"""Seconds between warnings that the secret's file has been replaced."""


@built_in
class SecretTrust(MeshTrust, Trust):
    """Accepts nodes that have the secret, provided that their uuid matches their key."""

    has_ordered_numbers = False

    def __init__(self, secret: Secret, mesh: str, keys: CurveKeys | None = None) -> None:
        MeshTrust.__init__(self, secret, mesh, keys)
        Trust.__init__(self)
        secret.advance_rotation(time.time())
        self._used = secret.in_use
        self._signer = Signer.of_member(self.keys)
        """Proves to hubs that this node's uuid is its own."""
        self._file_secrets: list[Secret] = []
        """The secrets that this node has used; its file has another only if that was replaced by hand."""
        self._remember(secret, *self._used)
        self._is_replaced = False
        self._read_error: KeyFileError | None = None
        """Why the secret's file cannot be read since it last changed."""
        self._next_reminder = -inf
        """The loop's time from which a replaced file is reported again."""
        self._version: tuple[int, ...] = ()
        """The inode and timestamps of the secret's file when it was last read."""
        self._saved = secret.successor
        self._shared: Successor | None = None
        """The successor that was last offered to the machine's membership."""
        self._has_news = asyncio.Event()
        self._last_received = b""
        """The latest successor from a peer, which may become acceptable once this machine's clock is set."""

    @property
    def secret(self) -> Secret:
        """The node's own secret, which follows rotations while the node runs."""
        return self._secret

    def server_security(self, may_claim: MayClaim = any_claim) -> NoiseServer:
        """Return server security that accepts the holders of the secret."""
        return self._noise_server(partial(self, may_claim=may_claim))

    def __call__(
        self, request: AuthenticationRequest, /, may_claim: MayClaim = any_claim
    ) -> AuthenticationReply:
        """Decide whether to accept a connection whose key has been authenticated."""
        reply = super().__call__(request)
        (key,) = request.credentials
        if reply.status != 200 or all(may_claim(uuid, key) for uuid in claimed_ids(request)):
            return reply
        from covey.security.mechanism import AuthenticationReply

        return AuthenticationReply(400, "this identity belongs to another member")

    def new_id(self) -> UUID:
        return make_id(self._signer.public_bytes, os.urandom(9))

    def announcer(
        self,
        uuid: UUID,
        listener: AnnouncementListener,
        host: AnnouncerHost,
        sequence: int,
        refused: Callable[[str, str], None],
    ) -> Announcer:
        """Return the announcer; it never calls `refused`, as all holders of the secret are accepted."""
        return Announcer(uuid, self.announcements(), listener, sequence, os.urandom, host=host)

    def beacons(self) -> BeaconCodec:
        return SealedBeacons(BeaconSealer(self._secret, self._mesh), time.time_ns() // 1000)

    def announcements(self) -> AnnouncementSealer:
        return AnnouncementSealer(self._secret, self._mesh)

    def requests(self) -> RequestSeal:
        from covey.security.mesh_seals import RequestSealer

        return RequestSealer(self._secret, self._mesh, self._signer)

    def records(self) -> RecordCodec:
        from covey.discovery.etcd.records import SealedRecords
        from covey.security.mesh_seals import RecordSealer

        secret = self._secret.in_use[0]
        sealer = RecordSealer(secret, self._mesh, "etcd")
        tag = secret.derive("etcd tag", self._mesh)[:_TAG_SIZE]
        return SealedRecords(sealer, tag, os.urandom(_NAME_SIZE), time.time_ns() // 1000)

    def tipc_names(self) -> ServiceNames:
        from covey.discovery.tipc.core import ServiceNames

        return ServiceNames.of(self._mesh, self._secret.in_use[0])

    # -- the next secret, which members exchange like revocation lists

    @property
    def list_number(self) -> int:
        """Identifies the next secret and its start time; 0 if there is none."""
        following = self._secret.following(time.time())
        return 0 if following is None else max(1, following.begins - following.advance)

    @property
    def list_data(self) -> bytes:
        """The next secret, sealed with the current one."""
        return self._secret.tell_successor(time.time())

    def apply_list(
        self, data: bytes, rotation: bytes = b"", *, listener: TrustListener = NO_LISTENER
    ) -> bool:
        """Handle a peer's next secret; return whether it changed ours."""
        self._last_received = data
        now = time.time()
        if not self._secret.hear_successor(data, now):
            return False
        self._advance_rotation(now, listener)
        self._has_news.set()
        _log.info("mesh %r has a next secret", self._mesh)
        return True

    def _advance_rotation(self, now: float, listener: TrustListener) -> None:
        self._secret.advance_rotation(now)
        former = self._used
        self._used = self._secret.in_use
        if self._used is former:
            return
        if self._used[0] != former[0]:
            self.rekeyed.set()
        if any(secret not in former for secret in self._used):
            listener.sealing_key_added()
        self._remember(*self._used)

    def _remember(self, *secrets: Secret) -> None:
        for secret in secrets:
            if secret not in self._file_secrets:  # It is copied, because a rotation changes it in place.
                self._file_secrets.append(Secret.read(secret.text(), "the secret"))

    async def follow(self, listener: TrustListener, timings: Timings) -> None:
        """Switch to the next secret on time, and keep the secret's file and the peers in sync."""
        must_announce = True
        try:
            while True:
                if must_announce and self.list_number:  # The number is 0 while this machine's clock is wrong.
                    must_announce = False
                    listener.list_changed()
                # This is cheaper than a timeout, which raises two exceptions each time.
                timer = asyncio.get_running_loop().call_later(timings.secret_check, self._has_news.set)
                try:
                    await self._has_news.wait()
                finally:
                    timer.cancel()
                must_announce |= self.apply_list(self._last_received, listener=listener)
                self._has_news.clear()
                must_announce |= await self._sync_file(listener)
        finally:
            is_saved = self._secret.successor == self._saved == self._shared
            if not is_saved:  # A short command may leave at once.
                await self._sync_file(listener)

    async def _sync_file(self, listener: TrustListener) -> bool:
        """Read the secret's file, then save what it lacks; return whether it had news for the peers."""
        self._version, stored = await asyncio.to_thread(self._read)
        is_news = self._merge(stored, listener)
        self._warn_if_replaced()
        if (successor := self._secret.successor) != self._saved:
            await asyncio.to_thread(self._save)
            self._saved = successor
        if successor != self._shared:
            await asyncio.to_thread(self._save_for_machine)
            self._shared = successor
        return is_news

    def _save_for_machine(self) -> None:
        """As root, also update the machine's copy of this secret, which a personal membership may hide."""
        if own_uid() != 0 or not is_folder_name(self._mesh):
            return
        path = os.path.join(system_store().folder(self._mesh), SECRET_FILE)
        if os.path.abspath(path) == self._secret.path:
            return
        with contextlib.suppress(KeyFileError):
            shared = Secret.load(path)
            if shared.take_from(self._secret, time.time()):
                shared.save_rotation()

    def _read(self) -> tuple[tuple[int, ...], Secret | None]:
        """Return the version of the secret's file, and its content if that has changed."""
        self._read_error = None
        try:
            status = os.stat(self._secret.path)
            # Deployment tools may give the new file the modification time of the old one.
            version = (status.st_ino, status.st_mtime_ns, status.st_ctime_ns)
            if version != self._version:
                return version, Secret.load(self._secret.path)
        except KeyFileError as error:
            if self._version:  # A pipe is never readable again, nor is root's file after dropping privileges.
                self._read_error = error
        except OSError:
            pass
        return self._version, None

    def _merge(self, stored: Secret | None, listener: TrustListener) -> bool:
        """Adopt what `covey secret rotate` has added, so that saving cannot undo it; return whether it is news."""
        now = time.time()
        is_news = stored is not None and self._secret.take_from(stored, now)
        self._advance_rotation(now, listener)
        if stored is not None:
            self._is_replaced = stored not in self._file_secrets
            if self._secret.successor == stored.successor:
                self._saved = stored.successor
            elif self._is_outdated(stored, now):
                self._saved = None
        return is_news

    def _is_outdated(self, stored: Secret, now: float) -> bool:
        """Whether the file lacks our next secret, for example because it was restored from a backup."""
        successor = self._secret.successor
        if successor is None or stored == Secret(successor.value):
            return False
        # A successor that is not due may only seem so because this machine's clock is wrong.
        return stored.successor is None or stored.successor.is_due(now)

    def _warn_if_replaced(self) -> None:
        now = asyncio.get_running_loop().time()
        if self._is_replaced:
            problem = f"the secret in {self._secret.path} has been replaced, but this program still uses the old one"
        elif self._read_error is not None:
            problem = (
                f"this program uses the old secret, and cannot read the changed file ({self._read_error})"
            )
        else:
            self._next_reminder = -inf
            return
        if now >= self._next_reminder:
            self._next_reminder = now + _REMINDER_INTERVAL
            _log.warning(
                "%s: former members of mesh %r have access until you restart it", problem, self._mesh
            )

    def _save(self) -> None:
        if self._is_replaced:  # Saving would let the members of the old secret back in.
            return
        try:
            path = self._secret.save_rotation()
        except KeyFileError as error:
            _log.warning(
                "the next secret of mesh %r cannot be saved (%s); copy the new file here before the old secret expires",
                self._mesh,
                error,
            )
            return
        if path != self._secret.path:
            _log.warning(
                "the next secret of mesh %r was saved only for this user, in %s; for other users, update %s before the "
                "old secret expires: copy the new file there, or run a node as its owner (sudo covey peers)",
                self._mesh,
                path,
                self._secret.path,
            )
