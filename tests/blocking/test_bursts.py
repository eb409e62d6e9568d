"""Which calls of a blocking publisher may leave their message for a later write."""

import mmap
import multiprocessing
import random

import pytest

from covey.blocking.bursts import BurstPredictor
from covey.blocking.program import Program, program
from tests.marks import forks_with_threads


def held_in(lengths):
    """Return, for each burst, whether each of its calls may hold its message."""
    predictor, now, bursts = BurstPredictor(), 1.0, []
    for length in lengths:
        bursts.append([predictor.note_call(now := now + 1e-5) for _ in range(length)])
        now += 0.01
    return bursts


@pytest.mark.parametrize("length", [8, 32, 33, 100, 2000])
def test_regular_bursts_are_batched_and_sent_by_their_last_call(length):
    assert held_in([length] * 6)[-1] == [True] * (length - 1) + [False]


def test_an_unexpected_burst_is_batched_once_it_is_long():
    assert held_in([1] * 6 + [50])[-1] == [False] * 32 + [True] * 18


def test_one_burst_that_was_cut_does_not_end_the_batching():
    assert held_in([100] * 6 + [3, 100])[-1] == [True] * 99 + [False]


@pytest.mark.parametrize("seed", range(5))
def test_nothing_is_held_while_every_other_burst_is_short(seed):
    rng = random.Random(seed)
    lengths = [rng.randint(1, longest) for _ in range(50) for longest in (7, 32)]
    assert not any(map(any, held_in(lengths)))


@pytest.mark.integration
@forks_with_threads
def test_a_forked_child_writes_what_it_holds_before_it_exits():
    def hold_a_write(shared):
        Program.hand_to_helper = lambda _: None  # The helper would usually come too late.
        loop = program()
        with loop:
            loop.can_wait = True
            loop.call_soon(loop.call_soon, shared.write, b"held")

    with mmap.mmap(-1, 4) as shared:
        child = multiprocessing.get_context("fork").Process(target=hold_a_write, args=(shared,))
        child.start()
        child.join(60)
        assert child.exitcode == 0
        assert shared[:] == b"held"


def test_a_closed_loop_has_nothing_to_write_at_exit(monkeypatch):
    finalizers = []
    monkeypatch.setattr(
        "multiprocessing.util.Finalize", lambda _, function, **__: finalizers.append(function)
    )
    Program().close()
    [finalize] = finalizers
    finalize()
