"""The blocking API in programs that gevent or a GUI toolkit controls, or whose main thread has ended."""

import signal
import subprocess
import sys

import pytest

import covey.blocking as covey
from tests.lan.host import environment
from tests.marks import not_on_windows

pytestmark = pytest.mark.integration


def run(program, *arguments, status=0):
    command = [sys.executable, "-c", program, *map(str, arguments)]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stderr) == (status, "")
    return done.stdout


GEVENT = """
import asyncio, queue, sys, tempfile, threading
import gevent, gevent.event
import covey.blocking as covey
from covey.mesh import preload

options = {"secret": covey.Secret.generate(), "interface": "lo"}
with covey.Node("a", **options) as a, covey.Node("b", **options) as b:
    # Callbacks can use the application's queues, and name lookups finish.
    received = queue.Queue()
    a.subscribe("t").on_message(lambda message: received.put(message.value))
    b.wait_subscribed("t", timeout=60)
    b.publish("t", 1)
    assert received.get(timeout=60) == 1
    with covey.Rep() as rep, covey.Req() as req:
        req.connect(rep.bind("tcp://127.0.0.1:*").replace("127.0.0.1", "localhost"))
        echo = gevent.spawn(lambda: [rep.send(rep.recv()) for _ in range(5)])
        assert [req.send(b"x") or req.recv() for _ in range(5)] == [b"x"] * 5

    # No call returns until all four are running.
    barrier = threading.Barrier(4)
    a.serve("meet", lambda call: barrier.wait(60)).open()
    b.wait_for_service("meet", timeout=60)
    calls = gevent.joinall([gevent.spawn(b.call, "meet", timeout=60) for _ in range(4)], raise_error=True)
    assert sorted(call.value for call in calls) == [0, 1, 2, 3]
    assert len(list(b.map("meet", iter(range(4))))) == 4

    async def napping(call):
        await asyncio.sleep(0.01)
        return await asyncio.to_thread(int, "7")
    a.serve("nap", napping).open()
    b.wait_for_service("nap", timeout=60)
    assert b.call("nap", timeout=60) == 7

    own = a.subscribe("own", own=True)
    reading = gevent.spawn(own.next, timeout=60)
    gevent.sleep(0.01)
    a.publish("own", 2)
    assert reading.get().value == 2

    with gevent.Timeout(0.01, False):
        b.subscribe("nothing").next()
    with tempfile.TemporaryDirectory() as folder, a.keeper("kept", folder + "/file"):
        b.wait_subscribed("kept", timeout=60)
        b.publish("kept", 1)
        while not b.get("kept", since=0, timeout=60):
            gevent.sleep(0.05)
    try:
        a.offer("web", 80, check=[sys.executable]).open()
    except covey.StateError as error:
        print(error)
    while preload.MDNS[-1] not in sys.modules:
        gevent.sleep(0.05)
"""
PATCH = "from gevent import monkey; monkey.patch_all(ssl=False)\n"


@pytest.mark.needs("gevent")
@pytest.mark.parametrize(
    "before", ["", "from covey.blocking import Node\n"], ids=["early", "after the import"]
)
def test_nodes_cooperate_with_gevent(before):
    assert "gevent" in run(before + PATCH + GEVENT)


@pytest.mark.needs("gevent")
def test_under_gevent_a_running_node_imports_nothing_in_the_background():
    program = """
import sys, covey.blocking as covey
from covey.mesh import preload
with covey.Node(secret=covey.Secret.generate(), interface="lo"):
    print([name for name in preload.CONNECTING + preload.PROTECTED + preload.MDNS if name not in sys.modules])
"""
    assert run(PATCH + program) == "[]\n"


@pytest.mark.needs("gevent")
def test_under_gevent_a_forked_child_has_its_own_node_and_ends_quietly():
    program = """
import logging, os, sys, warnings, covey.blocking as covey
warnings.simplefilter("ignore", DeprecationWarning)
# On a busy machine, the nodes live long enough to report that the other one has another secret.
logging.getLogger("covey.mesh.diagnosis").setLevel(logging.ERROR)
with covey.Node(secret=covey.Secret.generate(), interface="lo"):
    if not (child := os.fork()):
        with covey.Node(secret=covey.Secret.generate(), interface="lo") as node:
            node.wait_settled()
        sys.exit(3)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""
    assert run(PATCH + program) == "3\n"


@pytest.mark.needs("gevent")
def test_under_gevent_ctrl_c_ends_a_thread_that_waits_for_a_message():
    program = """
