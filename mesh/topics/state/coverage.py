"""Compares the pattern of a read with the patterns of keepers."""

from collections.abc import Iterable, Sequence

from ..pattern import TopicPattern


def covers(wide: TopicPattern, narrow: TopicPattern) -> bool:
    """Return whether a pattern evidently matches all topics of another."""
    if narrow.is_exact:
        return wide.matches(narrow.prefix)
    if wide.text == narrow.text:
        return not wide.is_exact
    includes_below = wide.text.rpartition("/")[2] == "**" if "*" in wide.text else not wide.is_exact
    return (
        includes_below
        and "**" not in wide.text[:-2]
        and wide.matches(narrow.text.partition("**")[0].encode())
    )


def is_covered(pattern: TopicPattern, others: Iterable[TopicPattern]) -> bool:
    """Return whether one of the other patterns evidently matches all topics of a pattern."""
    return any(covers(other, pattern) for other in others)


def overlap(first: TopicPattern, second: TopicPattern) -> bool:
    """Return whether a topic may match two patterns."""
    shorter, longer = sorted((first, second), key=lambda pattern: len(pattern.prefix))
    if longer.is_exact or "*" not in shorter.text + longer.text:
        return shorter.matches(longer.prefix)
    return longer.prefix.startswith(shorter.prefix)


def uncovered(
    stored: Iterable[TopicPattern], wanted: TopicPattern, answered: Sequence[TopicPattern]
) -> list[TopicPattern]:
    """Return the patterns of a keeper that may have wanted topics for which no other keeper has answered."""
    if is_covered(wanted, answered):
        return []
    return [pattern for pattern in stored if overlap(pattern, wanted) and not is_covered(pattern, answered)]
