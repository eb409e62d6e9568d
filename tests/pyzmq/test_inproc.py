"""`inproc://` loses nothing that libzmq delivers."""

import pytest

pytestmark = pytest.mark.needs("zmq")

_PIPELINE = """
context = zmq.Context()
push, pull = context.socket(zmq.PUSH), context.socket(zmq.PULL)
pull.rcvtimeo = 20_000
pull.rcvhwm = 1
binder, connecter = {order}
binder.bind("inproc://results")
connecter.connect("inproc://results")
for _ in range(4):
    push.send(bytes(5_000_000))
push.close({linger})
"""


@pytest.mark.parametrize("linger", [0, 1])
@pytest.mark.parametrize("order", ["push, pull", "pull, push"])
def test_closing_drops_nothing_that_was_sent(backend, order, linger):
    program = """
    time.sleep(0.1)
    print(sum(len(pull.recv()) for _ in range(4)))
    pull.close()
    context.term()
    """
    assert backend.run(_PIPELINE.format(order=order, linger=linger), program) == "20000000"


@pytest.mark.parametrize("order", ["push, pull", "pull, push"])
def test_unread_messages_do_not_delay_the_end_of_the_context(backend, order):
    assert backend.run(_PIPELINE.format(order=order, linger=0), "pull.close(); context.term()") == ""


@pytest.mark.parametrize("is_waiting", [False, True])
def test_subscribers_that_connect_first_get_the_first_message(backend, is_waiting):
    program = f"""
    context = zmq.Context()
    received = []
    for number in range(20):
        pub, *subs = context.socket(zmq.PUB), context.socket(zmq.SUB), context.socket(zmq.SUB)
        for sub in subs:
            sub.rcvtimeo = 20_000
            sub.subscribe(b"")
            sub.connect(f"inproc://news-{{number}}")
        readers = [threading.Thread(target=lambda sub=sub: received.append(sub.recv())) for sub in subs]
        if {is_waiting}:
            [reader.start() for reader in readers]
        pub.bind(f"inproc://news-{{number}}")
        pub.send(b"first")
        [reader.join() if {is_waiting} else reader.run() for reader in readers]
        [sock.close() for sock in (pub, *subs)]
    print(len(received))
    """
    assert backend.run(program) == "40"


def test_the_default_rate_is_that_of_libzmq(backend):
    assert (
        backend.run("with zmq.Context() as context, context.socket(zmq.PUB) as pub: print(pub.rate)") == "100"
    )


def test_a_sender_that_is_preempted_between_two_messages_is_still_found(on_covey):
    program = """
    from covey.transports.stream import StreamLink

    notify = StreamLink._notify_drained
    StreamLink._notify_drained = lambda link: (time.sleep(0.05), notify(link))
    with zmq.Context() as context, context.socket(zmq.PUSH) as push, context.socket(zmq.PULL) as pull:
        push.sndbuf = 65536
        push.linger = 0
        pull.bind("inproc://results")
        push.connect("inproc://results")
        for _ in range(4):
            push.send(bytes(2_000_000))
        pull.recv()
        count = 1
        while pull.poll(0):
            pull.recv()
            count += 1
        print(count)
    """
    assert on_covey.run(program) == "4"


def test_threads_may_bind_while_others_create_and_close_sockets(backend):
    program = """
    from concurrent.futures import ThreadPoolExecutor

    def work(number):
        with context.socket(zmq.PAIR) as sock:
            sock.linger = 0
            (sock.bind if number % 2 else sock.connect)(f"inproc://{number // 2}")

    sys.setswitchinterval(1e-5)
    with zmq.Context() as context, ThreadPoolExecutor(6) as pool:
        print(len([*pool.map(work, range(400))]))
    """
    assert backend.run(program) == "400"
