"""Batching changes nothing that a program can observe, for any socket type."""

import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from unittest.mock import patch

import pytest

import covey.blocking as covey
from covey.blocking.batch import Burst
from covey.blocking.helper import helper
from covey.blocking.program import program
from covey.blocking.signals import Lock
from tests.waiting import blocking_until

_PROGRAM = Path(__file__).with_name("burst_scenarios.py")
_LIBRARIES = ["blocking", pytest.param("backend", marks=pytest.mark.needs("zmq"))]


def _run(*arguments):
    done = subprocess.run([sys.executable, _PROGRAM, *arguments], capture_output=True, text=True, timeout=280)
    assert done.returncode == 0, done.stderr
    return done.stdout


@cache
def _outcomes(library, mode):
    return json.loads(_run(library, mode))


@pytest.mark.integration
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("library", "reference"),
    [
        ("blocking", "blocking"),
        pytest.param("backend", "backend", marks=pytest.mark.needs("zmq")),
        pytest.param("blocking", "libzmq", marks=pytest.mark.needs("zmq")),
        pytest.param("backend", "libzmq", marks=pytest.mark.needs("zmq")),
    ],
)
def test_bursts_have_the_same_outcome_as_without_batches(library, reference):
    batched = _outcomes(library, "batched")
    plain = _outcomes(reference, "plain")
    expected = {name: outcome["result"] for name, outcome in plain.items()}
    assert {name: batched[name]["result"] for name in expected} == expected
    assert all(result == [True] for name, result in expected.items() if name.startswith("ctrl_c"))
    assert not any(outcome["batched"] for outcome in plain.values())
    unbatched = [name for name, outcome in batched.items() if not outcome["batched"]]
    assert all(name.startswith("high_water_mark") for name in unbatched), unbatched


@pytest.mark.integration
@pytest.mark.parametrize("how", ["exit", "exit without linger", "term", "child", "child after a burst"])
@pytest.mark.parametrize("library", _LIBRARIES)
def test_a_program_that_ends_right_after_a_burst_sends_all_of_it(library, how):
    with covey.Sub(rcvhwm=0) as sub:
        sub.subscribe()
        _run(library, "batched", "end_program", how, sub.bind("tcp://127.0.0.1:*"))
        numbers = []
        while (frames := sub.recv_multipart(timeout=60))[1] != b"end":
            numbers.append(int(frames[1]))
    assert numbers == [*range(int(frames[0]))]


@pytest.fixture
def pair():
    """A PUSH and the PULL that it is connected to."""
    with covey.Pull(rcvhwm=0) as pull, covey.Push(sndhwm=0, linger=0) as push:
        push.connect(pull.bind("tcp://127.0.0.1:*"))
        push.wait_connected(timeout=60)
        yield push, pull


def _open_batch(push):
    """Send until a batch holds messages, and return how many were sent."""
    push._fast.batch.min_burst_length = 0
    count = 0
    while len(push._fast.batch) < 3:
        push.send(b"")
        count += 1
    return count


def test_a_short_burst_is_not_batched(pair):
    push, _ = pair
    for _ in range(900):
        push.send_multipart([b"a", b"b"])
        assert not push._fast.batch


def test_a_message_after_a_pause_is_not_batched(pair):
    push, _ = pair
    _open_batch(push)
    blocking_until(lambda: push._fast.batch._timer is None)
    push.send(b"alone")
    assert not push._fast.batch


def test_requests_in_a_row_are_not_batched(pair):
    push, pull = pair
    push._fast.batch.min_burst_length = 0
    for _ in range(200):
        push.send(b"request")
        assert not push._fast.batch
        pull.recv()


def test_a_thread_sends_its_batch_before_it_calls_another_socket(pair):
    push, pull = pair
    _open_batch(push)
    assert not pull.closed
    assert not push._fast.batch


def test_a_message_is_sent_even_if_another_thread_closes_the_batch_while_it_joins(pair):
    push, pull = pair
    batch = push._fast.batch

    class Frames(list):
        def __iter__(self):
            closer = threading.Thread(target=batch.send)
            closer.start()
            closer.join()
            return super().__iter__()

    count = _open_batch(push)
    while not batch.add(Frames([b"late"])):  # The timer has closed the batch.
        count += _open_batch(push)
    assert not batch
    assert [pull.recv(timeout=60) for _ in range(count + 1)][-1] == b"late"


def test_a_closed_socket_refuses_messages_right_after_a_burst(pair):
    push, _ = pair
    _open_batch(push)
    push.close()
    for _ in range(10):
        with pytest.raises(covey.SocketClosed):
            push.send(b"")


