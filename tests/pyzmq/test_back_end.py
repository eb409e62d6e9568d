"""covey as pyzmq's backend, tested in subprocesses because a process can have only one backend."""

import subprocess
import sys
from importlib.util import find_spec

import pytest

from tests.conftest import missing

pytestmark = pytest.mark.needs("zmq")

_START = "import covey.pyzmq; covey.pyzmq.install()\nimport threading, time, os, zmq\n"


def _run(program: str, start: str = _START) -> str:
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", start + program], capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_pyzmq_26_0_finds_all_names_that_it_imports() -> None:
    start = "from zmq.backend import select\nselect.public_api.append('device')\n"
    assert _run("print(callable(select.select_backend('covey.pyzmq')['device']))", start) == "True"


def test_a_missing_secret_file_is_reported() -> None:
    program = """
os.environ["COVEY_SECRET_FILE"] = "missing.secret"
try:
    zmq.Context().socket(zmq.PUB).bind("mesh://prices")
except zmq.ZMQError as error:
    print(error)
"""
    assert "missing.secret: no such file" in _run(program)


def test_the_same_durations_are_refused_as_by_pyzmq() -> None:
    program = """
uses = {
    "poll": lambda sock, value: zmq.zmq_poll([(sock, zmq.POLLOUT)], value),
    "rcvtimeo": lambda sock, value: sock.set(zmq.RCVTIMEO, value),
    "sndtimeo": lambda sock, value: sock.set(zmq.SNDTIMEO, value),
    "close": lambda sock, value: sock.close(value),
}
with zmq.Context() as context:
    for name, use in uses.items():
        for value in (float("nan"), float("inf"), "1", None, -2, -1, 0, 2**31 - 1, 2**31):
            with context.socket(zmq.PUB) as sock:
                try:
                    use(sock, value)
                except Exception as error:
                    print(name, value, type(error).__name__, sock.closed)
"""
    expected = _run(program, "import zmq")
    assert "close nan" in expected
    assert _run(program) == expected


def test_messages_arrive() -> None:
    program = """
with zmq.Context() as context, context.socket(zmq.PUSH) as push, context.socket(zmq.PULL) as pull:
    port = pull.bind_to_random_port("tcp://127.0.0.1")
    push.connect(f"tcp://127.0.0.1:{port}")
    for number in range(5000):
        push.send(b"%d" % number)
    assert [int(pull.recv()) for _ in range(5000)] == list(range(5000))
    print(zmq.Socket.__mro__[1].__module__)
"""
    assert _run(program) == "covey.pyzmq.socket"


@pytest.mark.parametrize("end", ["pub.close(); context.term()", "context.destroy(0)"])
@pytest.mark.parametrize("monitor", ["monitor('inproc://no-reader')", "get_monitor_socket().close()"])
def test_unread_monitor_events_do_not_keep_a_context_open(monitor: str, end: str) -> None:
    program = f"""
context = zmq.Context()
pub = context.socket(zmq.PUB)
pub.{monitor}
pub.bind("tcp://127.0.0.1:*")
{end}
print(context.closed)
"""
    assert _run(program) == "True"


def test_a_monitor_reports_nothing_about_inproc(backend) -> None:
    program = """
        from zmq.utils.monitor import recv_monitor_message
        context = zmq.Context()
        pull, push = context.socket(zmq.PULL), context.socket(zmq.PUSH)
        monitor = pull.get_monitor_socket()
        pull.bind("inproc://quiet")
        push.connect("inproc://quiet")
        pull.bind("tcp://127.0.0.1:*")
        print(recv_monitor_message(monitor)["endpoint"] == pull.last_endpoint)
        context.destroy(0)
    """
    assert backend.run(program) == "True"


