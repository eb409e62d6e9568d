"""Signals that reach the main thread while it runs an event loop or waits on it."""

import os
import signal
import sys
import threading
import time
from collections.abc import Iterator

import pytest

from covey.blocking.signals import Interrupted, Lock, signals
from tests.blocking.test_blocking import run
from tests.marks import not_on_windows

pytestmark = pytest.mark.newest_python

ALARM = signal.SIGBREAK if sys.platform == "win32" else signal.SIGUSR1


class _Alarm(Exception):
    pass


@pytest.fixture(autouse=True)
def alarm() -> Iterator[None]:
    def handle(number: int, _: object) -> None:
        raise _Alarm(number)

    before = signal.signal(ALARM, handle)
    yield
    _pause()
    signal.signal(ALARM, before)


def _pause() -> None:
    """Wait until the program's own handlers are in place after a run of calls."""
    until = time.monotonic() + 60
    while signals.keeps_wrappers:
        assert time.monotonic() < until


def test_a_handler_waits_until_the_lock_is_free() -> None:
    lock, steps = Lock(), []

    def work() -> None:
        with lock:
            with lock:
                signal.raise_signal(ALARM)
                steps.append("inner")
            steps.append("outer")
        steps.append("after it")

    with pytest.raises(_Alarm):
        work()
    assert steps == ["inner", "outer"]


@not_on_windows("`os.kill` ends the process there")
def test_a_signal_ends_a_wait_and_its_handler_is_called_after_it() -> None:
    lock = Lock()

    def wait(timeout: float) -> None:
        threading.Timer(0.05, os.kill, (os.getpid(), ALARM)).start()
        threading.Event().wait(timeout)

    with pytest.raises(_Alarm), lock, pytest.raises(Interrupted):
        lock.wait(wait, 60)


def test_the_programs_own_handlers_are_restored() -> None:
    before = [signal.getsignal(number) for number in (signal.SIGINT, ALARM)]
    with Lock():
        assert signal.getsignal(signal.SIGINT) is not before[0]
    assert [signal.getsignal(number) for number in (signal.SIGINT, ALARM)] == before


def _call_without_a_pause(lock: Lock) -> None:
    for _ in range(100_000):
        with lock:
            pass
        if signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
            return
    raise AssertionError("the handlers are replaced again and again")


@not_on_windows("without SIGURG, the handlers are restored after every call")
def test_between_calls_without_a_pause_handlers_stay_replaced_and_work_at_once() -> None:
    lock = Lock()
    _call_without_a_pause(lock)
    with pytest.raises(_Alarm):
        signal.raise_signal(ALARM)
    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(signal.SIGINT)
    with pytest.raises(_Alarm), lock:
        signal.raise_signal(ALARM)


@pytest.mark.parametrize("calls", [0, 1000])
def test_a_handler_waits_for_a_call_in_a_burst(calls: int) -> None:
    lock, steps = Lock(), []

    def work() -> None:
        signal.raise_signal(ALARM)
        steps.append(Lock.is_any_held())

    for _ in range(calls):
        lock.call_in_burst(int)
    with pytest.raises(_Alarm):
        lock.call_in_burst(work)
    assert steps == [True]
    assert not Lock.is_any_held()


@not_on_windows("without SIGURG, the handlers are restored after every call")
def test_the_programs_own_handlers_are_restored_after_a_pause() -> None:
    before = [signal.getsignal(number) for number in (ALARM, signal.SIGINT)]
    _call_without_a_pause(Lock())
    _pause()
    assert [signal.getsignal(number) for number in (ALARM, signal.SIGINT)] == before


@not_on_windows("without SIGURG, the handlers are restored after every call")
def test_handlers_that_a_program_replaces_and_restores_between_two_calls_are_its_own() -> None:
    def expire(*_: object) -> None:
        raise TimeoutError

    lock = Lock()
    _call_without_a_pause(lock)
    former = signal.signal(ALARM, expire)
    with pytest.raises(TimeoutError), lock:
        signal.raise_signal(ALARM)
    signal.signal(ALARM, former)
    with pytest.raises(_Alarm), lock:
        signal.raise_signal(ALARM)


@pytest.mark.integration
@not_on_windows("`os.kill` ends the process there")
def test_handlers_may_use_the_api_and_end_a_wait() -> None:
    program = """
        import os, signal, threading
        import covey.blocking as covey
        secret = covey.Secret.generate()
        with covey.Node("a", secret=secret, interface="lo") as node, node.subscribe("t", own=True) as heard:
            signal.signal(signal.SIGUSR1, lambda *_: node.publish("t", "from the handler"))
            threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGUSR1)).start()
            print(next(heard).value)
            def expire(*_):
                raise ValueError("the time is over")
            signal.signal(signal.SIGALRM, expire)
            signal.setitimer(signal.ITIMER_REAL, 0.2)
            try:
                next(heard)
            except ValueError as error:
                print(error)
        """
    assert run(program) == "from the handler\nthe time is over\n"


@pytest.mark.integration
@not_on_windows("`faulthandler.register` is missing there")
@pytest.mark.parametrize("calls", [1, 3000])
@pytest.mark.parametrize("is_first", [True, False])
def test_the_handlers_of_c_libraries_stay_in_place(calls: int, is_first: bool) -> None:
    """`faulthandler` stands in for ROS 2. Its handler writes a stack, and then calls the previous one."""
    program = f"""
        import faulthandler, signal, tempfile, time
        from covey.blocking.signals import Lock, signals
        log, lock = tempfile.TemporaryFile(buffering=0), Lock()
        def register():
            faulthandler.register(signal.SIGINT, log, chain=True)
            faulthandler.register(signal.SIGURG, log)
        def interrupt():
            signal.raise_signal(signal.SIGURG)
            signal.raise_signal(signal.SIGINT)
        def interrupt_a_call():
            with lock:
                interrupt()
                print("deferred")
        if {is_first}:
            register()
        for _ in range({calls}):
            with lock:
                pass
        if not {is_first}:
            register()
        while signals.keeps_wrappers:
            time.sleep(0.01)
        for act in (interrupt_a_call, interrupt):
            try:
                act()
            except KeyboardInterrupt:
                print("raised")
        log.seek(0)
        print(log.read().count(b"Current thread"))
        log.close()
        """
    assert run(program).split() == ["deferred", "raised", "raised", "4"]
