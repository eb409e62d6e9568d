"""The mesh benchmark, which compares covey with zenoh."""

from __future__ import annotations

import pytest

from covey.tools.bench.cases import CASES
from covey.tools.bench.plan import Plan
from covey.tools.bench.runner import run_case
from covey.tools.bench.spec import WorkerSpec


@pytest.mark.interop
@pytest.mark.parametrize(("name", "peers"), [("mesh", 1), ("mesh", 3), ("mesh-round-trip", 1)])
@pytest.mark.needs("zenoh")
@pytest.mark.usefixtures("forked_workers")
async def test_every_implementation_gives_a_figure(name: str, peers: int) -> None:
    case = CASES[name]
    spec = WorkerSpec(name, "server", "", 32, 0.05, peers=peers)
    summary = await run_case(Plan(name, case, case.variants, 1, spec), lambda _text: None)
    figures = {row.implementation: row.median for row in summary.rows}
    assert set(figures) == {"node", "secret-node", "zenoh"}
    assert min(figures.values()) > 0