def test_asyncio_sockets_keep_the_order_of_messages() -> None:
    program = """
import asyncio, zmq.asyncio
async def main():
    context = zmq.asyncio.Context()
    with context.socket(zmq.PUSH) as push, context.socket(zmq.PULL) as pull:
        push.connect(f"tcp://127.0.0.1:{pull.bind_to_random_port('tcp://127.0.0.1')}")
        async def send():
            for number in range(5000):
                await push.send(b"%d" % number)
            await push.send_multipart([b"the", b"end"])
        sending = asyncio.create_task(send())
        assert [int(await pull.recv()) for _ in range(5000)] == list(range(5000))
        print(await pull.recv_multipart())
        await sending
    context.term()
asyncio.run(main())
"""
    assert _run(program) == "[b'the', b'end']"


def test_threads_communicate_over_inproc_and_terminating_the_context_unblocks_them() -> None:
    program = """
context = zmq.Context()
def serve():
    with context.socket(zmq.REP) as answers:
        answers.bind("inproc://service")
        try:
            while True:
                answers.send(answers.recv().upper())
        except zmq.ContextTerminated:
            print("ended")
thread = threading.Thread(target=serve)
thread.start()
with context.socket(zmq.REQ) as ask:
    ask.connect("inproc://service")
    for word in (b"a", b"b"):
        ask.send(word)
        assert ask.recv() == word.upper()
context.term()
thread.join()
"""
    assert _run(program) == "ended"


def test_the_context_ends_a_proxy() -> None:
    program = """
context = zmq.Context()
def pass_on():
    with context.socket(zmq.PULL) as incoming, context.socket(zmq.PUSH) as outgoing:
        incoming.bind("inproc://in"), outgoing.bind("inproc://out")
        is_bound.set()
        try:
            zmq.proxy(incoming, outgoing)
        except zmq.ContextTerminated:
            print("ended")
is_bound = threading.Event()
thread = threading.Thread(target=pass_on)
thread.start()
is_bound.wait()
time.sleep(0.3)  # by then it waits
context.term()
thread.join()
"""
    assert _run(program) == "ended"


def test_four_threads_share_a_socket() -> None:
    program = """
context = zmq.Context()
push, pull = context.socket(zmq.PUSH), context.socket(zmq.PULL)
push.connect(f"tcp://127.0.0.1:{pull.bind_to_random_port('tcp://127.0.0.1')}")
def send(name):
    for number in range(500):
        push.send(b"%d %d" % (name, number))
threads = [threading.Thread(target=send, args=(name,)) for name in range(4)]
for thread in threads: thread.start()
received = [pull.recv() for _ in range(2000)]
for thread in threads: thread.join()
print(len(set(received)))
context.destroy()
"""
    assert _run(program) == "2000"


def test_threads_that_receive_from_one_socket_miss_no_message() -> None:
    program = """
def send():
    for number in range(10_000):
        push.send(b"%d" % number)
def receive():
    while (message := pull.recv()) != b"end":
        found.append(message)
found = []
with zmq.Context() as context, context.socket(zmq.PUSH) as push, context.socket(zmq.PULL) as pull:
    push.connect(f"tcp://127.0.0.1:{pull.bind_to_random_port('tcp://127.0.0.1')}")
    receivers = [threading.Thread(target=receive) for _ in range(4)]
    senders = [threading.Thread(target=send) for _ in range(4)]
    for thread in receivers + senders:
        thread.start()
    for thread in senders:
        thread.join()
    for _ in receivers:
        push.send(b"end")
    for thread in receivers:
        thread.join()
print(len(found))
"""
    assert _run(program) == "40000"


def test_closing_a_socket_unblocks_other_threads() -> None:
    program = """
with zmq.Context() as context:
    push, pull = context.socket(zmq.PUSH), context.socket(zmq.PULL)
    push.connect(f"tcp://127.0.0.1:{pull.bind_to_random_port('tcp://127.0.0.1')}")
    push.send(b"one")
    pull.recv()
    def receive():
        try:
            pull.recv()
        except zmq.ZMQError as error:
            print(f"{error.errno == zmq.ENOTSOCK} ", end="")
    threads = [threading.Thread(target=receive) for _ in range(2)]
    for thread in threads:
        thread.start()
    time.sleep(0.2)
    pull.close()
    for thread in threads:
        thread.join()
    push.close(0)
"""
    assert _run(program).split() == ["True", "True"]


