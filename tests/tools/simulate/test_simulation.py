from statistics import median

import pytest
from msgspec.structs import replace

from covey.tools.simulate.scenario import Scenario
from covey.tools.simulate.simulation import simulate
from tests.marks import further_seeds_repeat

pytestmark = pytest.mark.integration


def test_the_outcome_depends_only_on_the_seed() -> None:
    short = Scenario(6, busy=50.0, calm=5.0, churn=1.0)
    first = simulate(short)
    assert simulate(short) == first
    assert simulate(replace(short, seed=2)) != first


@pytest.mark.parametrize(("loss", "most"), [(0.0, 0.2), (0.3, 6.0)])
def test_discovery_converges_quickly_for_any_seed(loss: float, most: float) -> None:
    starts = [Scenario(12, busy=0.0, calm=0.0, loss=loss, churn=0.0, partition=0.0, seed=s) for s in range(5)]
    assert median(simulate(start).known_all for start in starts) < most


@pytest.mark.parametrize("loss", [0.0, 0.3])
@pytest.mark.parametrize("busy", further_seeds_repeat([45.0, 90.0], first=1))
def test_discovery_converges_without_false_positives(loss: float, busy: float) -> None:
    outcome = simulate(Scenario(12, busy=busy, calm=20.0, loss=loss, churn=1.0, partition=0.0, seed=3))
    assert (outcome.missing, outcome.ghosts) == (0, 0)
    assert outcome.false_verdicts == 0
    assert outcome.verdicts > 20
    assert outcome.detected_median < (2.0 if loss == 0 else 5.0)
    assert outcome.answers_start >= 11


@pytest.mark.parametrize("routed", [False, True])
def test_a_large_lossy_mesh_detects_vanished_machines_quickly_at_a_constant_cost(*, routed: bool) -> None:
    scenario = Scenario(100, busy=20.0, calm=50.0, churn=0.8, partition=0.0, full=2, vanish=True)
    outcome = simulate(replace(scenario, routed=routed, loss=0.3))
    assert outcome.verdicts > 10
    assert outcome.detected_median < 4.0
    assert outcome.sent_steady < 10
    assert (outcome.false_verdicts, outcome.ghosts, outcome.overrun) == (0, 0, 0)


def test_partitioned_halves_rediscover_each_other() -> None:
    outcome = simulate(Scenario(10, busy=40.0, calm=20.0, churn=0.0, partition=20.0))
    assert outcome.verdicts == 2 * 5 * 5
    assert outcome.healed < 2.0
    assert (outcome.false_verdicts, outcome.missing) == (0, 0)
