"""Shows the progress of a demo, as lines or as a live table, and its result."""

import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from covey.system.terminal import is_in_foreground
from covey.tools.output import write_line

if TYPE_CHECKING:
    from rich.table import Table

LINE_SECONDS = 1.0
DRAW_SECONDS = 0.1
"""Seconds between progress lines, and between table redraws."""
HEADINGS = ("peers", "links", "sent/s", "received/s", "sent", "received")
COUNTS = ("peers", "heard", "send_rate", "receive_rate", "sent", "received")


@dataclass(slots=True)
class NodeProgress:
    """The latest report of one node."""

    name: str
    uuid: str = ""
    """Empty until the node has started."""
    peers: int = 0
    heard: int = 0
    """Number of nodes whose messages reach it."""
    sent: int = 0
    received: int = 0
    send_rate: float = 0.0
    receive_rate: float = 0.0
    final_sent: int | None = None
    account: dict[str, Any] | None = None
    _reported_at: float = 0.0

    def update(self, report: dict[str, Any], now: float) -> None:
        """Handle a report; `now` is monotonic seconds."""
        match report["say"]:
            case "up":
                self.uuid = report["uuid"]
            case "progress":
                self._handle_progress(report, now)
            case "sent":
                self.sent = report["count"]
                self.final_sent = self.sent
            case "account":
                self.account = report
                self.received = report["received"]

    def _handle_progress(self, report: dict[str, Any], now: float) -> None:
        span = now - self._reported_at
        if self._reported_at and span > 0:
            self.send_rate = (report["sent"] - self.sent) / span
            self.receive_rate = (report["received"] - self.received) / span
        self._reported_at = now
        self.peers = report["peers"]
        self.heard = report["heard"]
        self.sent = report["sent"]
        self.received = report["received"]


PHASES: dict[str, Callable[[NodeProgress, int], bool]] = {
    "starting": lambda node, others: bool(node.uuid),
    "finding each other": lambda node, others: node.peers >= others,
    "subscribing": lambda node, others: node.heard >= others,
    "stopping": lambda node, others: node.final_sent is not None,
    "counting": lambda node, others: node.account is not None,
}
"""The condition that ends each phase for a node, given the number of other nodes."""


@dataclass(frozen=True, slots=True)
class DemoSummary:
    """The result of a demo."""

    nodes: int
    seconds_to_full_mesh: float
    """Seconds from the start of the first process until each node had found all others."""
    sent: int
    expected: int
    """Expected deliveries: each message to all other nodes."""
    received: int
    lost: int
    faults: int
    """Duplicate or out-of-order messages."""
    latency_ms: float | None
    """Median time from publishing to receiving, in milliseconds; None if nothing arrived."""

    @property
    def is_success(self) -> bool:
        """Whether all messages arrived, once and in order."""
        if self.lost or self.faults:
            return False
        return self.sent > 0 and self.received == self.expected


@dataclass(slots=True)
class Progress:
    """All nodes of one demo."""

    members: list[NodeProgress]
    full_mesh_after: float | None = None
    """Seconds; None until each node has found all others."""
    phase: str = field(default="starting")

    @property
    def others(self) -> int:
        """The number of peers that each node should have."""
        return len(self.members) - 1

    def is_over(self, phase: str) -> bool:
        """Whether all nodes have completed a phase."""
        return all(PHASES[phase](member, self.others) for member in self.members)

    def sent_by(self) -> dict[str, int]:
        """Return how many messages each node sent, by UUID."""
        return {member.uuid: member.final_sent or 0 for member in self.members}

    def summary(self) -> DemoSummary:
        """Add up the final reports of all nodes."""
        accounts = [member.account for member in self.members if member.account is not None]
        sent = sum(self.sent_by().values())
        latencies = [latency for account in accounts for latency in account["latencies"]]
        return DemoSummary(
            nodes=len(self.members),
            seconds_to_full_mesh=self.full_mesh_after or 0.0,
            sent=sent,
            expected=sent * self.others,
            received=sum(account["received"] for account in accounts),
            lost=sum(sum(account["missing"].values()) for account in accounts),
            faults=sum(account["faults"] for account in accounts),
            latency_ms=statistics.median(latencies) * 1000 if latencies else None,
        )


class LineView:
    """Prints a line when a phase begins, and one each second while it lasts."""

    def __init__(self) -> None:
        self._phase = ""
        self._written = 0.0

    def show(self, progress: Progress) -> None:
        """Print a line if one is due."""
        now = time.monotonic()
        if progress.phase == self._phase and now - self._written < LINE_SECONDS:
            return
        self._phase = progress.phase
        self._written = now
        members = progress.members
        links = sum(member.heard for member in members)
        all_links = len(members) * progress.others
        sent = sum(member.sent for member in members)
        received = sum(member.received for member in members)
        write_line(f"{progress.phase}: {links} of {all_links} links, {sent} sent, {received} received")


def summary_lines(summary: DemoSummary) -> list[str]:
    """Return the result as readable lines."""
    latency = "" if summary.latency_ms is None else f", median latency {summary.latency_ms:.2f} ms"
    faults = f", {summary.faults} repeated or out of order" if summary.faults else ""
    return [
        f"{summary.nodes} nodes found each other {summary.seconds_to_full_mesh:.2f} s after the first start",
        f"{summary.sent} messages sent, {summary.received} of {summary.expected} deliveries received, "
        f"{summary.lost} lost{faults}{latency}",
    ]


@contextmanager
def live_view() -> Iterator[Callable[[Progress], None]]:
    """Yield a function that redraws the table, at most ten times a second, while the demo is in the foreground."""
    from rich.live import Live

    with Live(auto_refresh=False) as live:
        live.console.show_cursor(True)  # Ctrl-Z would leave the terminal without one
        phase = ""
        drawn = 0.0
        latest: Progress | None = None

        def draw(progress: Progress) -> None:
            nonlocal phase, drawn, latest
            latest = progress
            now = time.monotonic()
            is_due = progress.phase != phase or now - drawn >= DRAW_SECONDS
            if is_due and is_in_foreground(sys.stdout):
                phase = progress.phase
                drawn = now
                live.update(progress_table(progress), refresh=True)

        yield draw
        if latest is not None and is_in_foreground(sys.stdout):
            live.update(progress_table(latest), refresh=True)  # The last frame stays on the screen.


def progress_table(progress: Progress) -> Table:
    """Return a table with one row per node, and the totals."""
    from rich import box
    from rich.table import Table

    table = Table(title=progress.phase, caption="in an encrypted mesh", box=box.SIMPLE_HEAD, show_footer=True)
    table.add_column("node", footer="all")
    for heading, key in zip(HEADINGS, COUNTS, strict=True):
        total = sum(getattr(member, key) for member in progress.members)
        table.add_column(heading, justify="right", footer=f"{total:.0f}")
    for member in progress.members:
        table.add_row(member.name, *(f"{getattr(member, key):.0f}" for key in COUNTS))
    return table
