"""Distributed, multi-process programs from PyPI that use pyzmq run unchanged on covey."""

import os
import subprocess
import sys
import textwrap
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.conftest import missing

pytestmark = pytest.mark.interop


def _run(folder: Path, needs: str, program: str) -> str:
    """Run a shell script with covey as pyzmq's backend, and return its output."""
    if find_spec(needs) is None:
        missing(f"{needs} is not installed")
    settings = {
        "PYZMQ_BACKEND": "covey.pyzmq",
        "HOME": str(folder),
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    }
    # `timeout` also ends the programs in the background.
    done = subprocess.run(
        ["timeout", "200", "bash", "-c", textwrap.dedent(program)],
        cwd=folder,
        env=os.environ | settings,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-10_000:]
    return done.stdout


def test_ipyparallel_computes_on_its_engines(tmp_path: Path) -> None:
    program = """
        import ipyparallel

        def work(number):
            import zmq
            return number ** 2, zmq.backend.Socket.__module__

        with ipyparallel.Cluster(n=2, controller_ip="127.0.0.1") as client:
            print(client.load_balanced_view().map_sync(work, range(4)))
    """
    (tmp_path / "program.py").write_text(textwrap.dedent(program))
    printed = _run(tmp_path, "ipyparallel", "python program.py 2>/dev/null")
    assert printed.strip() == str([(number**2, "covey.pyzmq.socket") for number in range(4)])


def test_circus_starts_and_controls_processes(tmp_path: Path) -> None:
    (tmp_path / "circus.ini").write_text("[watcher:sleeper]\ncmd = sleep 1000\nnumprocesses = 2\n")
    program = """
        circusd circus.ini 2> log &
        while status=$(circusctl --timeout 60 status sleeper); [ "$status" != active ]; do sleep 0.1; done
        echo $status
        circusctl --timeout 60 quit
        wait
    """
    assert _run(tmp_path, "circus", program).split() == ["active", "ok"]


def test_locust_distributes_its_load_over_workers(tmp_path: Path) -> None:
    program = """
        from locust import User, constant, task

        class Visitor(User):
            wait_time = constant(0.05)

            @task
            def visit(self):
                self.environment.events.request.fire(
                    request_type="GET", name="page", response_time=1, response_length=1, exception=None
                )
    """
    (tmp_path / "locustfile.py").write_text(textwrap.dedent(program))
    program = """
        locust --worker --master-host 127.0.0.1 > worker 2>&1 &
        locust --master --master-bind-host 127.0.0.1 --headless -u 2 -r 2 -t 3 --expect-workers 1 --json 2>/dev/null
        wait
    """
    printed = _run(tmp_path, "locust", program)
    assert '"name": "page"' in printed
    assert '"num_failures": 0' in printed
