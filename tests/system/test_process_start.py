"""When a process has started."""

import subprocess
import sys
import time

import pytest


@pytest.mark.integration
def test_the_start_lies_between_the_launch_and_the_import():
    program = """
import time
began = time.monotonic()
time.sleep(0.2)
from covey.system.process_start import process_started_at
print(began, process_started_at(), time.monotonic())
"""
    launched = time.monotonic()
    began, started, ended = map(float, subprocess.check_output([sys.executable, "-c", program]).split())
    assert launched <= started <= (began + 0.1 if sys.platform == "linux" else ended)
