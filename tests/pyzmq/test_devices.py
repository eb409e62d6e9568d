"""The backend's proxies and pyzmq's devices behave as on libzmq."""

import pytest

pytestmark = pytest.mark.needs("zmq")

_HELPERS = """
import struct

context = zmq.Context()

def make(kind, **options):
    socket = context.socket(kind)
    for name, value in ({"linger": 0, "rcvtimeo": 60_000} | options).items():
        setattr(socket, name, value)
    return socket

def joined(kind, peer_kind, peer_options={}, **options):
    socket = make(kind, **options)
    peer = make(peer_kind, **peer_options)
    socket.bind("tcp://127.0.0.1:*")
    peer.connect(socket.last_endpoint)
    return socket, peer

def start(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread

def steered(front, back, capture=None):
    control, hand = joined(zmq.REP, zmq.REQ)
    thread = start(zmq.proxy_steerable, front, back, capture, control)

    def command(word):
        hand.send(word)
        reply = hand.recv_multipart()
        if word == b"TERMINATE":
            thread.join()
        return reply

    return command

def numbered(count, size=0):
    return [[b"topic", b"%d" % number + bytes(size)] for number in range(count)]
"""
_EXIT = """
print("done", flush=True)
os._exit(0)
"""


def check(backend, program):
    assert backend.run(_HELPERS, program, _EXIT) == "done"


def test_a_stream_is_forwarded_captured_and_counted(backend):
    program = """
        front, source = joined(zmq.PULL, zmq.PUSH)
        back, sink = joined(zmq.PUSH, zmq.PULL)
        capture, seen = joined(zmq.PUSH, zmq.PULL)
        command = steered(front, back, capture)
        messages = [message[number % 3 == 0 :] for number, message in enumerate(numbered(2500))]
        start(lambda: [source.send_multipart(message) for message in messages])
        for message in messages:
            assert seen.recv_multipart() == message
            assert sink.recv_multipart() == message
        frames = [frame for message in messages for frame in message]
        counted = [len(frames), sum(map(len, frames))]
        numbers = [struct.unpack("=Q", frame)[0] for frame in command(b"STATISTICS")]
        assert numbers == [*counted, 0, 0, 0, 0, *counted], numbers
        assert command(b"TERMINATE") == [b""]
    """
    check(backend, program)


def test_a_proxy_takes_the_sockets_of_zmq_asyncio(backend):
    program = """
        import zmq.asyncio
        front, client = joined(zmq.ROUTER, zmq.REQ)
        back, worker = joined(zmq.DEALER, zmq.REP)
        start(zmq.proxy, zmq.asyncio.Socket.from_socket(front), zmq.asyncio.Socket.from_socket(back))
        client.send(b"job")
        worker.send(worker.recv().upper())
        assert client.recv() == b"JOB"
    """
    check(backend, program)


def test_terminate_is_obeyed_while_a_request_waits_for_a_worker_and_leaves_it_in_the_socket(backend):
    program = """
        front, client = joined(zmq.ROUTER, zmq.REQ)
        back = make(zmq.DEALER)
        client.send(b"job")
        assert front.poll(60_000)
        command = steered(front, back)
        assert command(b"STATISTICS") == [bytes(8)] * 8
        command(b"TERMINATE")
        assert front.recv_multipart()[1:] == [b"", b"job"]
    """
    check(backend, program)


