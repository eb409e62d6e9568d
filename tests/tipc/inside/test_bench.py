"""`covey bench tipc`: compared with libzmq in the same kernel."""

import json
import subprocess
import sys

from tests.tipc.cluster import Node


def test_the_bench_reports_both_transports(here: Node) -> None:
    """Run `python -m benchmarks.tipc` on an idle machine for the actual speeds."""
    argv = [
        "bench",
        "tipc",
        "--rounds",
        "1",
        "--seconds",
        "0.2",
        "--only",
        "covey",
        "--only",
        "pyzmq",
        "--json",
    ]
    done = subprocess.run([sys.executable, "-m", "covey", *argv], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    figures = json.loads(done.stdout)
    assert figures["case"] == "tipc"
    assert {name for name, result in figures["results"].items() if result["median"] > 0} == {"covey", "pyzmq"}
