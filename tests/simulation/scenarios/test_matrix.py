"""Every operation copes with every way in which a member can be silent. `tests/simulation/matrix` has the cells."""

import random
from itertools import groupby
from operator import attrgetter

import pytest

from tests.simulation.matrix.cells import keys
from tests.simulation.matrix.grades import BAD_GRADES, grade, known_bad_cells

KNOWN_BAD_CELLS = known_bad_cells()


def cells():
    """Return all cells as parameters. All but one for each row, member and state are repetitions."""
    chooser = random.Random(0)
    parameters = []
    for _, group in groupby(keys(), attrgetter("row", "who", "state")):
        variants = [*group]
        sample = chooser.choice([key for key in variants if key not in KNOWN_BAD_CELLS] or variants)
        for key in variants:
            marks = () if key == sample else pytest.mark.repetition
            parameters.append(pytest.param(key, marks=marks, id=str(key)))
    return parameters


@pytest.mark.parametrize("key", cells())
def test_a_cell_is_bad_only_if_it_is_listed(key):
    result = grade(key)
    assert (result if result in BAD_GRADES else None) == KNOWN_BAD_CELLS.get(key)


def test_the_list_has_only_cells_that_exist():
    assert KNOWN_BAD_CELLS.keys() <= {*keys()}
