"""Each private name of CPython and asyncio still does what covey needs, and only `covey.util.internals` uses them."""

import _thread
import ast
import asyncio
import inspect
import logging
import multiprocessing
import selectors
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from covey.system.loops import running_loop
from covey.util import internals
from tests.architecture.tree import modules, statements
from tests.lan.host import environment
from tests.waiting import blocking_until


def test_a_loop_can_be_the_running_one_without_running():
    with closing(asyncio.new_event_loop()) as loop:
        internals.set_running_loop(loop)
        try:
            assert asyncio.get_running_loop() is internals.running_loop_or_none() is loop
        finally:
            internals.set_running_loop(None)
    assert running_loop() is internals.running_loop_or_none() is None


def test_a_new_process_of_multiprocessing_copies_the_settings(monkeypatch):
    monkeypatch.setitem(internals.inherited_process_settings(), "colour", "red")
    assert multiprocessing.Process()._config["colour"] == "red"


@pytest.mark.integration
@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_a_worker_of_multiprocessing_knows_when_it_imports_the_main_module(tmp_path, method):
    program = tmp_path / "program.py"
    program.write_text(
        "import multiprocessing, sys\n"
        "from covey.util.internals import is_multiprocessing_importing_main as is_importing\n"
        "at_import = is_importing()\n"
        "def states(): return at_import, is_importing()\n"
        "if __name__ == '__main__':\n"
        "    with multiprocessing.get_context(sys.argv[1]).Pool(1) as pool: print(states(), pool.apply(states))\n"
    )
    output = subprocess.check_output([sys.executable, program, method], env=environment(), text=True)
    assert output == "(False, False) (True, False)\n"


async def test_a_task_can_stop_being_the_current_one():
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    internals.leave_task(loop, task)
    meanwhile = asyncio.current_task()
    internals.enter_task(loop, task)
    assert (meanwhile, asyncio.current_task()) == (None, task)


async def test_a_cancelled_task_finds_the_error_of_its_group():
    found = []

    async def wait():
        try:
            await asyncio.Event().wait()
        finally:
            found.extend(internals.cancelling_errors())

    async def fail():
        async with asyncio.TaskGroup() as group:
            group.create_task(wait())
            group.create_task(asyncio.sleep("never"))

    with pytest.raises(ExceptionGroup) as raised:
        await fail()
    assert set(found) == set(raised.value.exceptions)


async def test_a_waiting_task_that_has_ended_may_lack_its_frame(monkeypatch):
    task = asyncio.current_task()
    ended = asyncio.FutureCallGraph(task, (asyncio.FrameCallGraphEntry(None),), ())
    monkeypatch.setattr(asyncio, "capture_call_graph", lambda: asyncio.FutureCallGraph(task, (), (ended,)))
    assert internals.cancelling_errors() == []


async def test_a_callback_can_resume_a_task_at_once():
    future, steps = internals.ResumingFuture(), []
    asyncio.get_running_loop().call_soon(lambda: (future.resume(), steps.append("returned")))
    await future
    steps.append("resumed")
    await asyncio.sleep(0)
    assert steps == ["resumed", "returned"]


async def test_the_first_attempt_that_succeeds_wins_a_race():
    async def refuse():
        raise ConnectionRefusedError

    attempts = [refuse, asyncio.Event().wait, lambda: asyncio.sleep(0, "connected")]
    winner, _, errors = await internals.staggered_race(attempts, 0.001)
    assert (winner, type(errors[0])) == ("connected", ConnectionRefusedError)


@pytest.mark.parametrize("kind", [selectors.SelectSelector, selectors.DefaultSelector])
def test_a_loop_shows_its_selector(kind):
    with closing(asyncio.SelectorEventLoop(kind())) as loop:
        assert internals.uses_select(loop) == (kind is selectors.SelectSelector)


def test_a_reader_can_be_called_without_running_its_loop():
    selector, calls = selectors.DefaultSelector(), []
    one, other = internals.socket_pair()
    with closing(asyncio.SelectorEventLoop(selector)) as loop, one, other:
        loop.add_reader(one, calls.append, "read")
        key = selector.get_key(one)
        internals.call_reader(key)
        loop.remove_reader(one)
        internals.call_reader(key)
    assert calls == ["read"]


@pytest.mark.integration
async def test_a_process_has_a_transport_with_its_pipes():
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", "", stdout=subprocess.PIPE)
    transport = internals.subprocess_transport(process)
    has_pipe = transport.get_pipe_transport(1) is not None
    await process.communicate()
    assert has_pipe
    assert transport.get_pid() == process.pid


def test_signal_handlers_are_those_of_the_signal_module():
    def handle(*_):
        pass

    before = internals.set_signal_handler(signal.SIGTERM, handle)
    try:
        assert signal.getsignal(signal.SIGTERM) is internals.get_signal_handler(signal.SIGTERM) is handle
    finally:
        internals.set_signal_handler(signal.SIGTERM, before)