def test_the_descriptor_is_quiet_when_idle_even_if_the_system_never_polls_again() -> None:
    """As on macOS, where a selector's descriptor stays readable until a poll of that selector finds nothing."""
    program = """
import select, selectors
class Kqueue(selectors.EpollSelector):
    def __init__(self):
        super().__init__()
        self._ready = os.eventfd(0, os.EFD_NONBLOCK)
        self._asked = threading.Event()
        threading.Thread(target=self._watch, daemon=True).start()
    def _watch(self):
        poller = select.poll()
        poller.register(super().fileno(), select.POLLIN)
        while True:
            poller.poll()
            self._asked.clear()
            os.eventfd_write(self._ready, 1)
            self._asked.wait()
    def select(self, timeout=None):
        found = super().select(timeout)
        if not found:
            try:
                os.eventfd_read(self._ready)
            except BlockingIOError:
                pass
            self._asked.set()
        return found
    def fileno(self):
        return self._ready
selectors.DefaultSelector = Kqueue
import zmq
with zmq.Context() as context, context.socket(zmq.PUSH) as push, context.socket(zmq.PULL) as pull:
    push.connect(f"tcp://127.0.0.1:{pull.bind_to_random_port('tcp://127.0.0.1')}")
    watched = select.poll()
    watched.register(pull.FD, select.POLLIN)
    push.send(b"one")
    print(bool(watched.poll(10_000)), pull.recv().decode())
    looks = 0
    while watched.poll(200) and looks < 100:
        pull.EVENTS
        looks += 1
    print(looks < 100)
os._exit(0)
"""
    start = "import covey.pyzmq; covey.pyzmq.install()\nimport threading, time, os\n"
    assert _run(program.replace("os._exit", "sys.stdout.flush(); os._exit"), start + "import sys\n").split() == [
        "True", "one", "True",
    ]  # fmt: skip


def test_running_out_of_descriptors_is_an_error() -> None:
    program = """
import errno, resource
context = zmq.Context()
resource.setrlimit(resource.RLIMIT_NOFILE, (60, 60))
sockets = []
try:
    while True:
        sockets.append(context.socket(zmq.PUSH))
except zmq.ZMQError as error:
    print(error.errno == errno.EMFILE)
context.destroy()
"""
    assert _run(program) == "True"


def test_ctrl_c_ends_a_blocking_call() -> None:
    program = """
import signal
context = zmq.Context()
pull = context.socket(zmq.PULL)
try:
    threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT)).start()
    pull.recv()
except KeyboardInterrupt:
    print("interrupted")
context.destroy()
"""
    assert _run(program) == "interrupted"


def test_a_long_stream_arrives_complete_even_if_its_sender_closes_immediately() -> None:
    program = """
context = zmq.Context()
pull = context.socket(zmq.PULL)
port = pull.bind_to_random_port("tcp://127.0.0.1")
def send():
    with zmq.Context() as other, other.socket(zmq.PUSH) as push:
        push.connect(f"tcp://127.0.0.1:{port}")
        for number in range(20_000):
            push.send(b"%d" % number)
thread = threading.Thread(target=send)
thread.start()
time.sleep(0.3)
assert [int(pull.recv()) for _ in range(20_000)] == list(range(20_000))
thread.join()
print("all")
context.destroy()
"""
    assert _run(program) == "all"


def test_a_program_exits_even_if_nobody_reads_its_messages() -> None:
    program = """
push = zmq.Context.instance().socket(zmq.PUSH)
push.connect("tcp://127.0.0.1:9")
push.send(b"", zmq.NOBLOCK)
print("sent")
"""
    assert _run(program) == "sent"


