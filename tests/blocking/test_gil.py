"""Python's switch interval is short only while a thread works for covey."""

import random
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from covey.blocking import gil
from covey.blocking.loop import Loop
from tests.marks import not_on_windows
from tests.waiting import blocking_until

USUAL = 5000
SHORT = gil._SHORT_MICROSECONDS


class Setting:
    """Stands in for Python's setting in the test's thread. The loops of other tests may still change the real one."""

    def __init__(self):
        self.microseconds = USUAL

    def get(self):
        return 1e-6 * self.microseconds

    def set(self, seconds):
        self.microseconds = int(1e6 * seconds)


@pytest.fixture
def setting(monkeypatch):
    made, tester = Setting(), threading.get_ident()

    def for_tester(fake, real):
        return lambda *arguments: (fake if threading.get_ident() == tester else real)(*arguments)

    monkeypatch.setattr(gil, "getswitchinterval", for_tester(made.get, sys.getswitchinterval))
    monkeypatch.setattr(gil, "setswitchinterval", for_tester(made.set, sys.setswitchinterval))
    return made


@pytest.fixture
def every_sleep_is_long(monkeypatch):
    monkeypatch.setattr(gil, "_LONG_SLEEP", 0.0)


def microseconds():
    return round(sys.getswitchinterval() * 1e6)


def test_the_interval_is_short_between_two_sleeps(setting, every_sleep_is_long):
    interval = gil.SwitchInterval()
    for _ in range(2):
        assert interval.sleep(lambda: setting.microseconds) == USUAL
        assert setting.microseconds == SHORT
    interval.restore()
    assert setting.microseconds == USUAL


@pytest.mark.parametrize("own", [2 * SHORT, USUAL, 20_000])
def test_it_is_short_only_after_a_sleep_that_may_include_a_wait_for_the_gil(setting, monkeypatch, own):
    now, tester = [0.0], threading.get_ident()
    monkeypatch.setattr(
        gil, "monotonic", lambda: now[0] if threading.get_ident() == tester else time.monotonic()
    )
    interval = gil.SwitchInterval()
    setting.microseconds = own

    def after_sleep(share):
        interval.sleep(lambda: now.insert(0, now[0] + share * own * 1e-6))
        return setting.microseconds

    assert [after_sleep(0.5), after_sleep(1.0)] == [own, SHORT]
    assert {after_sleep(0.5) for _ in range(gil._MAX_SHORT_SLEEPS)} == {SHORT}
    assert after_sleep(0.5) == own


def test_every_value_of_the_program_is_restored_exactly(setting, every_sleep_is_long):
    interval = gil.SwitchInterval()
    for value in [1, SHORT - 1, SHORT + 1, *random.Random(1).sample(range(SHORT + 1, 100_000), 500)]:
        setting.microseconds = value
        interval.sleep(int)
        assert setting.microseconds == min(value, SHORT)
        interval.restore()
        assert setting.microseconds == value


def test_a_value_that_the_program_sets_meanwhile_stays(setting, every_sleep_is_long):
    interval = gil.SwitchInterval()
    interval.sleep(int)
    setting.microseconds = 20_000
    interval.restore()
    assert setting.microseconds == 20_000


def test_a_short_value_that_the_program_has_saved_and_put_back_does_not_last(setting, every_sleep_is_long):
    interval = gil.SwitchInterval()
    interval.sleep(int)
    saved = setting.microseconds
    setting.microseconds = 1
    interval.sleep(int)
    interval.restore()
    setting.microseconds = saved
    assert interval.sleep(lambda: setting.microseconds) == USUAL


def test_the_last_thread_restores_it_and_so_does_a_forked_child(setting, every_sleep_is_long):
    interval = gil.SwitchInterval()
    interval.sleep(int)
    interval.threads.add(-1)
    interval.restore()
    assert setting.microseconds == SHORT
    interval.reset_after_fork()
    assert setting.microseconds == USUAL


def _by_helper(loop, has_run):
    blocking_until(has_run)


def _by_reader(loop, has_run):
    loop.wait(has_run)


def _by_worker(loop, has_run):
    loop.run_between_jobs(int, has_run)
    blocking_until(has_run)


@not_on_windows("each loop has a thread of its own there")
@pytest.mark.parametrize("run", [_by_helper, _by_reader, _by_worker])
def test_every_thread_that_runs_a_loop_shortens_and_restores_it(run, every_sleep_is_long):
    loop, seen = Loop(), []

    def observe():
        # A callback that is ready as a thread enters the loop runs before any sleep.
        if microseconds() == SHORT:
            seen.append(SHORT)
        else:
            loop.call_later(0.005, observe)

    with loop:
        loop.call_later(0.02, observe)
    with ThreadPoolExecutor(1) as pool:
        caller = pool.submit(threading.get_ident).result()
        pool.submit(run, loop, lambda: seen).result(60)
        assert caller not in gil.switch_interval.threads
    blocking_until(lambda: microseconds() == USUAL)
    loop.close()


@not_on_windows("each loop has a thread of its own there")
def test_so_does_the_main_thread_in_a_long_wait(every_sleep_is_long):
    loop, (reader, writer), seen = Loop(), socket.socketpair(), []
    tester = threading.get_ident()

    def observe():
        reader.recv(1)
        if threading.get_ident() == tester and tester in gil.switch_interval.threads:
            seen.append(True)
        else:
            writer.send(b"x")

    reader.setblocking(False)
    writer.setblocking(False)
    with reader, writer:
        with loop.lock:
            loop.add_reader(reader, observe)
        writer.send(b"x")
        assert loop.wait(lambda: seen, 60)
        assert threading.get_ident() not in gil.switch_interval.threads
        loop.close()