@pytest.mark.needs("gevent")
def test_a_socket_pair_is_not_gevents():
    program = """
from gevent import monkey; monkey.patch_all()
from covey.util.internals import socket_pair
one, other = socket_pair()
one.send(b"x")
assert other.recv(1) == b"x" and "gevent" not in type(one).__module__
"""
    subprocess.run([sys.executable, "-c", program], env=environment(), check=True)


def test_each_thread_has_its_own_local_data():
    data = internals.ThreadLocal()
    data.owner = "main"
    with ThreadPoolExecutor(1) as other:
        assert (other.submit(vars, data).result(), vars(data)) == ({}, {"owner": "main"})


def test_a_lock_knows_its_owner():
    lock = threading.RLock()
    is_held = internals.ownership_test(lock)
    with lock, ThreadPoolExecutor(1) as other:
        assert is_held()
        assert not other.submit(is_held).result()
    assert not is_held()


def test_other_threads_can_log_during_a_call_without_the_logging_lock():
    with ThreadPoolExecutor(1) as other, logging._lock, logging._lock:
        assert internals.holds_logging_lock()
        assert not internals.call_without_logging_lock(internals.holds_logging_lock)
        logger = other.submit(logging.getLogger, __name__)
        with pytest.raises(TimeoutError):
            logger.result(0.02)
        assert internals.call_without_logging_lock(logger.result, 60).name == __name__


def test_the_frames_and_the_exception_of_another_thread_are_visible():
    frames, may_end = [], _thread.RLock()

    def handle():
        try:
            int("no number")
        except ValueError:
            frames.append(inspect.currentframe())
            may_end.acquire()

    thread = threading.Thread(target=handle)
    with may_end:
        thread.start()
        blocking_until(lambda: frames)
        assert internals.innermost_frames()[thread.ident] is frames[0]
        assert isinstance(internals.handled_exception(thread.ident), ValueError)
    thread.join()


@pytest.mark.parametrize(
    ("statement", "expected"), [("node = look()", "node"), ("look()", None), ("nodes = [look()]", None)]
)
def test_bytecode_shows_the_variable_of_a_result(statement, expected):
    found = []
    exec(
        statement, {"look": lambda: found.append(internals.assigned_variable(inspect.currentframe().f_back))}
    )
    assert found == [expected]


@pytest.mark.integration
@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_function_runs_at_the_end_of_a_child_of_multiprocessing(method, tmp_path):
    (tmp_path / "program.py").write_text(
        f"""
import multiprocessing, multiprocessing.util
from covey.util.internals import call_at_end_of_child
call_at_end_of_child(int, lambda _: print(multiprocessing.current_process().name, flush=True))
if __name__ == "__main__":
    child = multiprocessing.get_context({method!r}).Process(name="child")
    child.start()
    child.join()
"""
    )
    output = subprocess.check_output([sys.executable, tmp_path / "program.py"], env=environment(), text=True)
    assert "child" in output.split()


DOCUMENTED = {"_thread", "_exit", "_typeshed", "_Decompress"}
"""Names that the standard library documents in spite of their underscore, and names for type checkers."""
PRIVATE_ATTRIBUTES = {"_is_owned", "_run_once", "_asyncio_future_blocking", "f_lasti", "register_after_fork"}
UNDOCUMENTED_MODULES = {"base_events", "selector_events", "sslproto", "staggered", "trsock", "unix_events"}
"""Parts of asyncio whose names have no underscore."""


def is_private(name):
    if name in UNDOCUMENTED_MODULES:
        return True
    return name.startswith("_") and not name.endswith("__") and name not in DOCUMENTED


def private_names(tree):
    """Yield the private names that a module takes from the standard library."""
    imports = [node for node in statements(tree) if isinstance(node, ast.Import)]
    standard = {
        alias.name.split(".")[0] for node in imports for alias in node.names
    } & sys.stdlib_module_names
    yield from filter(is_private, standard)
    for node in ast.walk(tree):
        if not isinstance(node, (ast.ImportFrom, ast.Attribute, ast.Call)):
            continue
        match node:
            case ast.ImportFrom(module=str(module), level=0) if (
                module.split(".")[0] in sys.stdlib_module_names
            ):
                yield from filter(is_private, [*module.split("."), *(alias.name for alias in node.names)])
            case ast.Attribute(attr=name) if name in PRIVATE_ATTRIBUTES:
                yield name
            case ast.Attribute(value=ast.Name(id="self")):
                pass
            case ast.Attribute(attr=name) if is_private(name) and ast.unparse(node).split(".")[0] in standard:
                yield name
            case ast.Call(func=ast.Name(id="native"), args=arguments):
                names = [argument.value for argument in arguments if isinstance(argument, ast.Constant)]
                yield from filter(is_private, names)


@pytest.mark.integration
def test_no_other_module_uses_a_private_name():
    found = {name: {*private_names(ast.parse(path.read_bytes()))} for name, path in modules().items()}
    assert {"_set_running_loop", "_signal", "_local", "_is_owned"} <= found.pop("covey.util.internals")
    assert {name: used for name, used in found.items() if used} == {}