def test_installing_too_late_is_an_error() -> None:
    program = "import zmq, covey.pyzmq; covey.pyzmq.install()"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
    assert "before the first `import zmq`" in done.stderr


@pytest.mark.parametrize("seconds", [0.0, 0.05])
def test_unsent_messages_are_sent_before_the_context_ends(seconds: float) -> None:
    program = f"""
context = zmq.Context()
pull = context.socket(zmq.PULL)
port = pull.bind_to_random_port("tcp://127.0.0.1")
with zmq.Context() as other, other.socket(zmq.PUSH) as push:
    push.connect(f"tcp://127.0.0.1:{{port}}")
    push.send(b"last words")
    time.sleep({seconds})
print(pull.recv())
context.destroy()
"""
    assert _run(program) == "b'last words'"


def test_a_message_may_be_sent_frame_by_frame_and_ended_by_another_call() -> None:
    program = """
with zmq.Context() as context, context.socket(zmq.PUSH) as push, context.socket(zmq.PULL) as pull:
    push.connect(f"tcp://127.0.0.1:{pull.bind_to_random_port('tcp://127.0.0.1')}")
    push.send(b"a", zmq.SNDMORE)
    push.send_multipart([b"b"], zmq.SNDMORE)
    push.send_multipart([b"c", b"d"])
    print(pull.recv_multipart())
"""
    assert _run(program) == "[b'a', b'b', b'c', b'd']"


def test_a_forked_process_gets_an_error_for_its_parents_socket() -> None:
    program = """
import warnings
warnings.filterwarnings("ignore", "This process .* is multi-threaded")
context = zmq.Context()
push, pull = context.socket(zmq.PUSH), context.socket(zmq.PULL)
port = pull.bind_to_random_port("tcp://127.0.0.1")
push.connect(f"tcp://127.0.0.1:{port}")
push.send(b"parent")
child = os.fork()
if child == 0:
    for attempt in (lambda: push.send(b"child"), pull.recv, lambda: pull.bind("tcp://127.0.0.1:*")):
        try:
            attempt()
        except zmq.ZMQError as error:
            assert error.errno == zmq.ENOTSOCK, error
    with zmq.Context() as own, own.socket(zmq.PUSH) as sock:
        sock.connect(f"tcp://127.0.0.1:{port}")
        sock.send(b"child")
    push.close()
    context.term()
    os._exit(7)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
push.send(b"parent")
print(sorted(pull.recv() for _ in range(3)))
push.close()
pull.close()
context.term()
"""
    assert _run(program) == "[b'child', b'parent', b'parent']"


def test_curve_protects_tcp_but_not_inproc() -> None:
    """parsl gives the same keys to all sockets of a context, also to both ends of a pair."""
    program = """
with zmq.Context() as context, context.socket(zmq.DEALER) as one, context.socket(zmq.DEALER) as other:
    public, secret = zmq.curve_keypair()
    one.curve_secretkey, one.curve_server = secret, True
    port = one.bind_to_random_port("tcp://127.0.0.1")
    one.bind("inproc://here")
    other.curve_serverkey, other.curve_publickey, other.curve_secretkey = public, *zmq.curve_keypair()
    with context.socket(zmq.DEALER) as outsider:
        outsider.linger = 0
        outsider.connect(f"tcp://127.0.0.1:{port}")
        outsider.send(b"not encrypted")
        assert not one.poll(300)
    for endpoint in ("inproc://here", f"tcp://127.0.0.1:{port}"):
        other.connect(endpoint)
        other.send(endpoint.encode())
        print(one.recv()[:6].decode(), end=" ")
        other.disconnect(endpoint)
"""
    assert _run(program) == "inproc tcp://"


def test_numeric_options_may_be_given_as_bool() -> None:
    program = """
with zmq.Context() as context, context.socket(zmq.PUSH) as push:
    push.setsockopt(zmq.TCP_KEEPALIVE, True)
    print(push.getsockopt(zmq.TCP_KEEPALIVE))
"""
    assert _run(program) == "1"


