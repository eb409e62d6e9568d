"""Runs the MQTT 5 broker tests from paho-mqtt's source package against our broker."""

from __future__ import annotations

import asyncio
import re
import sys
from pathlib import Path

import pytest

from tests.conftest import missing
from tests.interop.driver import PEERS
from tests.lan.host import environment
from tests.ports import free_port

TESTS = Path(__file__).parents[2] / "build/paho"
PARTS = 4


@pytest.mark.slow
@pytest.mark.interop
@pytest.mark.timeout(300)
@pytest.mark.parametrize("part", range(PARTS))
async def test_pahos_tests_of_brokers_pass(part: int) -> None:
    if not TESTS.exists():
        missing("the tests of paho-mqtt; .ci/run fetches them")
    port = free_port()
    arguments = (str(PEERS / "mqtt_suite.py"), str(TESTS), str(port), str(part), str(PARTS))
    suite = await asyncio.create_subprocess_exec(
        sys.executable,
        *arguments,
        stderr=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.DEVNULL,
        env=environment(),
    )
    _, report = await suite.communicate()
    assert suite.returncode == 0, report.decode()[-5000:]
    ran = re.search(rb"Ran (\d+) tests", report)
    assert ran is not None
    assert int(ran[1]) >= 5
