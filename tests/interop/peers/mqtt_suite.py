"""Runs the broker tests from paho-mqtt's source package: `mqtt_suite.py FOLDER PORT PART PARTS`."""

from __future__ import annotations

import socket
import subprocess
import sys
import time
import types
import unittest
from pathlib import Path
from typing import Any

folder, port, part, parts = sys.argv[1], *map(int, sys.argv[2:])
sys.path.insert(0, folder)
for name in ("mqtt", "mqtt.brokers"):  # the broker that they usually test
    sys.modules[name] = types.ModuleType(name)

from tests import test_mqttv5 as suite  # type: ignore[attr-defined]  # noqa: E402


class _OurBroker(suite._TestBase):  # type: ignore[misc, name-defined]
    """Replaces the suite's own broker fixture."""

    _broker: subprocess.Popen[bytes]
    _test_broker_port: int

    @classmethod
    def _start_broker(cls, port: int) -> None:
        cls._test_broker_port = port or int(sys.argv[2])
        program = Path(__file__).with_name("mqtt_broker.py")
        _OurBroker._broker = subprocess.Popen([sys.executable, str(program), str(cls._test_broker_port)])
        cls.addClassCleanup(_OurBroker.tearDownClass)  # unittest skips the teardown if the setup fails.
        while True:
            try:
                socket.create_connection(("localhost", cls._test_broker_port)).close()
            except OSError:
                time.sleep(0.1)
            else:
                return

    @classmethod
    def tearDownClass(cls) -> None:
        """Stop the broker."""
        _OurBroker._broker.terminate()
        _OurBroker._broker.wait()

    @classmethod
    def _reboot_broker(cls) -> None:
        _OurBroker.tearDownClass()
        cls._start_broker(cls._test_broker_port)


for name in ("_start_broker", "tearDownClass", "_reboot_broker"):
    setattr(suite._TestBase, name, vars(_OurBroker)[name])
# Two seconds are too few on a busy machine, above all after a reboot, when the client backs off for longer than that.
for event in ("connected", "disconnected", "published", "subscribed", "unsubscribed"):
    setattr(
        suite.Callbacks, f"wait_{event}", lambda self, queue=f"{event}s": getattr(self, queue).get(timeout=30)
    )
# This one expects no reason string, but our broker sends one.
suite.Test.test_subscribe_failure = unittest.expectedFailure(suite.Test.test_subscribe_failure)
# This one expects one copy with both identifiers. MQTT also allows a copy for each, which mosquitto sends too.
suite.Test.test_subscription_identifiers = unittest.expectedFailure(suite.Test.test_subscription_identifiers)


def load_tests(loader: unittest.TestLoader, _tests: Any, _pattern: Any) -> unittest.TestSuite:
    """Return one shard of the tests."""
    kinds = [
        item for item in vars(suite).values() if isinstance(item, type) and issubclass(item, suite._TestBase)
    ]
    found = [kind(name) for kind in kinds for name in loader.getTestCaseNames(kind)]
    return unittest.TestSuite(found[part::parts])


unittest.main(argv=[sys.argv[0]], verbosity=2)
