"""Tests what `thermostat.py` does when its sensor is cut off; see `docs/testing.md`.

pytest examples/test_thermostat.py
"""

import subprocess
import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

import covey.blocking as covey


@pytest.fixture
def thermostat(covey_network):
    """Run the unchanged program in the test's network."""
    with subprocess.Popen([sys.executable, Path(__file__).with_name("thermostat.py")]) as program:
        yield
        program.kill()


@pytest.fixture
def room(covey_network):
    """Run a node "sensor" that publishes `room.temperature` ten times a second."""
    room = SimpleNamespace(temperature=15.0)
    has_ended = threading.Event()

    def measure():
        with covey.Node("sensor") as sensor:
            while not has_ended.wait(0.1):
                sensor.publish("temperature", room.temperature)

    thread = threading.Thread(target=measure)
    thread.start()
    yield room
    has_ended.set()
    thread.join()


def test_only_fresh_readings_switch_the_heater_on(covey_network, thermostat, room):
    with covey.Node("heater") as heater, heater.subscribe("heater") as commands:
        assert commands.next(timeout=30).value == "on"

        with covey_network.cut("sensor"):
            assert commands.next(timeout=15).value == "off"
            room.temperature = 25.0
            time.sleep(4)  # The cold readings in the sensor's backlog are now too old.

        with pytest.raises(TimeoutError):
            commands.next(timeout=5)
        room.temperature = 15.0
        assert commands.next(timeout=15).value == "on"
