"""Digests of the prefixes that a node subscribes to."""

import random
from itertools import product

import pytest

from covey.mesh.completeness.prefixes import may_match, with_prefix
from covey.mesh.topics.pattern import TopicPattern


def header_of(*patterns):
    header = ""
    for pattern in map(TopicPattern, patterns):
        header = with_prefix(header, pattern.prefix, pattern.suffix)
    return header


def test_only_topics_with_an_announced_prefix_match():
    header = header_of("robot/1/", "log")
    assert may_match(header, ["other", "robot/1/pose"])
    assert may_match(header, ["logs"])
    assert not may_match(header, ["robot/2/pose", "lo", ""])


def test_no_subscribed_topic_is_ever_ruled_out():
    generator = random.Random(1)
    for _ in range(100):
        sizes = generator.choices((1, 5, 127, 300), k=generator.randint(1, 30))
        prefixes = ["".join(generator.choices("aä/", k=size)) for size in sizes]
        header = header_of(*prefixes)
        assert len(header) <= 96
        assert all(may_match(header, [prefix + "x"]) for prefix in prefixes)


def test_the_text_after_the_last_wildcard_rules_out_topics():
    header = header_of("*/x", "robot/*/alarm", "*" + "ab" * 200)
    assert all(may_match(header, [topic]) for topic in ("a/x", "robot/1/alarm", "ab" * 300))
    assert not may_match(header, ["reading", "robot/1/pose", "door/alarm"])


def test_no_match_of_a_wildcard_is_ruled_out():
    def names(*levels):
        return ["/".join(chosen) for count in (1, 2, 3) for chosen in product(levels, repeat=count)]

    topics = names("", "a", "ba")
    for pattern in map(TopicPattern, names("", "a", "*", "**", "*a")):
        header = header_of(pattern.text)
        assert all(may_match(header, [topic]) for topic in topics if pattern.matches(topic.encode()))


def test_suffixes_are_dropped_before_prefixes():
    assert header_of(*(f"robot/*/{number}" for number in range(30))) == header_of("robot/")


@pytest.mark.parametrize("header", ["", "010203*", "xyz", "0102", "010203" * 17])
def test_an_invalid_header_rules_out_nothing(header):
    assert may_match(header, ["topic"])
