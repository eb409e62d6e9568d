"""Polling several sockets and descriptors."""

import pytest

pytestmark = pytest.mark.needs("zmq")

_TWO_PAIRS = """
context = zmq.Context()
def pair(endpoint):
    push, pull = context.socket(zmq.PUSH), context.socket(zmq.PULL)
    push.sndhwm = pull.rcvhwm = 0
    pull.bind(endpoint)
    push.connect(pull.last_endpoint.decode())
    poller.register(pull, zmq.POLLIN)
    return push, pull
poller = zmq.Poller()
data_out, data = pair("tcp://127.0.0.1:*")
control_out, control = pair("inproc://control")
"""


def test_a_backlog_on_one_socket_hides_no_other_socket_or_descriptor(backend):
    program = """
    reader, writer = os.pipe()
    poller.register(reader, zmq.POLLIN)
    for _ in range(500):
        data_out.send_multipart([b"a", b"b"])
    data.recv_multipart()
    data.poll()
    print(poller.poll() == [(data, zmq.POLLIN)])
    control_out.send(b"stop")
    os.write(writer, b"x")
    print(poller.poll() == [(data, zmq.POLLIN), (control, zmq.POLLIN), (reader, zmq.POLLIN)])
    context.destroy(0)
    """
    assert backend.run(_TWO_PAIRS, program).split() == ["True", "True"]


def test_each_message_that_a_poll_reports_can_be_received_and_none_is_overlooked(backend):
    program = """
    def send(push):
        for number in range(3000):
            push.send_multipart([b"", b"%d" % number])
    senders = [threading.Thread(target=send, args=[push]) for push in (data_out, control_out)]
    for sender in senders:
        sender.start()
    found = {data: [], control: []}
    while sum(map(len, found.values())) < 6000:
        for socket, _ in poller.poll():
            found[socket].append(int(socket.recv_multipart(zmq.DONTWAIT)[1]))
    for sender in senders:
        sender.join()
    print(found[data] == found[control] == [*range(3000)], poller.poll(0), poller.poll(20))
    context.destroy(0)
    """
    assert backend.run(_TWO_PAIRS, program) == "True [] []"


def test_the_rest_of_a_message_is_reported(backend):
    program = """
    data_out.send_multipart([b"a", b"b"])
    data.recv()
    print(poller.poll(0) == [(data, zmq.POLLIN)], data.recv(), poller.poll(0))
    context.destroy(0)
    """
    assert backend.run(_TWO_PAIRS, program) == "True b'b' []"


@pytest.mark.parametrize("wait", ["poller.poll(1)", "control.poll(1)", "poller.poll(0), poller.poll(0)"])
def test_a_thread_that_waits_holds_no_batch(on_covey, wait):
    program = f"""
    poller.unregister(data)
    poller.register(context.socket(zmq.PULL))
    while len(data_out.core.batch) < 10:
        data_out.send_multipart([b"a", b"b"])
    {wait}
    print(len(data_out.core.batch))
    """
    assert on_covey.run("import warnings; warnings.simplefilter('ignore')", _TWO_PAIRS, program) == "0"


@pytest.mark.parametrize("step", ["begin_poll", "end_poll"])
def test_ctrl_c_during_a_poll_gives_all_loops_back_to_the_helper(on_covey, step):
    program = f"""
    import signal
    signal.signal(signal.SIGINT, signal.default_int_handler)
    step = data.core.loop.{step}
    def interrupted_step():
        step()
        signal.raise_signal(signal.SIGINT)
    data.core.loop.{step} = interrupted_step
    try:
        poller.poll(100)
    except KeyboardInterrupt:
        print(data.core.loop.pollers, control.core.loop.pollers)
    context.destroy(0)
    """
    assert on_covey.run(_TWO_PAIRS, program) == "0 0"


def test_the_traceback_of_ctrl_c_during_a_poll_shows_no_other_exception(backend):
    program = """
    import signal
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        poller.poll()
    except KeyboardInterrupt as error:
        print(error.__context__)
    context.destroy(0)
    """
    assert backend.run(_TWO_PAIRS, program) == "None"


def test_a_poll_reports_a_message_that_the_helper_is_just_reading(on_covey):
    program = """
    control_out.send(b"first")
    control.recv()
    is_reading = threading.Event()
    deliver = type(control.core.socket).pipe_received
    def deliver_slowly(*arguments):
        is_reading.set()
        time.sleep(0.2)
        return deliver(*arguments)
    type(control.core.socket).pipe_received = deliver_slowly
    control_out.send(b"second")
    print(is_reading.wait(60), poller.poll(0) == [(control, zmq.POLLIN)])
    context.destroy(0)
    """
    assert on_covey.run(_TWO_PAIRS, program) == "True True"


@pytest.mark.parametrize("check", ["sub.poll(0)", "sub.poll(20)", "poller.poll(20)", "sub.events"])
def test_a_poll_does_not_report_the_messages_of_a_cancelled_topic(backend, check):
    program = f"""
    pub, sub = context.socket(zmq.XPUB), context.socket(zmq.SUB)
    sub.connect(f"tcp://127.0.0.1:{{pub.bind_to_random_port('tcp://127.0.0.1')}}")
    poller.register(sub, zmq.POLLIN)
    for topic in (b"a", b"b"):
        sub.subscribe(topic)
        pub.recv()
    for _ in range(100):
        pub.send(b"a")
    time.sleep(0.2)
    sub.recv()
    sub.unsubscribe(b"a")
    print(bool({check}))
    pub.send(b"b")
    print(bool(poller.poll(60_000)), sub.recv(zmq.DONTWAIT))
    context.destroy(0)
    """
    assert backend.run(_TWO_PAIRS, program).split() == ["False", "True", "b'b'"]
