"""Patterns of topics, groups and services: `temp/*`, `temp/**`.

`*` matches any run of bytes except `/`, `**` matches any run of bytes, and everything else matches itself. All patterns
of a list are matched in parallel: one integer has a bit for each token of each pattern, which is set while the pattern
matches up to that token. So matching takes one step for each byte of the text, regardless of the patterns.
"""

from functools import lru_cache
from typing import Final

from covey.errors import OptionError
from covey.util.values import Value

MAX_PATTERNS = 64
"""Maximum number of patterns in one list."""
MAX_MATCHED: Final = 1024
"""Maximum subject length in bytes. Longer subjects never match, so that a peer cannot tie up the CPU with one topic."""
_SLASH = ord("/")
_ANY_SEGMENT: Final = -1
_ANY: Final = -2


def _tokens(pattern: str) -> list[int]:
    found: list[int] = []
    for byte in pattern.encode("utf-8", "surrogatepass"):
        if byte != ord("*"):
            found.append(byte)
        elif found and found[-1] == _ANY_SEGMENT:
            found[-1] = _ANY
        elif not found or found[-1] != _ANY:
            found.append(_ANY_SEGMENT)
    return found


class _Automaton:
    """A list of patterns as bits: for each pattern, one bit before each token and one after the last."""

    def __init__(self, patterns: tuple[str, ...]) -> None:
        self._starts = 0
        self._any = 0
        self._segment = 0
        self.ends = 0
        self._literals: dict[int, int] = {}
        state = 1
        for pattern in patterns:
            self._starts |= state
            for token in _tokens(pattern):
                if token == _ANY:
                    self._any |= state
                elif token == _ANY_SEGMENT:
                    self._segment |= state
                else:
                    self._literals[token] = self._literals.get(token, 0) | state
                state <<= 1
            self.ends |= state
            state <<= 1

    def after(self, text: bytes) -> int:
        """Return the bits that are set after `text`; 0 if no pattern matches any string with this prefix."""
        if len(text) > MAX_MATCHED:
            return 0
        stars = self._any | self._segment
        states = self._starts
        states |= (states & stars) << 1  # A star may match nothing, and no two stars are adjacent.
        for byte in text:
            if not states:
                return 0
            following = (states & self._literals.get(byte, 0)) << 1
            following |= states & (self._any if byte == _SLASH else stars)
            states = following | (following & stars) << 1
        return states


_automaton = lru_cache(maxsize=256)(_Automaton)


class Patterns(Value):
    """A list of patterns, or everything. Raises OptionError for more than 64 patterns."""

    given: tuple[str, ...] | None = None
    """None for everything; empty for nothing."""

    def __post_init__(self) -> None:
        if self.given is not None and len(self.given) > MAX_PATTERNS:
            raise OptionError("patterns", f"must have at most {MAX_PATTERNS} entries; got {len(self.given)}")

    @property
    def is_everything(self) -> bool:
        """Whether every string matches."""
        return self.given is None

    def allows(self, text: str | bytes) -> bool:
        """Whether a pattern matches the whole string."""
        if self.given is None:
            return True
        automaton = _automaton(self.given)
        return bool(automaton.after(_literals(text)) & automaton.ends)

    def overlaps(self, prefix: str | bytes) -> bool:
        """Whether a pattern matches some string that starts with `prefix`."""
        if self.given is None:
            return True
        return bool(_automaton(self.given).after(_literals(prefix)))

    def __str__(self) -> str:
        if self.given is None:
            return "everything"
        return ", ".join(self.given) or "nothing"


EVERYTHING: Final = Patterns(None)
"""Matches everything."""
NOTHING: Final = Patterns(())
"""Matches nothing."""


def _literals(text: str | bytes) -> bytes:
    return text.encode("utf-8", "surrogatepass") if isinstance(text, str) else text