@pytest.mark.parametrize(
    "ends",
    [
        "zmq.PUSH, zmq.PULL, small, **small",
        "zmq.ROUTER, zmq.DEALER, small | {'identity': b'topic'}, router_mandatory=1, **small",
    ],
    ids=["push", "router"],
)
def test_a_proxy_with_a_full_target_can_be_restarted_without_a_loss(on_covey, ends):
    """libzmq blocks in the middle of a burst, and then ignores its control socket."""
    program = f"""
        small = dict(sndhwm=7, rcvhwm=7, sndbuf=4096, rcvbuf=65_536)
        front, source = joined(zmq.PULL, zmq.PUSH)
        back, sink = joined({ends})
        if back.type == zmq.ROUTER:
            sink.send(b"hello")
            back.recv_multipart()
        messages = numbered(900, 3000)
        for message in messages:
            source.send_multipart(message)
        for first in range(0, len(messages), 100):
            command = steered(front, back)
            for message in messages[first : first + 100]:
                assert sink.recv_multipart()[-1] == message[-1]
            command(b"TERMINATE")
    """
    check(on_covey, program)


def test_a_paused_proxy_forwards_nothing_until_it_resumes(on_covey):
    """libzmq 4.3.5 goes on forwarding after PAUSE."""
    program = """
        front, source = joined(zmq.PULL, zmq.PUSH)
        back, sink = joined(zmq.PUSH, zmq.PULL)
        command = steered(front, back)
        command(b"PAUSE")
        source.send(b"x")
        assert not sink.poll(200)
        command(b"RESUME")
        assert sink.recv() == b"x"
    """
    check(on_covey, program)


def test_a_command_may_follow_a_topic(backend):
    program = """
        control, hand = joined(zmq.SUB, zmq.XPUB, subscribe=b"proxy")
        thread = start(zmq.proxy_steerable, make(zmq.PULL), make(zmq.PUSH), None, control)
        hand.recv()
        hand.send_multipart([b"proxy", b"TERMINATE"])
        thread.join()
    """
    check(backend, program)


def test_messages_that_were_read_ahead_are_forwarded_first(backend):
    program = """
        front, source = joined(zmq.PULL, zmq.PUSH)
        back, sink = joined(zmq.PUSH, zmq.PULL)
        for message in numbered(100):
            source.send_multipart(message)
        time.sleep(0.1)
        back.send_multipart(front.recv_multipart())
        start(zmq.proxy, front, back)
        assert [sink.recv_multipart() for _ in range(100)] == numbered(100)
    """
    check(backend, program)


def test_a_forwarder_passes_subscriptions_and_their_messages(backend):
    program = """
        front, publisher = joined(zmq.XSUB, zmq.XPUB)
        back, subscriber = joined(zmq.XPUB, zmq.SUB, {"subscribe": b"topic"})
        start(zmq.proxy, front, back)
        assert publisher.recv() == b"\\x01topic"
        for message in numbered(300):
            publisher.send_multipart(message)
        assert [subscriber.recv_multipart() for _ in range(300)] == numbered(300)
        subscriber.unsubscribe(b"topic")
        assert publisher.recv() == b"\\x00topic"
    """
    check(backend, program)


@pytest.mark.parametrize(
    ("backend", "kinds"),
    [
        ("covey", "zmq.ROUTER, zmq.DEALER"),
        ("libzmq", "zmq.ROUTER, zmq.DEALER"),
        ("covey", "zmq.REP, zmq.REQ"),
    ],
    indirect=["backend"],
)
def test_a_thread_proxy_passes_requests_and_copies_them(backend, kinds):
    program = f"""
        from zmq.devices import ThreadProxy
        device = ThreadProxy({kinds}, zmq.PUSH)
        binders = device.bind_in_to_random_port, device.bind_out_to_random_port, device.bind_mon_to_random_port
        client, worker, seen = peers = make(zmq.REQ), make(zmq.REP), make(zmq.PULL)
        for bind, peer in zip(binders, peers):
            peer.connect(f"tcp://127.0.0.1:{{bind('tcp://127.0.0.1')}}")
        device.start()
        for word in b"one", b"two":
            client.send(word)
            worker.send(worker.recv().upper())
            assert client.recv() == word.upper()
            assert [seen.recv_multipart()[-1] for _ in range(2)] == [word, word.upper()]
    """
    check(backend, program)