def test_a_rep_socket_that_was_polled_still_receives_before_it_answers() -> None:
    program = """
with zmq.Context() as context, context.socket(zmq.REQ) as ask, context.socket(zmq.REP) as answer:
    ask.connect(f"tcp://127.0.0.1:{answer.bind_to_random_port('tcp://127.0.0.1')}")
    for number in range(3):
        ask.send(b"question")
        assert answer.poll(60_000, zmq.POLLIN | zmq.POLLOUT) == zmq.POLLIN
        try:
            answer.send(b"too early")
        except zmq.ZMQError as error:
            print(error.errno == zmq.EFSM, end=" ")
        answer.recv()
        answer.send(b"answer")
        assert ask.poll(60_000) and ask.recv(zmq.NOBLOCK) == b"answer"
"""
    assert _run(program) == "True True True"


@pytest.mark.parametrize("wait", ["pass", "assert ask.poll(60_000)", "ask.poll()", "ask.rcvtimeo = 60_000"])
def test_requests_of_any_size_are_answered(wait: str) -> None:
    program = f"""
sizes = [0, 1, 255, 256, 1024, 16383, 16384, 70_000, 3_000_000, 5]
def serve(answers):
    for _ in sizes:
        answers.send(answers.recv())
    answers.send_multipart(answers.recv_multipart())
with zmq.Context() as context, context.socket(zmq.REQ) as ask, context.socket(zmq.REP) as answers:
    ask.connect(f"tcp://127.0.0.1:{{answers.bind_to_random_port('tcp://127.0.0.1')}}")
    server = threading.Thread(target=serve, args=(answers,))
    server.start()
    for size in sizes:
        question = os.urandom(size)
        ask.send(question)
        {wait}
        assert ask.recv() == question
    ask.send_multipart([b"two", b"frames"])
    {wait}
    print(ask.recv_multipart())
    server.join()
"""
    assert _run(program) == "[b'two', b'frames']"


def test_an_unanswered_request_times_out() -> None:
    program = """
with zmq.Context() as context, context.socket(zmq.REQ) as ask, context.socket(zmq.REP) as answers:
    ask.linger = 0
    ask.connect(f"tcp://127.0.0.1:{answers.bind_to_random_port('tcp://127.0.0.1')}")
    ask.send(b"first")
    answers.send(answers.recv())
    ask.recv()
    ask.send(b"second")
    answers.recv()
    began = time.monotonic()
    assert not ask.poll(100)
    ask.rcvtimeo = 100
    try:
        ask.recv()
    except zmq.Again:
        assert time.monotonic() - began >= 0.2
        answers.send(b"late")
        ask.rcvtimeo = -1
        print(ask.recv())
"""
    assert _run(program) == "b'late'"


def test_no_greenlet_is_switched_while_an_event_loop_runs() -> None:
    """It would keep other greenlets off the loop until gevent resumes it."""
    if find_spec("gevent") is None:
        missing("gevent")
    program = """
switched = []
greenlet.settrace(lambda *_: asyncio._get_running_loop() and switched.append(traceback.format_stack()))
context = zmq.Context()
answers = context.socket(zmq.ROUTER)
port = answers.bind_to_random_port("tcp://127.0.0.1")
def serve():
    while True:
        answers.send_multipart(answers.recv_multipart())
serving = gevent.spawn(serve)
def ask(number):
    with context.socket(zmq.DEALER) as questions:
        questions.connect(f"tcp://127.0.0.1:{port}")
        for size in (10, 3_000_000):
            questions.send(bytes(size))
            assert len(questions.recv()) == size
        return number
print(sum(gevent.pool.Group().map(ask, range(5))), switched, flush=True)
os._exit(0)
"""
    start = "from gevent import monkey; monkey.patch_all()\nimport asyncio, greenlet, os, traceback, gevent.pool\n"
    start += "import covey.pyzmq; covey.pyzmq.install()\nimport zmq.green as zmq\n"
    assert _run(program, start) == "10 []"