import sys, threading, covey.blocking as covey
sys.excepthook = lambda *_: None
node = covey.Node(secret=covey.Secret.generate(), interface="lo").open()
threading.Thread(target=list, args=(node.subscribe("nothing").open(),)).start()
raise KeyboardInterrupt
"""
    run(PATCH + program, status=-signal.SIGINT)


TWO_NODES = """
import gevent, gevent.event, logging, signal, sys, covey.blocking as covey
logging.getLogger("covey").addHandler(logging.NullHandler())
secret = covey.Secret.generate()
a = covey.Node(secret=secret, interface="lo").open()
b = covey.Node(secret=secret, interface="lo").open()
"""


@pytest.mark.needs("gevent")
def test_under_gevent_a_transfer_reads_its_files_outside_the_thread_of_the_greenlets():
    program = """
import tempfile
from covey.files.source import Source
get_ident = gevent.monkey.get_original("_thread", "get_ident")
main = get_ident()
scan = Source.scan
Source.scan = lambda *arguments: (print(get_ident() == main), scan(*arguments))
with tempfile.TemporaryDirectory() as folder:
    covey.send_files(a, folder, name="data", wait=0)
"""
    assert run(PATCH + TWO_NODES + "import gevent.monkey" + program) == "False\n"


@pytest.mark.needs("gevent")
def test_under_gevent_a_killed_reader_cancels_the_handler_of_its_stream():
    program = """
import gc
started, ended = gevent.event.Event(), gevent.event.Event()
def drive(call):
    try:
        while True:
            yield
            gevent.sleep(0.05)
    finally:
        ended.set()
def read():
    for _ in b.stream("drive"):
        started.set()
with a.serve("drive", drive):
    b.wait_for_service("drive", timeout=60)
    gc.disable()
    reader = gevent.spawn(read)
    started.wait()
    reader.kill()
    print(ended.wait(20))
"""
    assert run(PATCH + TWO_NODES + program) == "True\n"


@pytest.mark.needs("gevent")
def test_under_gevent_a_signal_in_a_handler_reaches_the_program_but_the_handlers_own_exit_does_not():
    program = """
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
signal.signal(signal.SIGINT, signal.default_int_handler)
def handle(request):
    signal.raise_signal(request.value) if request.value else sys.exit(2)
def generate(call):
    yield handle(call)
def read(service, number):
    try:
        list(b.stream(service, number))
    except covey.ServiceError:
        pass
with a.serve("call", handle), a.serve("stream", generate), a.subscribe("t", own=True).on_message(handle):
    b.wait_for_service("stream", timeout=60)
    read("call", 0)
    for number in (signal.SIGTERM, signal.SIGINT):
        for action, name in ((read, "call"), (read, "stream"), (a.publish, "t")):
            greenlet = gevent.spawn(action, name, number)
            try:
                gevent.sleep(10)
            except (KeyboardInterrupt, SystemExit) as error:
                print(repr(error))
            greenlet.join()
"""
    assert run(PATCH + TWO_NODES + program).split() == ["SystemExit(143)"] * 3 + ["KeyboardInterrupt()"] * 3


@pytest.mark.needs("gevent")
def test_under_gevent_a_callback_goes_on_after_its_timeout():
    program = """
done = gevent.event.Event()
def handle(message):
    with gevent.Timeout(0.01):
        done.set() if message.value == "last" else gevent.sleep(60)
with a.subscribe("t", own=True).on_message(handle):
    a.publish_many("t", ["slow", "last"])
    print(done.wait(20))
"""
    assert run(PATCH + TWO_NODES + program) == "True\n"


def test_its_first_use_may_be_in_a_thread_that_outlives_the_main_thread():
    program = """
import threading, covey.blocking as covey
def work():
    threading.main_thread().join()
    with covey.Node(secret=covey.Secret.generate(), interface="lo") as node:
        print(node.publish("topic", 1))
