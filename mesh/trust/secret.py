"""The mode of trust in which members share a secret."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import time
from collections.abc import Callable
from typing import TYPE_CHECKING
from uuid import UUID

from covey.discovery.announce.announcer import AnnouncementListener, Announcer
from covey.discovery.beacon.codec import BeaconCodec
from covey.discovery.beacon.sealed import SealedBeacons
from covey.errors import KeyFileError
from covey.security.mesh_seals import AnnouncementSealer, BeaconSealer
from covey.security.mesh_trust import MeshTrust
from covey.security.secret import Secret
from covey.security.trust.node_ids import make_id
from covey.security.trust.signing import Signer

from ..peer import Timings
from ..trust_mode import Trust, claimed_ids

if TYPE_CHECKING:
    from covey.discovery.etcd.records import RecordCodec
    from covey.discovery.relay.wire import HubSealing as RequestSeal
    from covey.discovery.tipc.core import ServiceNames
    from covey.security.mechanism import AuthenticationReply, AuthenticationRequest


_log = logging.getLogger(__name__)
_TAG_SIZE = _NAME_SIZE = 16


class MemberTrust(MeshTrust, Trust):
    """Accepts nodes that have the secret, each only with the uuid that belongs to its key."""

    def __init__(self, secret: Secret, mesh: str) -> None:
        MeshTrust.__init__(self, secret, mesh)
        Trust.__init__(self)
        secret.turn(time.time())
        self._signer = Signer.of_member(self.keys)
        """Proves to hubs that this node's uuid is its own."""
        self._changed = 0
        """Modification time of the secret's file when it was last read."""
        self._heard = b""
        """The last next secret that a peer sent, which may be acceptable once this machine's clock is right."""

    @property
    def secret(self) -> Secret:
        """The node's own secret, which follows rotations while the node runs."""
        return self._secret

    def __call__(self, request: AuthenticationRequest, /) -> AuthenticationReply:
        """Decide whether to accept a connection with a proven key."""
        reply, (key,) = super().__call__(request), request.credentials
        if reply.status != 200 or all(self.may_claim(uuid, key) for uuid in claimed_ids(request)):
            return reply
        from covey.security.mechanism import AuthenticationReply

        return AuthenticationReply(400, "this identity belongs to another member")

    def new_id(self) -> UUID:
        return make_id(self._signer.public_bytes, os.urandom(9))

    def announcer(
        self, uuid: UUID, listener: AnnouncementListener, sequence: int, refused: Callable[[str, str], None]
    ) -> Announcer:
        """Return the announcer; it never calls `refused`, as all holders of the secret are accepted."""
        return Announcer(uuid, self.announcements(), listener, sequence, os.urandom, is_open=False)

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

    # -- the next secret, which members send each other like revocations

    @property
    def number(self) -> int:
        """When the next secret comes into force, Unix seconds; 0 if there is none."""
        following = self._secret.following(time.time())
        return 0 if following is None else following.begins

    @property
    def data(self) -> bytes:
        """The next secret, sealed with the present one."""
        return self._secret.tell_successor(time.time())

    def take(self, data: bytes, rotation: bytes = b"") -> bool:
        """Handle a peer's next secret; return whether it is new."""
        self._heard = data
        now = time.time()
        if not self._secret.hear_successor(data, now):
            return False
        self._secret.turn(now)
        _log.info("mesh %r has a next secret", self._mesh)
        return True

    async def follow(self, connect: Callable[[], object], timings: Timings) -> None:
        """Change to the next secret in time. Send one from the secret's file to others, and save theirs there."""
        kept, is_untold = self._secret.successor, True
        while True:
            if is_untold and self.number:  # not while this machine's clock is wrong
                is_untold = False
                connect()
                self.list_changed()
            await asyncio.sleep(timings.secret_check)
            self._secret.turn(time.time())
            is_untold |= self.take(self._heard)
            if self._secret.successor != kept:
                kept = self._secret.successor
                await asyncio.to_thread(self._keep)
            elif await asyncio.to_thread(self._reread):
                kept, is_untold = self._secret.successor, True
                self._secret.turn(time.time())

    def _reread(self) -> bool:
        """Read the file if it changed; return whether it has a new next secret."""
        with contextlib.suppress(KeyFileError, OSError):
            changed = os.stat(self._secret.path).st_mtime_ns
            if changed != self._changed:
                found = Secret.load(self._secret.path)
                self._changed = changed
                return self._secret.take_from(found, time.time())
        return False

    def _keep(self) -> None:
        try:
            if not self._secret.path:
                raise KeyFileError("the secret", "does not come from a file")
            self._secret.save(self._secret.path, overwrite=True)
        except KeyFileError as error:
            _log.warning(
                "the next secret of mesh %r cannot be saved (%s); copy the new file here before the old secret ends",
                self._mesh,
                error,
            )
