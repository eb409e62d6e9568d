"""The example notebook, run by Jupyter's kernel."""

from __future__ import annotations

import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

import covey.blocking as covey
from covey.blocking import program

NOTEBOOK = Path(__file__).parents[2] / "examples" / "notebook.ipynb"
RUN = """
import sys, nbformat
from nbclient import NotebookClient
notebook = nbformat.read(sys.argv[1], 4)
NotebookClient(notebook, timeout=60, kernel_name="python3").execute()
for cell in notebook.cells:
    for output in cell.get("outputs", []):
        print(output["data"]["text/plain"])
"""


@pytest.mark.needs("nbclient", "ipykernel")
def test_the_notebook_publishes_subscribes_and_calls_a_service() -> None:
    done = subprocess.run(
        [sys.executable, "-c", RUN, str(NOTEBOOK)], capture_output=True, text=True, timeout=100
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == ["['sensor']", "[20.5, 21.0, 21.5]", "b'calibrated to 20 degrees'"]


@pytest.fixture
def end_of_program(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Close what the test leaves open, as the end of a notebook's process does."""
    monkeypatch.setattr(program, "_program", None)
    yield
    program.program().end_program()


NODE = """
lab = covey.Node({name}secret=secret, interface="lo").open()
"""
SERVICE = """
def measure(call):
    return b"{version}"
service = lab.serve("measure", measure).open()
"""
FUNCTION = """
def start():
    node = covey.Node("lab", secret=secret, interface="lo").open()
    node.serve("measure", lambda call: b"{version}").open()
start()
"""


@pytest.mark.parametrize(
    "cell",
    [NODE.replace("{name}", '"lab", ') + SERVICE, NODE.replace("{name}", "") + SERVICE, SERVICE, FUNCTION],
    ids=["a named node", "a node without a name", "a service", "a function without variables"],
)
@pytest.mark.usefixtures("end_of_program")
def test_rerunning_a_cell_replaces_its_objects(cell: str) -> None:
    """A handler that the user has redefined no longer answers calls."""
    notebook = {"covey": covey, "secret": covey.Secret.generate()}
    if cell is SERVICE:
        exec(NODE.replace("{name}", ""), notebook)
    with covey.Node("client", secret=notebook["secret"], interface="lo") as client:
        exec(cell.format(version="old"), notebook)
        client.wait_for_service("measure", timeout=60)
        assert client.call("measure", timeout=60) == b"old"
        events = client.events()
        exec(cell.format(version="new"), notebook)
        if cell is not SERVICE:  # the new node has started, and the previous one leaves
            while not isinstance(events.next(timeout=60), covey.Exited):
                pass
        client.wait_for_service("measure", timeout=60)
        assert {client.call("measure", timeout=60) for _ in range(4)} == {b"new"}


def test_a_socket_of_a_cell_that_runs_again_gets_the_same_port() -> None:
    cell = """
        rep = covey.Rep()
        port = rep.bind(f"tcp://127.0.0.1:{port}").rpartition(":")[2]
        """
    notebook: dict[str, object] = {"covey": covey, "port": "*"}
    for _ in range(3):
        exec(textwrap.dedent(cell), notebook)