def test_a_burst_does_not_hide_that_a_message_is_too_large_for_the_peer():
    with covey.Pull(maxmsgsize=100, rcvhwm=0) as pull, covey.Push(sndhwm=0, linger=0) as push:
        push.connect(pull.bind("tcp://127.0.0.1:*"))
        push.wait_connected(timeout=60)
        for send in (push.send, lambda body: push.send_multipart([b"", body])):
            _open_batch(push)
            with pytest.raises(covey.MessageTooLarge):
                send(bytes(101))


def test_messages_that_a_dish_has_read_ahead_keep_their_groups():
    with covey.Radio() as radio, covey.Dish() as dish:
        dish.join("a")
        dish.join("b")
        dish.connect(radio.bind("tcp://127.0.0.1:*"))
        radio.wait_joined("b", timeout=60)
        for number, group in enumerate("aabbaba"):
            radio.send(b"%d" % number, group)
        blocking_until(lambda: dish.statistics().messages_received == 7)
        assert [dish.recv(), next(dish), dish.recv_with_group()] == [b"0", b"1", ("b", b"2")]
        dish.leave("b")
        assert [dish.recv_multipart(timeout=60), dish.recv_with_group(timeout=60)] == [[b"4"], ("a", b"6")]


@pytest.mark.parametrize(("kind", "peer_kind"), [(covey.Pub, covey.Sub), (covey.Router, covey.Dealer)])
def test_a_socket_that_may_drop_messages_sends_no_batches_to_a_peer_in_its_process(kind, peer_kind):
    with kind() as sender, peer_kind(routing_id=b"peer") as peer:
        peer.connect(sender.bind("inproc://burst"))
        sender.wait_connected(timeout=60)
        sender._fast.batch.min_burst_length = 0
        for _ in range(200):
            sender.send_multipart([b"peer", b""])
            assert not sender._fast.batch


def test_a_receiver_that_does_not_wait_gets_the_batch_of_another_thread():
    with covey.Pull(rcvhwm=0) as pull, covey.Push(sndhwm=0) as push, ThreadPoolExecutor(1) as other:
        push.connect(pull.bind("inproc://results"))
        for _ in range(other.submit(_open_batch, push).result()):
            assert pull.recv_nowait() == b""


class Cycles:
    """Sends bursts by a clock that only the test advances. No timer writes their batches."""

    def __init__(self, monkeypatch):
        self.now = 1000.0
        monkeypatch.setattr("covey.blocking.batch.monotonic", lambda: self.now)
        monkeypatch.setattr("covey.blocking.socket.monotonic", lambda: self.now)
        monkeypatch.setattr("covey.blocking.socket._LOOP_INTERVAL", 1e9)
        monkeypatch.setattr("covey.blocking.batch.BATCH_TICK", 3600)
        monkeypatch.setattr("covey.blocking.batch._last_wait.times", (0.0, 0.0))
        self.sent = 0

    def held_in(self, socket, length, gap=0.0):
        """Send a burst after a pause, and return how many messages are held after each call."""
        self.now += 0.1
        held = []
        # The lock keeps the helper out. If the loop saw it waiting, it would stop before it is idle. It would then
        # run after each call, and write the batch.
        uncontended = property(lambda _: False, lambda lock, value: vars(lock).update(is_contended=value))
        with socket._fast.loop.lock, patch.object(Lock, "is_contended", uncontended, create=True):
            for _ in range(length):
                socket.send(b"%d" % self.sent)
                self.sent += 1
                self.now += gap
                held.append(len(socket._fast.batch))
        return held


@pytest.fixture
def cycles(monkeypatch):
    timed = []
    start_timer = Burst._start_timer
    monkeypatch.setattr(Burst, "_start_timer", lambda burst: (timed.append(burst), start_timer(burst)))
    yield Cycles(monkeypatch)
    loop = program()
    with loop.lock:  # Later tests need the helper, which would otherwise wait for the patched tick.
        for burst in timed:
            burst._stop_timer()
        helper().check_later(loop, 0)

    def has_checked():
        # A check that began earlier has read the patched tick, and may set it again.
        with loop.lock:
            if loop.is_check_pending:
                helper().check_later(loop, 0)
            return not loop.is_check_pending

    blocking_until(has_checked)


@pytest.fixture(params=["Pub", "XPub", "Radio"])
def publisher(request):
    """A publisher and its subscriber."""
    is_radio = request.param == "Radio"
    with getattr(covey, request.param)() as sender, (covey.Dish if is_radio else covey.Sub)() as receiver:
        (receiver.join if is_radio else receiver.subscribe)("")
        receiver.connect(sender.bind("tcp://127.0.0.1:*"))
        (sender.wait_joined if is_radio else sender.wait_subscribed)(timeout=60)
        yield sender, receiver


