"""Smoke tests: every case runs briefly with every implementation. Speed is not checked."""

import dataclasses
import inspect

import pytest

from covey.tools.bench import cases
from covey.tools.bench.cases import CASES, ON_REQUEST
from covey.tools.bench.plan import Plan
from covey.tools.bench.runner import BenchFailed, available, measure, run_case
from covey.tools.bench.sockets import without_await
from covey.tools.bench.spec import WorkerSpec

pytestmark = pytest.mark.needs("zmq")

VARIANTS = ("secure", "secure-multicast")
SMALL = {"fan-out": 3, "fan-in": 3, "subscriptions": 50, "connections": 20}


def plan(name: str, *implementations: str, rounds: int = 1) -> Plan:
    case = CASES[name]
    spec = WorkerSpec(name, "server", implementations[0], case.size, 0.02, 100, peers=SMALL.get(name, 1))
    return Plan(name, case, implementations, rounds, spec)


@pytest.mark.parametrize("implementation", ["covey", "zmq.asyncio", "pyzmq"])
@pytest.mark.parametrize("name", sorted(CASES.keys() - ON_REQUEST))
@pytest.mark.usefixtures("forked_workers")
async def test_case_gives_a_figure(name: str, implementation: str) -> None:
    summary = await run_case(plan(name, implementation), lambda _text: None)
    assert summary.rows[0].median >= 0
    assert summary.unit == CASES[name].unit


@pytest.mark.parametrize("name", ["push-pull", "curve"])
@pytest.mark.usefixtures("forked_workers")
async def test_batches_give_a_figure(name: str) -> None:
    summary = await run_case(plan(name, "covey-batch"), lambda _text: None)
    assert summary.rows[0].median > 0


@pytest.mark.parametrize(
    ("name", "implementation"), [(name, variant) for name in VARIANTS for variant in CASES[name].variants]
)
@pytest.mark.usefixtures("forked_workers")
async def test_a_case_with_its_own_variants_gives_figures(name: str, implementation: str) -> None:
    summary = await run_case(plan(name, implementation), lambda _text: None)
    assert summary.rows[0].median > 0


@pytest.mark.usefixtures("forked_workers")
async def test_the_order_rotates_each_round() -> None:
    reported: list[str] = []
    summary = await run_case(plan("push-pull", "pyzmq", "zmq.asyncio", rounds=2), reported.append)
    assert [line.rpartition(", ")[2] for line in reported] == ["pyzmq", "zmq.asyncio", "zmq.asyncio", "pyzmq"]
    assert [len(row.figures) for row in summary.rows] == [2, 2]


async def test_a_dead_worker_is_reported_as_the_reason() -> None:
    spec = dataclasses.replace(plan("push-pull", "pyzmq").spec, case="nonsense")
    with pytest.raises(BenchFailed, match=r"nonsense with pyzmq: .*nonsense"):
        await measure(spec, has_client=True)


async def test_a_hung_case_times_out_with_its_workers_errors() -> None:
    spec = plan("push-pull", "pyzmq").spec
    nothing_to_do = dataclasses.replace(spec, role="client", rendezvous={"endpoint": "tcp://127.0.0.1:1"})
    with pytest.raises(BenchFailed, match="timed out waiting for a result"):
        await measure(nothing_to_do, has_client=False, timeout_margin=0.3)


def test_without_pyzmq_only_covey_is_available(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("importlib.util.find_spec", lambda _name: None)
    assert available(("covey", "pyzmq", "zmq.asyncio")) == ("covey",)


def test_specs_travel_as_json() -> None:
    spec = WorkerSpec("curve", "client", "covey", 32, 0.5, rendezvous={"endpoint": "tcp://127.0.0.1:1"})
    assert WorkerSpec.from_json(spec.to_json()) == spec


def test_blocking_implementations_run_the_same_code_without_await() -> None:
    blocking = without_await(cases)
    assert not any(inspect.iscoroutinefunction(value) for value in vars(blocking).values())
    assert blocking.CASES.keys() == CASES.keys()
