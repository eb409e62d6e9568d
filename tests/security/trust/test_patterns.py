"""Patterns of topics, groups and services."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.errors import OptionError
from covey.security.trust.patterns import EVERYTHING, MAX_MATCHED, MAX_PATTERNS, NOTHING, Patterns


@pytest.mark.parametrize(
    ("pattern", "text", "matches"),
    [
        ("temp/kitchen", "temp/kitchen", True),
        ("temp/kitchen", "temp/kitchen2", False),
        ("temp/*", "temp/kitchen", True),
        ("temp/*", "temp/kitchen/celsius", False),
        ("temp/*", "temp/", True),
        ("temp/**", "temp/kitchen/celsius", True),
        ("temp/**", "temp", False),
        ("*/celsius", "kitchen/celsius", True),
        ("temp/*/celsius", "temp/kitchen/celsius", True),
        ("temp/*/celsius", "temp/a/b/celsius", False),
        ("**", "", True),
        ("***", "a/b", True),
        ("", "", True),
        ("", "a", False),
        ("grüße", "grüße", True),
    ],
)
def test_a_pattern_matches_the_whole_text(pattern: str, text: str, matches: bool) -> None:
    assert Patterns((pattern,)).allows(text) is matches
    assert Patterns((pattern,)).allows(text.encode()) is matches


@pytest.mark.parametrize(
    ("pattern", "prefix", "overlaps"),
    [
        ("temp/**", "temp/", True),
        ("temp/**", "temp/kitchen", True),
        ("temp/**", "", True),
        ("temp/**", "tem", True),
        ("temp/**", "secret/", False),
        ("temp/*", "temp/a/b", False),
        ("temp/*/c", "temp/a/", True),
        ("**", "", True),
    ],
)
def test_prefixes_overlap(pattern: str, prefix: str, overlaps: bool) -> None:
    assert Patterns((pattern,)).overlaps(prefix) == overlaps


def test_nothing_and_everything() -> None:
    for text in ("", "a", "a/b"):
        assert EVERYTHING.allows(text)
        assert EVERYTHING.overlaps(text)
        assert not NOTHING.allows(text)
        assert not NOTHING.overlaps(text)
    assert (str(EVERYTHING), str(NOTHING), str(Patterns(("a", "b")))) == ("everything", "nothing", "a, b")


@given(st.text("ab/*", max_size=8), st.text("ab/", max_size=8), st.integers(0, 8))
def test_overlap_is_consistent_with_matching(pattern: str, text: str, cut: int) -> None:
    patterns = Patterns((pattern,))
    if patterns.allows(text):
        assert patterns.overlaps(text[:cut])


def test_a_hostile_pattern_costs_no_more_than_its_length() -> None:
    assert not Patterns(("*a**" * 60 + "x",)).allows("a" * 200 + "b/" * 40)


def test_many_patterns_full_of_stars_are_tried_in_one_pass() -> None:
    patterns = Patterns(tuple("a*" * 500 + str(number) for number in range(MAX_PATTERNS)))
    assert patterns.allows("a" * (MAX_MATCHED - 1) + "7")
    assert not patterns.allows("a" * MAX_MATCHED)


@given(st.lists(st.text("ab/*", max_size=5), max_size=4), st.text("ab/", max_size=6))
def test_a_list_matches_what_one_of_its_patterns_matches(patterns: list[str], text: str) -> None:
    matchers = [Patterns((pattern,)) for pattern in patterns]
    together = Patterns(tuple(patterns))
    assert together.allows(text) == any(matcher.allows(text) for matcher in matchers)
    assert together.overlaps(text) == any(matcher.overlaps(text) for matcher in matchers)


def test_a_hostile_subject_costs_no_more_than_the_longest_allowed() -> None:
    longest = "a" * MAX_MATCHED
    everything = Patterns(("**",))
    assert everything.allows(longest)
    assert not everything.allows(longest + "a")
    assert not everything.overlaps(longest + "a")
    assert EVERYTHING.allows(longest + "a")


def test_too_many_patterns_are_refused() -> None:
    with pytest.raises(OptionError, match="at most 64"):
        Patterns(("a",) * (MAX_PATTERNS + 1))
