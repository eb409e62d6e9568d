"""Results of a case: medians, spread and ratios, as JSON, as a table and as a plot."""

import statistics
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from xml.sax.saxutils import escape

from rich import box
from rich.console import Console
from rich.table import Table

from .plan import Plan

PLAIN_WIDTH = 110
"""Table width when the output is not a terminal."""
WIDTH = 860
MARGIN = 20
BAR_LEFT = 130
BAR_WIDTH = 520
BAR_HEIGHT = 18
ROW_HEIGHT = 26
TITLE_HEIGHT = 40
"""Plot dimensions in pixels."""
COLOURS = {"covey": "#2f6f4f", "covey-batch": "#6fae8c", "zmq.asyncio": "#b0703c", "pyzmq": "#7a86a8"}


@dataclass(frozen=True, slots=True)
class Row:
    """The results of one implementation."""

    implementation: str
    figures: tuple[float, ...]
    """One result for each round, in the case's unit."""
    details: dict[str, float]
    """Additional metrics from the last round."""

    @property
    def median(self) -> float:
        """The median of all rounds."""
        return statistics.median(self.figures)

    @property
    def spread(self) -> float:
        """The range between the best and worst rounds, as a fraction of the median."""
        return (max(self.figures) - min(self.figures)) / self.median if self.median else 0.0


@dataclass(frozen=True, slots=True)
class Summary:
    """The results of one case."""

    name: str
    title: str
    unit: str
    higher_is_better: bool
    shows_bytes: bool
    size: int
    """Payload size in bytes; the mean if sizes are mixed."""
    mixed: bool
    peers: int
    peer_label: str
    rounds: int
    rows: tuple[Row, ...]
    subject: str = ""
    """The implementation that is compared with the others; empty for all of covey's."""
    extra_columns: tuple[tuple[str, str], ...] = ()
    """The details that the table shows, with their units."""

    def ratios(self) -> dict[str, dict[str, float]]:
        """Return the ratio of each of our medians to each competitor's: `{"covey": {"pyzmq": 2.0}}`."""
        if self.subject:
            ours = [row for row in self.rows if row.implementation == self.subject]
        else:
            ours = [row for row in self.rows if row.implementation.startswith("covey")]
        others = [row for row in self.rows if row not in ours and row.median]
        return {
            our.implementation: {other.implementation: our.median / other.median for other in others}
            for our in ours
        }

    def to_dict(self) -> dict[str, object]:
        """Return the summary as a JSON-serializable dict."""
        results: dict[str, dict[str, object]] = {}
        for row in self.rows:
            results[row.implementation] = {
                "median": row.median,
                "minimum": min(row.figures),
                "maximum": max(row.figures),
                "spread": row.spread,
                "rounds": list(row.figures),
            }
            if row.details:
                results[row.implementation]["details"] = row.details
        return {
            "case": self.name,
            "title": self.title,
            "unit": self.unit,
            "better": "more" if self.higher_is_better else "less",
            "size": self.size,
            "mixed": self.mixed,
            "peers": self.peers,
            "rounds": self.rounds,
            "results": results,
            "ratios": self.ratios(),
        }


def summarise(plan: Plan, figures: dict[str, list[float]], details: dict[str, dict[str, float]]) -> Summary:
    """Combine the results of all rounds of a plan."""
    case = plan.case
    return Summary(
        name=plan.name,
        title=case.title,
        unit=case.unit,
        higher_is_better=case.higher_is_better,
        shows_bytes=case.shows_bytes,
        size=plan.spec.size,
        mixed=plan.spec.mixed,
        peers=plan.spec.peers,
        peer_label=case.peer_label,
        rounds=plan.rounds,
        rows=tuple(
            Row(implementation, tuple(figures[implementation]), details[implementation])
            for implementation in plan.implementations
        ),
        subject=case.variants[0] if case.variants else "",
    )


# -- text


