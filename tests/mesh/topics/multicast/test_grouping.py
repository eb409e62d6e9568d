from __future__ import annotations

import random
from itertools import product

import pytest

from covey.mesh.topics.multicast.grouping import group

ALL = set(range(12))


@pytest.mark.parametrize(
    ("audiences", "expected"),
    [
        pytest.param([({1, 2, 3}, 100)], [], id="too few"),
        pytest.param([(ALL, 100), (ALL, 50)], [ALL], id="same subscribers"),
        pytest.param([(ALL, 100), ({0, 1}, 100), ({1, 2}, 100)], [ALL], id="private topics"),
        pytest.param([(ALL, 100), ({0, 1, 2, 3}, 5)], [ALL], id="light topic"),
        pytest.param([(ALL, 100), ({0, 1, 2, 3}, 90)], [{0, 1, 2, 3}, ALL - {0, 1, 2, 3}], id="heavy topic"),
        pytest.param([(ALL, 110), (ALL - {0}, 100)], [ALL - {0}], id="one extra subscriber"),
        pytest.param(
            [({0, 1, 2, 3, 4}, 100), (ALL - {0, 1}, 1)], [{0, 1, 2, 3, 4}, set(range(5, 12))], id="overlap"
        ),
    ],
)
def test_groups_form_around_the_heaviest_topics(audiences, expected):
    assert sorted(group(audiences, lambda members: len(members) >= 4), key=min) == expected


def bytes_sent(audiences, groups):
    return sum(
        load
        * (len(audience) - sum(len(members) - 1 for members in groups if members and members <= audience))
        for audience, load in audiences
    )


@pytest.mark.parametrize("seed", range(20))
def test_no_other_grouping_sends_fewer_bytes(seed):
    chance, everybody = random.Random(seed), range(6)
    audiences = [
        (set(chance.sample(everybody, chance.randint(2, 6))), chance.randint(1, 100)) for _ in range(3)
    ]
    partitions = (
        [{member for member in everybody if choice[member] == index} for index in range(3)]
        for choice in product([0], *[range(3)] * 5)
    )
    groups = group(audiences, lambda members: len(members) >= 2)
    assert sum(map(len, groups)) == len(set().union(*groups))
    assert bytes_sent(audiences, groups) <= min(bytes_sent(audiences, groups) for groups in partitions)


def test_a_small_gain_does_not_break_up_a_group():
    audiences = [(ALL, 100), (ALL - {0}, 14)]
    assert group(audiences, lambda members: len(members) >= 4) == [ALL - {0}]
    assert group(audiences, lambda members: len(members) >= 4, [ALL]) == [ALL]
