"""The announcer for open meshes, which limits what a forged datagram can do."""

from ..sighting import Place
from .announcer import Announcer
from .precautions import ProvenNode
from .wire import KIND_ADVERTISEMENT, KIND_REPORT, OPAQUE_KINDS, Notice

_REORDER_WINDOW = 256
"""The reordering window: how many of a node's datagrams may still be in flight when a newer one arrives. Networks
seldom reorder so many, so a datagram that is further behind suggests that the newer one was forged."""


class OpenAnnouncer(Announcer):
    """The announcer of a mesh without a secret, where any node can forge datagrams of any other.

    An attacker that can read the datagrams sent to a node is indistinguishable from it. Any other attacker
    cannot change a known node's record: a datagram from a different address is trusted only if it echoes one
    of our tokens, and otherwise counts at most as a heartbeat.
    """

    def _intercept(self, known: ProvenNode, notice: Notice, place: Place, now: float, /) -> bool:
        is_proven = self._tokens.is_recent(notice.echo, now)
        # Someone may have forged a datagram with a sequence far in the future.
        is_far_behind = known.highest - notice.sequence > _REORDER_WINDOW
        if is_proven:
            known.last_report = min(known.last_report, notice.sequence)  # That may have been forged, too.
            if is_far_behind:
                known.highest = notice.sequence - 1
            return False
        if known.is_at(place):
            if is_far_behind:
                self._answer(known, notice, now)
            return False

        # Anybody may have sent this datagram.
        if notice.kind == KIND_REPORT or notice.kind in OPAQUE_KINDS:
            return True
        if notice.sequence > known.highest:
            self._handle_unverified(known, notice, place, now)
            return True
        return False

    def _answer(self, known: ProvenNode, notice: Notice, now: float) -> None:
        """Answer a query that looks stale, because its sender needs the reply to prove that it is not."""
        if notice.wants_reply and self._reply_limit.take(now):
            self._send_advertisement(notice.uuid, known.place, 0, notice.token, now)

    def _handle_unverified(self, known: ProvenNode, notice: Notice, place: Place, now: float) -> None:
        """Handle an unverified datagram from a different address, and query the known address about any change."""
        self._follow(known, notice, place, now, is_proven=False)
        if notice.kind == KIND_ADVERTISEMENT and notice.content != known.content:
            if self._reply_limit.take(now):
                self.ping(notice.uuid, now)
        else:
            self._handle_known(known, notice, now)