def figure_text(value: float, unit: str) -> str:
    """Format a value with three significant digits: `2.61 M msg/s`."""
    for factor, prefix in ((1e9, "G "), (1e6, "M "), (1e3, "k ")):
        if abs(value) >= factor and unit.endswith("/s"):
            value = value / factor
            unit = prefix + unit
            break
    decimals = 2
    if abs(value) >= 100:
        decimals = 0
    elif abs(value) >= 10:
        decimals = 1
    return f"{value:.{decimals}f} {unit}"


def headline(summary: Summary) -> str:
    """Return one line that describes the measurement."""
    many = f", {summary.peers} {summary.peer_label}" if summary.peers > 1 else ""
    better = "" if summary.higher_is_better else " (lower is better)"
    size = f"{summary.size} B on average" if summary.mixed else f"{summary.size} B"
    return f"{summary.name}: {summary.title}; {size}{many}, {summary.rounds} rounds{better}"


def print_table(summary: Summary) -> None:
    """Print the headline and the table."""
    sys.stdout.write(headline(summary) + "\n")
    Console(width=None if sys.stdout.isatty() else PLAIN_WIDTH).print(summary_table(summary))


def summary_table(summary: Summary) -> Table:
    """Return a table with one row for each implementation, and covey's ratios to it."""
    ratios = summary.ratios()
    headings = ["median", "spread"]
    if summary.shows_bytes:
        headings.append("bytes")
    headings += [f"{detail}\n{unit}" for detail, unit in summary.extra_columns]
    headings += [f"{implementation} is" for implementation in ratios]
    table = Table("implementation", box=box.SIMPLE_HEAD)
    for heading in headings:
        table.add_column(heading, justify="right")
    for row in summary.rows:
        cells = [figure_text(row.median, summary.unit), f"{row.spread:.0%}"]
        if summary.shows_bytes:
            cells.append(figure_text(row.median * summary.size, "B/s"))
        for detail, _ in summary.extra_columns:
            cells.append(figure_text(row.details[detail], "").strip() if detail in row.details else "")
        for others in ratios.values():
            ratio = others.get(row.implementation)
            cells.append("" if ratio is None else f"{ratio:.2f} x")
        table.add_row(row.implementation, *cells)
    return table


# -- the plot: one panel per case and one bar per implementation, with a line for the range of its rounds


def render_svg(summaries: Sequence[Summary]) -> str:
    """Return a complete SVG document."""
    parts = []
    top = MARGIN
    for summary in summaries:
        parts.append(_text(MARGIN, top + 16, headline(summary), weight="bold"))
        scale = BAR_WIDTH / (max(max(row.figures) for row in summary.rows) or 1.0)
        top += TITLE_HEIGHT
        for row in summary.rows:
            parts += _bar(summary, row, top, scale)
            top += ROW_HEIGHT
        top += MARGIN
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{top}" '
        f'viewBox="0 0 {WIDTH} {top}" font-family="sans-serif" font-size="13">'
    )
    background = f'<rect width="{WIDTH}" height="{top}" fill="#ffffff"/>'
    return "\n".join([opening, background, *parts, "</svg>", ""])


def _bar(summary: Summary, row: Row, top: int, scale: float) -> list[str]:
    """Return the label, bar, range line and value for one implementation; `scale` is pixels per unit."""
    middle = top + BAR_HEIGHT / 2
    length = row.median * scale
    low = BAR_LEFT + min(row.figures) * scale
    high = BAR_LEFT + max(row.figures) * scale
    size = f'width="{length:.1f}" height="{BAR_HEIGHT}" fill="{COLOURS.get(row.implementation, "#999999")}"'
    return [
        _text(BAR_LEFT - 8, top + 13, row.implementation, anchor="end"),
        f'<rect x="{BAR_LEFT}" y="{top}" {size}/>',
        f'<path d="M{low:.1f} {middle}H{high:.1f}" stroke="#222222" stroke-width="2"/>',
        _text(max(BAR_LEFT + length, high) + 8, top + 13, figure_text(row.median, summary.unit)),
    ]


def _text(x: float, y: float, text: str, *, anchor: str = "start", weight: str = "normal") -> str:
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-weight="{weight}" fill="#222222">'
        f"{escape(text)}</text>"
    )
