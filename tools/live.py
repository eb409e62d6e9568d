"""Peers on a terminal: the table of `covey peers`, and the live view of `covey agent`.

This module imports rich, so import it only when drawing on a terminal.
"""

import asyncio
import time
from collections import deque
from collections.abc import Iterable, Sequence

from rich.console import Console, Group
from rich.table import Table
from rich.text import Text

from covey.mesh.events import Entered, Event, Exited
from covey.mesh.node import Node
from covey.mesh.peer import Liveness, Peer
from covey.tools.advice import count_text

from .event_log import EventLog, LogEntry
from .nodes import mesh_title, version_of
from .output import timestamp
from .reports import ORDERLY, Machine, shown_services, state_text
from .screen import Scroller, full_screen, line_of, text_of

_REDRAW_INTERVAL = 1.0
"""Seconds between redraws when there are no events, to keep "last seen" current."""
_MIN_REDRAW_INTERVAL = 0.1
"""Minimum seconds between redraws."""
_MAX_EVENTS = 200
"""Number of events retained for filtering; as many as fit are shown."""
_SHOWN_EVENTS = 8
_LOST_PEER_TTL = 60.0
"""Seconds that a peer stays in the table after it is lost without a goodbye."""
_STYLES = {"alive": "", "silent": "yellow"}
_COLUMNS = (
    ("name", 0),
    ("state", 0),
    ("last seen", 36),
    ("endpoint", 60),
    ("version", 76),
    ("groups", 94),
    ("services", 104),
    ("via", 114),
)
"""Column headings, each with the minimum terminal width at which it is shown."""


class _PeerRow:
    """A peer as a row of the table."""

    def __init__(self, peer: Peer, now: float, gone: str = "") -> None:
        self.state = gone or state_text(peer)
        self.rank = (not gone, peer.liveness is Liveness.ALIVE, peer.name, peer.uuid)
        seen = f"{max(0.0, now - peer.last_seen):.0f} s ago"
        groups = " ".join(sorted(peer.groups))
        services = " ".join(shown_services(peer))
        endpoint = f"via {peer.relay}" if peer.relay else peer.endpoint
        values = (peer.name, self.state, seen, endpoint, version_of(peer), groups, services, peer.via)
        self.cells = {heading: value for (heading, _), value in zip(_COLUMNS, values, strict=True)}

    def matches(self, words: Sequence[str]) -> bool:
        """Whether the row contains all of the words."""
        text = " ".join(self.cells.values()).lower()
        return all(word in text for word in words)


def _rows(peers: Iterable[Peer], now: float) -> list[_PeerRow]:
    return sorted((_PeerRow(peer, now) for peer in peers), key=lambda row: row.rank)


def peer_table(rows: Iterable[_PeerRow], width: int) -> Table:
    """Return the rows with as many columns as fit."""
    table = Table(box=None, pad_edge=False, header_style="bold")
    headings = [heading for heading, min_width in _COLUMNS if width >= min_width]
    for heading in headings:
        table.add_column(heading, no_wrap=True, overflow="ellipsis", max_width=max(12, width // 3))
    for row in rows:
        cells = [line_of(row.cells[heading]) for heading in headings]
        table.add_row(*cells, style=_STYLES.get(row.state, "red"))
    return table


def print_peers(peers: Iterable[Peer]) -> None:
    """Print a table of peers once."""
    console = Console()
    console.print(peer_table(_rows(peers, time.time()), console.width))


class AgentView:
    """The live view of an agent: peers with problems first, then all others, then the latest events.

    Args:
        title: the names of the node and its mesh.
    """

    def __init__(self, title: str) -> None:
        self._title = title
        self._events: deque[str] = deque(maxlen=_MAX_EVENTS)
        self._gone: dict[str, tuple[Peer, str, float]] = {}
        """Lost peers by name, with reason and time."""
        self._scroller = Scroller()

    def note(self, line: str) -> None:
        """Add a line to the events, without today's date, for which a terminal has no room."""
        today, _, _ = timestamp(time.time()).partition("T")
        self._events.append(line.removeprefix(f"{today}T"))

    def handle_event(self, event: Event, now: float) -> None:
        """Keep track of lost peers."""
        if isinstance(event, Entered):
            self._gone.pop(event.peer.name, None)
        elif isinstance(event, Exited) and event.failed:
            self._gone[event.peer.name] = (event.peer, "gone: failed", now)
        elif isinstance(event, Exited) and event.reason not in ORDERLY:
            self._gone[event.peer.name] = (event.peer, f"gone: {event.reason}", now)

    def press(self, keys: str) -> None:
        """Handle typed keys."""
        self._scroller.press(keys)

    def render(self, peers: Sequence[Peer], why_alone: str, now: float, size: tuple[int, int]) -> Group:
        """Render the whole view; `now` is Unix time, and `size` is (columns, lines)."""
        width, height = size
        self._gone = {name: entry for name, entry in self._gone.items() if now - entry[2] < _LOST_PEER_TTL}
        lost = [_PeerRow(peer, now, reason) for peer, reason, _ in self._gone.values()]
        rows = sorted([*lost, *_rows(peers, now)], key=lambda row: row.rank)
        words = self._scroller.words
        matching = [row for row in rows if row.matches(words)]
        events = [line for line in self._events if all(word in line.lower() for word in words)]
        event_count = max(1, min(_SHOWN_EVENTS, height // 4))
        events = events[-event_count:]
        notice = []
        problem_height = 0
        if why_alone:
            problem = text_of(f"no other node found: {why_alone}", "yellow")
            notice = [problem, Text()]
            wrapped_lines = (len(problem) + width - 1) // width
            problem_height = wrapped_lines + 1
        room = max(1, height - problem_height - len(events) - 4)
        shown = self._scroller.window(matching, room)
        return Group(
            self._headline(peers, len(lost)),
            *notice,
            peer_table(shown, width),
            Text(),
            *(line_of(line, "dim") for line in events),
            self._scroller.footer(len(shown), len(matching)),
        )

    def _headline(self, peers: Sequence[Peer], lost: int) -> Text:
        silent = sum(peer.liveness is not Liveness.ALIVE for peer in peers)
        text = line_of(f"{self._title}, {count_text(len(peers), 'peer')}", "bold")
        if silent:
            text.append(f", {silent} silent", "yellow")
        if lost:
            text.append(f", {lost} lost in the last minute", "red")
        return text


async def report_live(node: Node, machine: Machine) -> None:
    """Draw the view until the node stops."""
    view = AgentView(f"{node.name} in {mesh_title(node)}")
    for line in machine.lines():
        view.note(line)
    changed = asyncio.Event()

    def press(keys: str) -> None:
        view.press(keys)
        changed.set()

    async def report(entry: LogEntry) -> None:
        if entry.line:
            view.note(entry.line)
        if entry.event is not None and not entry.is_deliberate:
            view.handle_event(entry.event, time.time())
        changed.set()

    with full_screen(press, view.note) as live:
        following = asyncio.create_task(EventLog(node, report).run(), name="events for the terminal")
        try:
            while not following.done():
                changed.clear()
                size = live.console.size
                why = node.why_alone()
                shown = view.render(node.peers(), why, time.time(), (size.width, size.height))
                live.update(shown, refresh=True)
                await asyncio.sleep(_MIN_REDRAW_INTERVAL)
                waiting = asyncio.ensure_future(changed.wait())
                await asyncio.wait(
                    [following, waiting],
                    timeout=_REDRAW_INTERVAL,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                waiting.cancel()
            following.result()
        finally:
            following.cancel()
