from functools import reduce

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.mesh.completeness.holdings import Holdings
from covey.mesh.topics.pattern import TopicPattern

TOPICS = st.lists(st.text("abc", max_size=3), min_size=1, max_size=3).map("/".join)


@pytest.mark.parametrize(
    ("pattern", "may_have"),
    [("house", True), ("house/a", True), ("", True), ("*/level", True), ("**", True), ("garden/", False)],
)
def test_only_the_first_level_decides(pattern, may_have):
    assert Holdings().with_kept("house/level").may_have(pattern) == may_have
    assert Holdings().with_stored("house/").may_have(pattern) == may_have
    assert not Holdings().may_have(pattern)


@given(st.lists(TOPICS, max_size=30), TOPICS | st.sampled_from(["*", "a*/**", "**/b", "a/*"]))
def test_the_header_never_hides_a_matching_topic(topics, pattern):
    header = reduce(Holdings.with_kept, topics, Holdings()).encode()
    has_match = any(TopicPattern(pattern).matches(topic.encode()) for topic in topics)
    assert Holdings.decode(header).may_have(pattern) or not has_match
    assert len(header) <= 64


def test_a_keeper_is_replaced_only_for_the_levels_that_another_one_has_answered():
    holdings = Holdings.decode(
        Holdings().with_kept("own").with_stored("house/").with_stored("garden/").encode()
    )
    assert not holdings.may_store("own")
    assert holdings.may_store("", ["house/"])
    assert not holdings.may_store("", ["house/", "garden/"])


@pytest.mark.parametrize("header", ["abc", "abcd/abcd/abcd", "ABCD", " "])
def test_an_invalid_header_tells_nothing(header):
    assert Holdings.decode(header) is None
