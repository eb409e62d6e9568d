"""The example notebook, run by Jupyter's kernel."""

import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

import covey.blocking as covey
from covey.blocking import logs, program
from tests.blocking.test_blocking import run
from tests.waiting import blocking_until

pytestmark = pytest.mark.newest_python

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
CLASS = """
class App:
    def __init__(self):
        self.node = covey.Node({name}secret=secret, interface="lo").open()
        self.node.serve("measure", self.measure).open()
    def measure(self, call):
        return b"{version}"
app = App()
"""


NAMED = NODE.replace("{name}", '"lab", ')
CELLS = {
    "a named node": NAMED + SERVICE,
    "a node without a name": NODE.replace("{name}", "") + SERVICE,
    "a node from the environment": NAMED.replace("Node", "Node.from_environment") + SERVICE,
    "a node with a callback": NAMED + SERVICE + 'lab.subscribe("t").on_message(print)',
    "a service in IPython's output": NAMED + SERVICE + "Out[len(Out)] = service",
    "a callback without a name": NODE.replace("{name}", "")
    + SERVICE
    + 'lab.subscribe("t").on_message(print)',
    "a node in IPython's output": NAMED + SERVICE + "_ = _7 = Out[len(Out)] = lab",
    "a node with a subscription of another cell": NAMED
    + SERVICE
    + 'vars().setdefault("s", lab.subscribe("t"))',
    "an object with a node": CLASS.replace("{name}", '"lab", '),
    "an object with a node without a name": CLASS.replace("{name}", ""),
    "a handler that uses its node": FUNCTION.replace("lambda call: ", "lambda call: node.name and "),
    "a service": SERVICE,
    "a function without variables": FUNCTION,
}


@pytest.mark.parametrize("cell", CELLS.values(), ids=CELLS)
@pytest.mark.usefixtures("end_of_program")
def test_rerunning_a_cell_replaces_its_objects(cell: str) -> None:
    """A handler that the user has redefined no longer answers calls."""
    notebook = {"covey": covey, "Out": {}, "secret": covey.Secret.generate()}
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


@pytest.mark.needs("IPython")
def test_the_history_of_ipython_keeps_no_node_open() -> None:
    cell = NAMED + SERVICE.format(version="") + 'lab.subscribe("t").on_message(print)\nlab'
    output = run(f"""
import covey.blocking as covey
from IPython.core.interactiveshell import InteractiveShell
shell = InteractiveShell.instance(user_ns={{"covey": covey, "secret": covey.Secret.generate()}})
for _ in range(3):
    shell.run_cell({cell!r}, store_history=True)
print([node._is_entered for node in shell.user_ns["Out"].values()])
""")
    assert output.endswith("[False, False, True]\n")


@pytest.mark.parametrize("keep", ["other = lab", "others = {'a': [lab]}"])
@pytest.mark.usefixtures("end_of_program")
def test_a_node_in_another_variable_is_not_replaced(keep) -> None:
    notebook = {"covey": covey, "secret": covey.Secret.generate()}
    cell = NAMED + SERVICE.format(version="")
    exec(cell + keep, notebook)
    first = notebook["lab"]
    exec(cell, notebook)
    notebook["lab"].wait_for_service("measure", timeout=60)
    assert notebook["lab"].call("measure", peer=first.uuid, timeout=60) == b""
    assert first._is_entered


@pytest.mark.parametrize("node", [NAMED, NODE.replace("{name}", "")], ids=["named", "unnamed"])
@pytest.mark.parametrize(("sessions", "expected"), [("aaaaa", 1), ("ababa", 2), ("abcde", 5)])
@pytest.mark.usefixtures("end_of_program")
def test_a_streamlit_script_has_one_node_for_each_session(
    node, sessions, expected, monkeypatch, caplog
) -> None:
    """Streamlit runs its script with new globals, which the old callbacks keep alive."""
    context = SimpleNamespace()
    runner = SimpleNamespace(get_script_run_ctx=lambda **_: context)
    monkeypatch.setitem(sys.modules, "streamlit.runtime.scriptrunner", runner)
    script = node + 'readings = lab.subscribe("t").on_message(lambda _: None)'
    names = {"covey": covey, "secret": covey.Secret.generate()}
    for session in sessions:
        context.session_id = session
        exec(script, dict(names))
    blocking_until(lambda: len(program.program().reruns._callbacks) == expected)
    logs.log_thread.catch_up(60)
    assert sum("st.cache_resource" in message for message in caplog.messages) == (expected > 2)


ATTACH = 'lab.subscribe("t", own=True).on_message(lambda _: seen.append({}))'


def statements(*lines: str) -> list[object]:
    """Compile the lines of one cell separately, as IPython does."""
    return [compile("\n" * number + line, "cell", "exec") for number, line in enumerate(lines)]


@pytest.mark.parametrize(
    ("runs", "expected"),
    [
        ([ATTACH.format(1), ATTACH.format(2)], [2]),
        (["a = " + ATTACH.format(1), "a = " + ATTACH.format(2)], [2]),
        (["_1 = Out[1] = " + ATTACH.format(1), ATTACH.format(2)], [2]),
        (["a = " + ATTACH.format(1), "b = " + ATTACH.format(2)], [1, 2]),
        ([f"for _ in range(2): {ATTACH.format(1)}"], [1, 1]),
        (statements(ATTACH.format(1), ATTACH.format(2)) * 2, [1, 2]),
        (
            [
                ATTACH.format(1),
                "def other(_): seen.append(2)\nlab.subscribe('t', own=True).on_message(other)",
            ],
            [1, 2],
        ),
    ],
    ids=[
        "no variable",
        "one variable",
        "IPython's output",
        "two variables",
        "one run",
        "two in a cell",
        "another function",
    ],
)
@pytest.mark.usefixtures("end_of_program")
def test_a_callback_replaces_only_its_predecessor_from_an_earlier_run(runs, expected) -> None:
    seen: list[int] = []
    with covey.Node(secret=covey.Secret.generate(), interface="lo") as lab:
        notebook = {"lab": lab, "seen": seen, "Out": {}}
        for code in runs:
            exec(code, notebook)
        blocking_until(lambda: len(program.program().reruns._callbacks) == len(expected))
        lab.publish("t", 0)
        blocking_until(lambda: sorted(seen) == expected)


def test_a_socket_of_a_cell_that_runs_again_gets_the_same_port() -> None:
    cell = """
        rep = covey.Rep()
        port = rep.bind(f"tcp://127.0.0.1:{port}").rpartition(":")[2]
        """
    notebook: dict[str, object] = {"covey": covey, "port": "*"}
    for _ in range(3):
        exec(textwrap.dedent(cell), notebook)
