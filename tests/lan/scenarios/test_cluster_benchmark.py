"""The benchmark against Serf keeps working. Its figures need an idle machine, so they are not checked."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.discovery.counterparts import need
from tests.lan.host import environment

pytestmark = [pytest.mark.lan, pytest.mark.slow, pytest.mark.repetition]


def run(arguments: str) -> dict[str, dict[str, float | None]]:
    common = "-m benchmarks.cluster --nodes 4 --rounds 1 --settle 0 --rest 0.5 --split 1 --timeout 60 --json"
    done = subprocess.run(
        [sys.executable, *common.split(), *arguments.split()],
        capture_output=True,
        text=True,
        cwd=Path(__file__).parents[3],
        env=environment(),
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.interop
def test_both_programs_get_a_figure_in_every_row() -> None:
    need("serf")
    table = run("--steps rest tag kill")
    assert table["covey"].keys() == table["serf"].keys() >= {"kill -9, s", "at rest: CPU time, ms/s"}
    assert None not in table["serf"].values()


def test_a_routed_mesh_survives_a_pulled_cable_and_a_restart_of_its_seeds() -> None:
    table = run("--only covey --network routed --seeds 2 --security authority --steps cable restart")
    assert table["covey"].keys() >= {"pulled cable, s", "rolling restart, s"}
