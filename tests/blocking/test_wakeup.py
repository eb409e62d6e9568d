"""The main thread does not sleep through a signal, and other libraries keep their wakeup descriptor."""

import pytest

from tests.blocking.test_hosts import run
from tests.marks import not_on_windows

pytestmark = [pytest.mark.integration, not_on_windows("Windows has no signals for single threads")]

OPEN = """
import os, signal, socket, sys, threading, time
import covey.blocking as covey
def open_node():
    return covey.Node(secret=covey.Secret.generate(), interface="lo").open()
"""


def test_a_signal_that_does_not_interrupt_a_sleep_still_ends_it():
    """A signal for another thread has the same effect as one that arrives just before the system call."""
    program = """
node = open_node()
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
threading.Timer(0.1, lambda: signal.pthread_kill(threading.get_ident(), signal.SIGTERM)).start()
time.sleep(3600)
"""
    run(OPEN + program, status=143)


def test_c_code_that_cleans_up_after_ctrl_c_is_not_interrupted():
    program = """
import atexit, ctypes
def stop_driver():
    if ctypes.CDLL(None).usleep(700_000):
        os._exit(1)
node = open_node()
atexit.register(stop_driver)
try:
    signal.raise_signal(signal.SIGINT)
except KeyboardInterrupt:
    stop_driver()
"""
    run(OPEN + program)


def test_another_descriptor_stays_in_place():
    program = """
reader, writer = socket.socketpair()
writer.setblocking(False)
signal.set_wakeup_fd(writer.fileno())
node = open_node()
assert signal.set_wakeup_fd(-1) == writer.fileno()
"""
    run(OPEN + program)


def test_a_child_does_not_inherit_the_descriptor():
    program = """
import warnings
warnings.simplefilter("ignore", DeprecationWarning)
node = open_node()
if not (child := os.fork()):
    os._exit(signal.set_wakeup_fd(-1) != -1)
assert os.waitpid(child, 0)[1] == 0
assert signal.set_wakeup_fd(-1) != -1
"""
    run(OPEN + program)
