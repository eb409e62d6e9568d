"""Seeded programs with several tasks, polling without waiting and late peers have the same trace as on libzmq."""

from pathlib import Path

import pytest

from tests.marks import further_seeds_repeat

pytestmark = pytest.mark.needs("zmq")
_PROGRAM = Path(__file__).with_name("random_program.py")


@pytest.mark.parametrize("seed", further_seeds_repeat(range(6), 2))
def test_a_random_program_has_the_same_trace_as_on_libzmq(on_covey, on_libzmq, seed):
    program = f"""
    import runpy, warnings
    warnings.simplefilter("ignore", ResourceWarning)
    sys.argv[1:] = ["{seed}"]
    runpy.run_path({str(_PROGRAM)!r})
    """
    assert on_covey.run(program) == on_libzmq.run(program)
