"""Finds the name that a user probably meant."""

from collections.abc import Sequence


def closest(name: str, names: Sequence[str], cutoff: float = 0.5) -> str:
    """Return the most similar of `names`; empty if none reaches the similarity `cutoff`."""
    import difflib

    matches = difflib.get_close_matches(name, names, 1, cutoff)
    return matches[0] if matches else ""
