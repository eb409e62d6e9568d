"""Runs the MQTT 5 broker tests from paho-mqtt's source package against our broker."""

import re
import sys
from pathlib import Path

import pytest

from tests.conftest import missing
from tests.interop.driver import PEERS
from tests.lan.host import environment
from tests.lan.program import Program
from tests.ports import free_port

TESTS = Path(__file__).parents[2] / "build/paho"
PARTS = 4


@pytest.mark.repetition
@pytest.mark.slow
@pytest.mark.interop
@pytest.mark.timeout(300)
@pytest.mark.parametrize("part", range(PARTS))
async def test_pahos_tests_of_brokers_pass(part: int) -> None:
    if not TESTS.exists():
        missing("the tests of paho-mqtt; .ci/run full fetches them")
    port = free_port()
    arguments = (str(PEERS / "mqtt_suite.py"), str(TESTS), str(port), str(part), str(PARTS))
    suite = await Program.start([], [sys.executable, *arguments], environment())
    try:
        done = await suite.finish(240)
    finally:
        await suite.close()
    assert done.status == 0, done.errors[-5000:]
    ran = re.search(r"Ran (\d+) tests", done.errors)
    assert ran is not None
    assert int(ran[1]) >= 5
