"""A short run of every target of `python -m tests.fuzz`."""

import random

import pytest

from . import discovery, documents, mesh, peers, pgm, sealed, users, zmtp  # noqa: F401 (they register targets)
from .steps import steps
from .target import GROWTHS, TARGETS, Growth, mutated


@pytest.mark.integration
@pytest.mark.parametrize("name", TARGETS)
@pytest.mark.parametrize("mutations", [50, pytest.param(200, marks=pytest.mark.repetition)])
def test_any_input_is_read_or_refused_as_documented(name: str, mutations: int) -> None:
    target, rng = TARGETS[name], random.Random(name)
    for data in (*target.seeds, b"", *(mutated(target.seeds, rng) for _ in range(mutations))):
        try:
            target.check(data)
        except Exception as error:
            pytest.fail(f"{name} with {data.hex()}: {type(error).__name__}: {error}")


@pytest.mark.integration
@pytest.mark.parametrize("growth", GROWTHS, ids=lambda growth: growth.name)
def test_time_grows_no_faster_than_the_input(growth: Growth) -> None:
    small, medium, large = (steps(growth.read, growth.make(size)) for size in (200, 2_000, 20_000))
    assert medium < 20 * small
    assert large < 20 * medium