@pytest.mark.parametrize("kind", [covey.Pub, covey.XPub, covey.Radio])
def test_a_regular_burst_is_batched_from_its_second_message_and_sent_by_its_last(kind, cycles):
    with kind() as sender:
        for _ in range(4):
            assert not any(cycles.held_in(sender, 40))
        usual, longer, single = (cycles.held_in(sender, length) for length in (40, 60, 1))
    assert max(usual) > 30  # Other work of the event loop may write the first ones.
    assert (usual[0], usual[-1], single) == (0, 0, [0])
    assert not any(longer[39:])


def test_heartbeats_between_regular_bursts_leave_at_once_and_do_not_end_the_batching(cycles):
    with covey.Pub() as sender:
        for _ in range(8):
            burst = cycles.held_in(sender, 40)
            assert cycles.held_in(sender, 1) == [0]
    assert max(burst) > 30
    assert burst[-1] == 0


def test_regular_bursts_arrive_in_order(publisher, cycles, monkeypatch):
    sender, receiver = publisher
    for length in [40] * 6 + [60, 1]:
        cycles.held_in(sender, length)
    monkeypatch.undo()
    assert [int(receiver.recv(timeout=60)) for _ in range(cycles.sent)] == [*range(cycles.sent)]


@pytest.fixture
def subscribed():
    """A function that returns a PUB and so many subscribers."""
    with ExitStack() as stack:

        def subscribed(count):
            sender = stack.enter_context(covey.Pub())
            endpoint = sender.bind("tcp://127.0.0.1:*")
            receivers = [stack.enter_context(covey.Sub()) for _ in range(count)]
            for receiver in receivers:
                receiver.subscribe("")
                receiver.connect(endpoint)
            sender.wait_subscribed(count=count, timeout=60)
            return sender, receivers

        yield subscribed


@pytest.mark.parametrize(("subscribers", "sent_at_once"), [(1, 33), (4, 9), (20, 8)])
def test_an_unpredicted_burst_is_batched_after_some_writes_and_arrives_without_a_further_call(
    subscribed, cycles, monkeypatch, subscribers, sent_at_once
):
    sender, receivers = subscribed(subscribers)
    held = cycles.held_in(sender, 100)
    assert not any(held[:sent_at_once])
    assert held[-1] > 40  # Other work of the event loop may write the first ones.
    monkeypatch.undo()
    for receiver in receivers:
        assert [int(receiver.recv(timeout=60)) for _ in range(100)] == [*range(100)]


def test_a_publisher_that_sends_only_a_few_messages_at_a_time_holds_none(subscribed, cycles):
    sender, _ = subscribed(40)
    for length in [2, 7, 3, 1, 7, 7, 7, 7, 7, 7]:
        assert not any(cycles.held_in(sender, length))


def test_a_single_message_between_unpredicted_bursts_leaves_at_once(subscribed, cycles):
    sender, _ = subscribed(40)
    for length in [100, 3, 50, 2]:
        assert any(cycles.held_in(sender, length))
        sender._fast.batch.send()  # The timer would do that during the pause.
        assert cycles.held_in(sender, 1) == [0]


def test_a_burst_that_is_slightly_longer_than_usual_has_no_late_end(subscribed, cycles):
    sender, _ = subscribed(4)
    for _ in range(6):
        cycles.held_in(sender, 40)
        sender._fast.batch.send()
    assert not any(cycles.held_in(sender, 45)[39:])


def test_a_slow_stream_that_follows_regular_bursts_is_soon_sent_at_once(cycles):
    with covey.Pub() as sender:
        for _ in range(6):
            cycles.held_in(sender, 40)
        assert not any(cycles.held_in(sender, 200, gap=0.0002)[100:])


def test_regular_bursts_of_jobs_are_not_batched(pair, cycles):
    push, _ = pair
    for _ in range(8):
        assert not any(cycles.held_in(push, 40))


@pytest.mark.integration
def test_the_end_of_an_unusually_short_burst_arrives_without_a_further_call(publisher):
    sender, receiver = publisher
    for length in [50] * 6 + [20]:
        for _ in range(length):
            sender.send(b"")
        with ThreadPoolExecutor(1) as other:
            other.submit(lambda length=length: [receiver.recv(timeout=60) for _ in range(length)]).result()


def test_messages_that_join_no_batch_share_the_timer_of_their_burst(cycles):
    with covey.Router() as router, router._fast.loop.lock:
        batch = router._fast.batch
        batch.min_burst_length = 0
        timers = []
        for _ in range(10):
            router.send_multipart([b"gone", b""])
            timers.append(batch._timer)
    assert timers[-1] is not None
    assert timers[-1] is timers[-2]
