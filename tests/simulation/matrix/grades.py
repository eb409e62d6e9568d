"""Judges the outcome of a cell."""

import enum
import re
from pathlib import Path

from .cells import Key, play
from .rows import BUSY_STATES, ROWS

_STRANGER_DELAY = 1.5
"""Seconds by which an unrelated member may prolong an operation."""
_LATENESS = 5.0
"""Seconds after the return of the needed member within which the job must end."""
_NAMES_WORKER = re.compile(r"\bworker\b(?!': no peer has)")


class Grade(enum.StrEnum):
    RIGHT = "right"
    NAMED = "named"
    """The operation has failed or warned, and has named the member."""
    UNNAMED = "unnamed"
    """The operation has failed or warned, but has named nobody."""
    SILENT = "silent"
    """The result is wrong, and nothing says so."""
    LOST = "lost"
    """A loss is reported, although the member was only busy."""
    DELAYED = "delayed"
    """The operation has taken needlessly long, or has failed or warned because of a stranger."""


BAD_GRADES = frozenset((Grade.SILENT, Grade.LOST, Grade.DELAYED))


def grade(key, seed=0):
    outcome = play(key, seed)
    if not (outcome.is_right or outcome.reports):
        return Grade.SILENT
    if key.who == "other":
        is_slow = outcome.seconds > play(key._replace(state="well"), seed).seconds + _STRANGER_DELAY
        return Grade.DELAYED if is_slow or outcome.reports else Grade.RIGHT
    if outcome.is_right:
        is_late = outcome.lateness > _LATENESS and key.state != "wall"
        return Grade.DELAYED if is_late else Grade.RIGHT
    if not _NAMES_WORKER.search(" ".join(outcome.reports)):
        return Grade.UNNAMED
    return Grade.LOST if key.state in BUSY_STATES and ROWS[key.row].is_lossless else Grade.NAMED


def known_bad_cells():
    """Return the grades in `bad_cells.txt`, by key."""
    lines = (Path(__file__).parent / "bad_cells.txt").read_text(encoding="utf-8").splitlines()
    entries = (line.split() for line in lines if line and not line.startswith("#"))
    return {Key(*name.split("/")): Grade(text) for text, name in entries}
