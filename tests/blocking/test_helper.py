"""Which thread runs a loop: one that waits, an idle worker, or the helper."""

import asyncio
import math
import random
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from queue import SimpleQueue
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from covey.blocking.helper import Helper, helper
from covey.blocking.loop import Loop
from covey.blocking.socket import BlockingSocket, new_poller
from covey.messaging import Pull
from covey.system.threads import ThreadCache
from covey.util.native import POLLIN
from tests.marks import not_on_windows
from tests.waiting import blocking_until

needs_helper = not_on_windows("each loop has a thread of its own there")


@pytest.fixture
def loop():
    made = Loop()
    yield made
    made.close()


class Wire:
    """A connection to a loop, which passes each byte to a function."""

    def __init__(self, loop, on_byte):
        self.loop = loop
        self.near, self.far = socket.socketpair()
        self.near.setblocking(False)
        self.far.setblocking(False)
        with loop:
            loop.add_reader(self.near, lambda: on_byte(self.near.recv(1)))
            loop.hand_to_helper()

    def __enter__(self):
        return self.far

    def __exit__(self, *_):
        with self.loop:
            self.loop.remove_reader(self.near)
        self.near.close()
        self.far.close()


@needs_helper
def test_the_helper_knows_a_loop_before_its_descriptor_can_wake_it():
    known = []
    unstarted = object.__new__(Helper)
    unstarted._check_times = {}
    unstarted._wakes_at = -math.inf
    unstarted._selector = SimpleNamespace(register=lambda *_: known.extend(unstarted._check_times))
    unstarted.watch(new := Mock(is_watched=False, due=math.inf))
    assert known == [new]


@needs_helper
def test_entering_and_leaving_a_loop_does_not_wake_the_helper(loop, monkeypatch):
    checks, check = [], helper()._check
    with loop:
        loop.call_later(3600, print)
    monkeypatch.setattr(
        helper(), "_check", lambda *args, **kwargs: (checks.append(args[0]), check(*args, **kwargs))
    )
    for _ in range(20):
        loop.run(partial(asyncio.sleep, 0))
        assert loop.is_watched
        time.sleep(0.001)
    assert loop not in checks


@pytest.mark.parametrize("waits", [0, 1, 300])
def test_data_and_timers_are_handled_after_the_program_has_stopped_waiting(loop, waits):
    happened = SimpleQueue()
    with Wire(loop, happened.put) as wire:
        for _ in range(waits):
            wire.send(b"a")
            assert loop.wait(happened.qsize, 60)
            assert happened.get() == b"a"
        wire.send(b"b")
        assert happened.get(timeout=60) == b"b"
        loop.run(lambda: asyncio.sleep(0, loop.call_later(0.01, happened.put, "timer")))
        assert happened.get(timeout=60) == "timer"


def test_a_timer_that_a_polling_thread_has_set_runs_without_it(loop):
    happened = SimpleQueue()
    with Wire(loop, lambda _: loop.call_later(0.01, happened.put, "timer")) as wire:
        with loop.lock:
            wire.send(b"a")
            loop.run_pending()
        assert happened.get(timeout=60) == "timer"


@needs_helper
def test_a_callback_that_arrives_in_the_last_iteration_of_a_wait_runs(loop):
    """Its wake-up byte is read together with an earlier one, so the loop's descriptor does not show it."""
    happened, steps = SimpleQueue(), []

    def on_byte(_):
        steps.append("read")
        loop.call_soon_threadsafe(happened.put, "callback")

    def is_done():
        if loop.has_waiter and not steps:
            steps.append("sent")
            wire.send(b"a")
            loop.call_soon_threadsafe(int)
        return "read" in steps

    with Wire(loop, on_byte) as wire:
        assert loop.wait(is_done, 60)
        assert happened.get(timeout=60) == "callback"


@needs_helper
def test_the_helper_forgets_a_closed_loop(loop):
    closed = Loop()
    closed.run(partial(asyncio.sleep, 0))
    closed.close()

    def is_forgotten():
        with loop:
            loop.call_later(0.001, int)
        return closed not in helper()._check_times

    blocking_until(is_forgotten)


def test_a_change_in_another_thread_ends_a_wait_without_any_callback(loop):
    items = []
    with ThreadPoolExecutor(2) as pool:
        waits = [pool.submit(loop.wait, partial(items.count, item), 60) for item in range(2)]
        blocking_until(lambda: loop._followers)
        for item in (1, 0):
            with loop:
                items.append(item)
            assert waits[item].result()


@needs_helper
def test_an_idle_worker_reads_runs_and_answers_its_next_call(loop):
    with loop:
        cache = ThreadCache()
    answers = SimpleQueue()

    def start(_):
        reader = threading.get_ident()
        cache.run(
            threading.get_ident, "worker", lambda ran, _: answers.put({reader, ran, threading.get_ident()})
        )

    with Wire(loop, start) as wire:
        wire.send(b"a")
        answers.get(timeout=60)
        for _ in range(3):
            blocking_until(lambda: loop._is_done)
            wire.send(b"a")
            assert len(answers.get(timeout=60)) == 1
        with loop:
            cache.release()
        blocking_until(lambda: not loop.has_waiter)


@pytest.mark.parametrize("seed", range(3))
def test_no_call_is_stuck_while_threads_take_over_the_loop_from_each_other(loop, seed):
    rng = random.Random(seed)
    with loop:
        cache = ThreadCache()
    answers, gates = SimpleQueue(), SimpleQueue()

    def work(kind):
        if kind == b"w":
            loop.run(partial(asyncio.sleep, 0.001))
        elif kind == b"b":
            gates.get(timeout=60)  # Only a later call ends this one.
        elif kind == b"o":
            gates.put(None)

    def start(kind):
        cache.run(partial(work, kind), "worker", lambda _, error: answers.put(error))

    with Wire(loop, start) as wire:
        for _ in range(40):
            calls = b"".join(rng.choices([b"n", b"w", b"bo"], k=rng.randint(1, 3)))
            for call in calls:
                wire.send(bytes([call]))
                time.sleep(rng.choice([0, 0.0005]))
            if rng.random() < 0.5:
                assert loop.wait(answers.qsize, 60)
            assert [answers.get(timeout=60) for _ in calls] == [None] * len(calls)
        with loop:
            cache.release()
        blocking_until(lambda: loop.descriptor < 0 or not loop.has_waiter)


@needs_helper
def test_a_thread_that_always_finds_its_descriptor_ready_is_told_to_run_the_loop(loop):
    near, far = socket.socketpair()
    with near, far:
        far.send(b"request")
        poller = new_poller()
        poller.register(near, POLLIN)
        deadline = time.monotonic() + 60
        loop.run_pending()
        while True:
            with loop.lock:
                if not loop.is_check_pending:
                    helper().check_later(loop, loop.tick)  # The loop counts as busy.
                if loop.poll(poller, near.fileno(), None) is None:
                    break
            assert time.monotonic() < deadline


@needs_helper
def test_no_other_thread_can_run_the_loop_while_a_poll_looks_at_the_peers(loop, monkeypatch):
    pull = BlockingSocket(loop, Pull)
    other = threading.Thread(target=loop.run_pending)
    was_blocked = []

    def only_link(_socket):
        other.start()
        other.join(0.2)
        was_blocked.append(other.is_alive())

    monkeypatch.setattr(Pull, "only_link", only_link)
    pull.poll_events(has_work=True)
    other.join()
    pull.close()
    assert was_blocked == [True]