def test_a_monitored_queue_joins_two_routers_and_labels_its_copies(backend):
    program = """
        from zmq.devices import monitored_queue
        front, alice = joined(zmq.ROUTER, zmq.DEALER, {"identity": b"alice"})
        back, bob = joined(zmq.ROUTER, zmq.DEALER, {"identity": b"bob"})
        monitor, seen = joined(zmq.PUSH, zmq.PULL)
        bob.send(b"here")
        back.recv_multipart()
        start(monitored_queue, front, back, monitor, b">", b"<")
        alice.send_multipart([b"bob", b"hello"])
        assert bob.recv_multipart() == [b"alice", b"hello"]
        bob.send_multipart([b"alice", b"hi"])
        assert alice.recv_multipart() == [b"bob", b"hi"]
        assert seen.recv_multipart() == [b">", b"bob", b"alice", b"hello"]
        assert seen.recv_multipart() == [b"<", b"alice", b"bob", b"hi"]
    """
    check(backend, program)


@pytest.mark.parametrize("kind", ["ROUTER", "REP"])
def test_one_socket_may_be_both_ends(backend, kind):
    program = f"""
        echo, client = joined(zmq.{kind}, zmq.DEALER)
        for word in b"x", b"y", b"z":
            client.send_multipart([b"", word])
        time.sleep(0.1)
        start(zmq.proxy, echo, echo)
        assert [client.recv_multipart()[1] for _ in range(3)] == [b"x", b"y", b"z"]
    """
    check(backend, program)


def test_an_unknown_peer_of_a_mandatory_router_ends_the_proxy(backend):
    program = """
        front, source = joined(zmq.PULL, zmq.PUSH)
        back, sink = joined(zmq.ROUTER, zmq.DEALER, router_mandatory=1)
        source.send_multipart([b"nobody", b"x"])
        try:
            zmq.proxy(front, back)
        except zmq.ZMQError as error:
            number = error.errno
        assert number == errno.EHOSTUNREACH
    """
    check(backend, program)


@pytest.mark.parametrize(
    ("backend", "interruption", "error"),
    [
        ("covey", "context.term()", "zmq.ContextTerminated"),
        ("libzmq", "context.term()", "zmq.ContextTerminated"),
        ("covey", "os.kill(os.getpid(), signal.SIGINT)", "KeyboardInterrupt"),
    ],
    indirect=["backend"],
)
def test_a_proxy_that_waits_for_room_can_be_interrupted(backend, interruption, error):
    """libzmq ignores Ctrl-C in that state."""
    program = f"""
        import signal
        signal.signal(signal.SIGINT, signal.default_int_handler)
        front, source = joined(zmq.PULL, zmq.PUSH)
        back = make(zmq.PUSH)
        source.send(b"x")
        assert front.poll(60_000)
        try:
            start(lambda: (time.sleep(0.2), {interruption}))
            zmq.proxy(front, back)
        except {error}:
            pass
        else:
            raise AssertionError("the proxy has returned")
    """
    check(backend, program)


def test_ctrl_c_in_a_stream_loses_and_repeats_nothing(on_covey):
    program = """
        import signal
        front, source = joined(zmq.PULL, zmq.PUSH)
        back, sink = joined(zmq.PUSH, zmq.PULL)
        messages = numbered(20_000)
        arrived = []
        start(lambda: [source.send_multipart(message) for message in messages])
        reader = start(lambda: arrived.extend(sink.recv_multipart() for _ in messages))
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        while reader.is_alive():
            try:
                # Python handles a signal that comes just before a system call only after it, so the timer repeats.
                signal.setitimer(signal.ITIMER_REAL, 0.003, 5)
                zmq.proxy(front, back)
            except KeyboardInterrupt:
                signal.setitimer(signal.ITIMER_REAL, 0)
        assert arrived == messages
        for socket in front, source, back, sink:
            socket.close(linger=60_000)
        context.term()
    """
    check(on_covey, program)
