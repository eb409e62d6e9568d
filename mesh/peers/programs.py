"""Tells peers which program a node runs, and that the program has failed.

A HELLO states the program. Without a connection, a node states it only when asked, because every byte of its
advertisement would be repeated for as long as it runs.
"""

from uuid import UUID

from covey.discovery.announce.announcer import Announcer
from covey.discovery.announce.wire import KIND_PROGRAM, KIND_PROGRAM_QUERY, Notice, Suspicion

from ..headers import HEADER_PROGRAM
from .host import MembershipHost
from .record import PeerRecord
from .table import PeerTable

_MAX_QUERIES = 5
"""Queries to one peer. Without a limit, a peer whose answers are lost would be asked for ever."""
_QUERY_TIME = 2.0
"""Seconds after meeting a node in which its query may still be on its way."""


class Programs:
    """Answers queries for this node's program, and asks peers for theirs once `start_asking` has been called."""

    def __init__(self, table: PeerTable, announcer: Announcer, host: MembershipHost) -> None:
        self._table = table
        self._announcer = announcer
        self._host = host
        self._is_asking = False

    def start_asking(self) -> None:
        """Learn the program of every peer from now on. The answer appears in the peer's headers."""
        self._is_asking = True
        for record in self._table.records.values():
            self.ask(record)
        self._host.flush()

    def ask(self, record: PeerRecord) -> None:
        """Ask a node for its program, if that is wanted and still unknown."""
        if not self._is_asking or HEADER_PROGRAM in record.headers:
            return
        if record.program_queries < _MAX_QUERIES:
            self._table.count_program_query(record)
            self._announcer.send(record.uuid, KIND_PROGRAM_QUERY, b"", self._host.clock())

    def greeted(self, record: PeerRecord) -> None:
        """Handle a node that has just been met, which may happen while a failed node sends its last messages."""
        self.ask(record)
        if self._table.has_failed:
            self._report_failure([record], broadcast=False)

    def handle_notice(self, notice: Notice) -> None:
        """Handle a query or its answer."""
        record = self._table.records.get(notice.uuid)
        if record is None:
            return
        if notice.kind == KIND_PROGRAM_QUERY:
            self._table.mark_watching(record)
            self._send_program(record.uuid)
        elif self._is_asking:
            self._table.set_program(record, notice.content.decode(errors="replace"))
        self._host.flush()

    def fail(self) -> None:
        """Tell all peers that this node's program has failed. A goodbye beacon has no room for that."""
        self._table.mark_failed()
        # A broadcast does not leave the link, and Wi-Fi often loses it, which matters most to those who watch.
        recipients = [
            record
            for record in self._table.records.values()
            if record.is_off_link or record.is_watching or self._may_be_asking(record)
        ]
        self._report_failure(recipients, broadcast=True)
        self._host.flush()

    def _may_be_asking(self, record: PeerRecord) -> bool:
        return self._host.clock() < record.met_at + _QUERY_TIME

    def _report_failure(self, recipients: list[PeerRecord], *, broadcast: bool) -> None:
        # This node may be gone before a query arrives, and its restart could then not be recognized.
        for record in filter(self._may_be_asking, recipients):
            self._send_program(record.uuid)
        uuids = [record.uuid for record in recipients]
        self._announcer.report(
            self._table.own, Suspicion.FAILED, uuids, self._host.clock(), broadcast=broadcast
        )

    def _send_program(self, uuid: UUID) -> None:
        self._announcer.send(uuid, KIND_PROGRAM, self._host.program.encode(), self._host.clock())