threading.Thread(target=work).start()
"""
    assert run(program) == "0\n"


ENDING = """
import contextlib, ctypes, sys, covey.blocking as covey
stack = contextlib.ExitStack()
node = stack.enter_context(covey.Node(secret=covey.Secret.load(sys.argv[1]), interface="lo"))
node.last_words("status/failure", 1)
node.last_words("status/end", 1, always=True)
node.wait_subscribed("status/end", timeout=60)
"""
EXIT_HOOK = "import atexit; atexit.register(node.close); "


@pytest.mark.parametrize(
    ("end", "status", "expected"),
    [
        ("ctypes.pythonapi.Py_Exit(143)", 143, {"status/failure", "status/end"}),
        ("", 0, {"status/end"}),
        (EXIT_HOOK + "sys.excepthook = lambda *_: None; 1 / 0", 1, {"status/failure", "status/end"}),
        (EXIT_HOOK, 0, {"status/end"}),
    ],
    ids=["as Qt does for sys.exit in a slot", "normally", "crash with a hook", "normally with a hook"],
)
def test_last_words_of_a_program_that_ends_inside_its_block(tmp_path, end, status, expected):
    secret = covey.Secret.generate()
    secret.save(tmp_path / "secret")
    with covey.Node(secret=secret, interface="lo") as node, node.subscribe("status/") as messages:
        run(ENDING + end, tmp_path / "secret", status=status)
        assert {messages.next(timeout=60).topic for _ in expected} == expected
        with pytest.raises(TimeoutError):
            messages.next(timeout=0.1)


OPENED = """
import signal, sys, covey.blocking as covey
from covey.mesh.topics.publishing.publication import Publication
async def report(*_):
    print("waits for the backlog")
Publication.drain_backlogs = report
sys.excepthook = lambda *_: None
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
with covey.Node(secret=(secret := covey.Secret.generate()), interface="lo") as other, other.subscribe("t"):
    node = covey.Node(secret=secret, interface="lo").open()
    node.wait_subscribed("t", timeout=60)
    node.publish("t", 1)
print("---")
"""


@not_on_windows("Windows has no SIGTERM for a handler")
@pytest.mark.parametrize(
    ("end", "status", "waits"),
    [
        ("", 0, True),
        ("node.close()", 0, True),
        ("try: sys.exit()\nfinally: node.close()", 0, True),
        ("try: raise EOFError\nexcept EOFError: node.close()", 0, True),
        ("try: node.subscribe('u').next(timeout=0)\nexcept TimeoutError: node.close()", 0, True),
        ("import code\nsys.ps1 = '>'\ncode.InteractiveConsole().push('raise KeyboardInterrupt')", 0, True),
        ("try: 1 / 0\nfinally: node.close()", 1, False),
        ("1 / 0", 1, False),
        ("signal.raise_signal(signal.SIGTERM)", 143, False),
        ("signal.raise_signal(signal.SIGINT)", -signal.SIGINT, False),
    ],
)
def test_a_node_without_a_block_waits_for_its_backlog_only_at_a_normal_end(end, status, waits):
    output = run(OPENED + end, status=status).partition("---")[2]
    assert ("waits for the backlog" in output) == waits


SIGNAL_IN_THE_FINAL_WAIT = """
import asyncio, atexit, signal, sys
atexit.register(print, "later hooks run")
import covey.blocking as covey
from covey.mesh.topics.publishing.publication import Publication
async def wait_forever(*_):
    signal.raise_signal(signal.{name})
    await asyncio.Event().wait()
signal.signal(signal.{name}, {handler})
with covey.Node(secret=(secret := covey.Secret.generate()), interface="lo") as other, other.subscribe("t"):
    node = covey.Node(secret=secret, interface="lo").open()
    node.wait_subscribed("t", timeout=60)
    node.publish("t", 1)
Publication.drain_backlogs = wait_forever
"""


@not_on_windows("Windows has no SIGTERM for a handler")
@pytest.mark.parametrize(
    ("name", "handler", "status"),
    [
        ("SIGINT", "signal.default_int_handler", 130),
        ("SIGTERM", "lambda *_: sys.exit(143)", 143),
        ("SIGTERM", "lambda *_: None", 0),
    ],
)
def test_a_signal_ends_the_final_wait_and_its_handler_decides_the_status(name, handler, status):
    program = SIGNAL_IN_THE_FINAL_WAIT.format(name=name, handler=handler)
    assert "later hooks run" in run(program, status=status)


@pytest.mark.parametrize("first_line", ["", pytest.param(PATCH, marks=pytest.mark.needs("gevent"))])
def test_ctrl_c_is_not_promised_to_end_the_final_wait_under_gevent(first_line):
    program = f"""{first_line}
import asyncio
from covey.system.interruptions import Interruptions
async def main():
    with Interruptions(print) as signals:
        print(signals.sees_ctrl_c)
asyncio.run(main())
"""
    assert run(program) == f"{not first_line}\n"


def test_a_task_of_the_application_cleans_up_before_the_program_ends():
    program = """
import asyncio, threading, time
import covey.blocking as covey
from covey.blocking import coroutines
coroutines._STOP_TIMEOUT = 60
started, tasks = threading.Event(), []
async def write_log():
    try:
        started.set()
        await asyncio.sleep(3600)
    finally:
        time.sleep(0.5)
        print("flushed")
