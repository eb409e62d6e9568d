"""MQTT topic filters, and the level trees compared with a naive matcher."""

import random

import pytest

from covey.mesh.topics.pattern import TopicPattern
from covey.mqtt.protocol.filters import (
    LevelTree,
    check_filter,
    check_topic,
    generalize,
    includes,
    matches,
    pattern_of,
    split_share,
)
from covey.mqtt.protocol.packets import PacketRefused


@pytest.mark.parametrize(
    ("name", "topic", "expected"),
    [
        ("a/b", "a/b", True),
        ("a/b", "a/bc", False),
        ("a/+", "a/b", True),
        ("a/+", "a", False),
        ("a/+", "a/", True),
        ("a/#", "a", True),
        ("a/#", "a/b/c", True),
        ("+/+", "/x", True),
        ("/+", "/x", True),
        ("+", "/x", False),
        ("#", "a/b", True),
        ("#", "$SYS/x", False),
        ("+/x", "$SYS/x", False),
        ("$SYS/#", "$SYS/x", True),
        ("a/#", "a/$b", True),
    ],
)
def test_filters_match_as_the_specification_says(name, topic, expected):
    assert matches(name, topic) is expected


def names(rng, parts):
    return "/".join(rng.choice(parts) for _ in range(rng.randint(1, 4)))


def test_trees_find_what_a_plain_comparison_finds():
    rng = random.Random(7)
    topics = sorted({names(rng, ["a", "b", "$c", "", "d*"]) for _ in range(300)} - {""})
    filters = sorted(
        {names(rng, ["a", "b", "+", "$c", ""]) + rng.choice(["", "/#"]) for _ in range(300)} - {""}
    )
    by_filter, by_topic = LevelTree(), LevelTree()
    for topic_filter in filters:
        by_filter.add(topic_filter, topic_filter)
    for topic in topics:
        by_topic.add(topic, topic)
    for topic in topics:
        assert sorted(by_filter.matching(topic)) == [
            topic_filter for topic_filter in filters if matches(topic_filter, topic)
        ], topic
    for name in filters:
        assert sorted(by_topic.within(name)) == [topic for topic in topics if matches(name, topic)], name
    for topic_filter in filters[::2]:
        by_filter.remove(topic_filter)
    assert sorted(by_filter.matching("a/b")) == [
        topic_filter for topic_filter in filters[1::2] if matches(topic_filter, "a/b")
    ]


def test_coveys_pattern_matches_every_topic_of_a_filter():
    rng = random.Random(8)
    for _ in range(3000):
        name = names(rng, ["a", "b", "+", "x*", ""]) + rng.choice(["", "/#"])
        topic = names(rng, ["a", "b", "c", "x*", ""])
        if name and topic and matches(name, topic):
            assert TopicPattern(pattern_of(name)).matches(topic.encode()), (name, topic)


def test_a_generalized_filter_matches_all_that_its_two_filters_match():
    rng = random.Random(9)
    for _ in range(3000):
        pair = [names(rng, ["a", "b", "+"]) + rng.choice(["", "/#"]) for _ in range(2)]
        levels = [tuple(topic_filter.split("/")) for topic_filter in pair]
        wide, topic = generalize(*levels), names(rng, ["a", "b"])
        assert all(includes(wide, narrow) for narrow in levels), pair
        if any(matches(topic_filter, topic) for topic_filter in pair):
            assert matches("/".join(wide), topic), (pair, topic)
        if includes(*levels) and matches(pair[1], topic):
            assert matches(pair[0], topic), (pair, topic)


@pytest.mark.parametrize("name", ["", "a/#/b", "a#", "a/b+", "+a", "a/" * 1000])
def test_invalid_filters_are_refused(name):
    with pytest.raises(PacketRefused):
        check_filter(name)


@pytest.mark.parametrize("name", ["", "a/+", "#", "a\0b", "a\x1b[2J", "a/" * 1000])
def test_invalid_topics_are_refused(name):
    with pytest.raises(PacketRefused):
        check_topic(name)


def test_shared_subscriptions_have_a_group():
    assert split_share("$share/g/a/+") == ("g", "a/+")
    assert split_share("a/b") == ("", "a/b")
    for wrong in ("$share//a", "$share/+/a"):
        with pytest.raises(PacketRefused):
            split_share(wrong)
