"""Digests of the prefixes that a node subscribes to."""

import random
from functools import reduce

import pytest

from covey.mesh.prefixes import may_match, with_prefix


def header_of(*prefixes):
    return reduce(with_prefix, (prefix.encode() for prefix in prefixes), "")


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


@pytest.mark.parametrize("header", ["", "xyz", "0102", "010203" * 17])
def test_an_invalid_header_rules_out_nothing(header):
    assert may_match(header, ["topic"])