async def callback(_):
    tasks.append(asyncio.create_task(write_log()))
node = covey.Node(secret=covey.Secret.generate(), interface="lo").open()
node.subscribe("t", own=True).on_message(callback)
node.publish("t", 1)
started.wait()
"""
    assert "flushed" in run(program)


def test_a_socket_that_has_closed_with_an_unsent_batch_is_collected_quietly():
    program = """
import gc, time
import covey.blocking as covey
with covey.Push(linger=0) as push:
    push._fast.batch.append(b"unsent")
del push
gc.collect()
time.sleep(0.2)
"""
    run(program)


DICT_CONFIG = """
import logging, logging.config, time
import covey.blocking as covey

options = {"secret": covey.Secret.generate(), "interface": "lo"}

class TopicHandler(logging.Handler):
    def __init__(self):
        super().__init__()
        self.node = covey.Node(**options).open()
        time.sleep(0.4)  # Meanwhile, the helper thread needs the lock of the logging module.
        self.node.wait_subscribed("log", timeout=60)

    def emit(self, record):
        self.node.publish("log", record.getMessage())

    def close(self):
        self.node.close()
        super().close()

with covey.Node(**options) as reader, reader.subscribe("log") as lines:
    for text in ("first", "second"):  # The second configuration closes the handler of the first.
        handlers = {"mesh": {"()": TopicHandler}}
        logging.config.dictConfig({"version": 1, "handlers": handlers, "loggers": {"app": {"handlers": ["mesh"]}}})
        logging.getLogger("app").warning(text)
        print(lines.next(timeout=60).value)
"""


@pytest.mark.parametrize(
    "first_line",
    ["", pytest.param("from gevent import monkey; monkey.patch_all()", marks=pytest.mark.needs("gevent"))],
    ids=["threads", "gevent"],
)
def test_a_log_handler_may_open_and_close_its_node_in_dict_config(first_line):
    assert run(first_line + DICT_CONFIG) == "first\nsecond\n"


@pytest.mark.parametrize(
    "first_line",
    ["", pytest.param("from gevent import monkey; monkey.patch_all()", marks=pytest.mark.needs("gevent"))],
    ids=["threads", "gevent"],
)
@pytest.mark.parametrize("is_inside", [True, False])
def test_a_call_returns_although_the_helper_had_to_wait_for_the_lock_of_logging(first_line, is_inside):
    program = f"""{first_line}
import logging, time
from covey.blocking.program import program
loop, started = program(), []
with logging._lock:
    with loop:
        loop.call_later(0.01, lambda: (started.append(True), logging.getLogger("new")))
    while not started:
        time.sleep(0.01)
    time.sleep(0.05)
    if {is_inside}:
        loop.call(int)
print(loop.call(int))
"""
    assert run(program) == "0\n"


def test_dict_config_may_import_more_of_covey_after_a_handler_has_opened_its_node():
    program = """
import importlib, logging, logging.config, time
import covey.blocking as covey
from covey.mesh import preload

def handler():
    node = covey.Node(secret=covey.Secret.generate(), interface="lo").open()
    for name in reversed(preload.CONNECTING):
        node.peers()  # The helper thread may go on importing only during a call.
        time.sleep(0.01)
        importlib.import_module(name)
    return logging.NullHandler()

logging.config.dictConfig({"version": 1, "handlers": {"mesh": {"()": handler}}})
"""
    assert run(program + "print(1)") == "1\n"


@pytest.mark.needs("eventlet")
@pytest.mark.parametrize("earlier", ["", "import covey.blocking; covey.blocking.Push().close()"])
def test_eventlet_is_refused_with_a_remedy(earlier):
    program = f"""
import logging, warnings
warnings.simplefilter("ignore")
logging.disable()
{earlier}
import eventlet; eventlet.monkey_patch()
import covey.blocking as covey
try:
    covey.Node(interface="lo").open()
except covey.StateError as error:
    print(error)
"""
    assert "use gevent" in run(program)


def test_a_forked_child_keeps_its_exit_status_and_leaves_the_parents_objects_open():
    program = """
import os, sys, warnings
import covey.blocking as covey
warnings.simplefilter("ignore", DeprecationWarning)
with covey.Node(secret=covey.Secret.generate(), interface="lo") as node, covey.Pull() as pull:
    with node.subscribe("t", own=True) as heard, node.serve("echo", print) as service:
        if (child := os.fork()) == 0:
            heard.aclose(), service.close(), pull.close()
            sys.exit(7)
        node.publish("t", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        print(heard.next(timeout=60).value)
"""
    assert run(program) == "7\n"
