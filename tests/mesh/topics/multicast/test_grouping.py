from __future__ import annotations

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
        pytest.param(
            [({0, 1, 2, 3, 4}, 100), (ALL - {0, 1}, 1)], [{0, 1, 2, 3, 4}, set(range(5, 12))], id="overlap"
        ),
    ],
)
def test_groups_form_around_the_heaviest_topics(audiences, expected):
    assert group(audiences, lambda members: len(members) >= 4) == expected
