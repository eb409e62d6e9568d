"""Text of peers in errors and logs."""

import json
import logging
import re

import pytest

import covey
from covey import errors
from covey.mqtt.http.formats import error_json
from covey.util.logs import get_logger
from tests.architecture.tree import modules

FORGED = "\x1b[2J\nCRITICAL forged"


@pytest.mark.parametrize("wrap", [lambda error: error, lambda error: ExceptionGroup("several", [error])])
def test_a_traceback_keeps_its_lines_but_the_texts_of_its_exceptions_add_none(wrap, caplog):
    try:
        raise wrap(ValueError(FORGED)) from TypeError(FORGED)
    except Exception:
        get_logger("covey.mesh.node").exception("failed")
    lines = logging.Formatter().format(caplog.records[0]).split("\n")
    assert r"TypeError: \x1b[2J\nCRITICAL forged" in lines
    assert any("File " in line for line in lines)
    assert all(line.isprintable() and not line.startswith("CRITICAL") for line in lines)


@pytest.mark.parametrize(
    "error",
    [
        errors.ServiceError(FORGED, "store", FORGED),
        errors.CallTimeout("no answer", "store", FORGED),
        errors.NoService("store", FORGED),
        errors.NoRoute("a", FORGED),
        errors.PeerRefused(FORGED),
        errors.InvalidValue(FORGED),
        errors.ProtocolError(FORGED),
    ],
    ids=lambda error: type(error).__name__,
)
def test_the_message_of_an_error_is_escaped(error):
    assert str(error).isprintable()
    assert r"\x1b[2J\nCRITICAL forged" in str(error)
    assert FORGED in json.loads(error_json(error))["reason"]


def test_only_coveys_records_are_escaped(caplog):
    get_logger("covey.mesh.node").warning("%s has 100%%", FORGED)
    logging.getLogger("application").warning("%s", FORGED)
    assert caplog.messages == [r"\x1b[2J\nCRITICAL forged has 100%", FORGED]


async def test_a_peer_keeps_its_name_but_errors_and_logs_escape_it(loopback, caplog):
    def fail(_call):
        raise covey.ServiceError(FORGED)

    caplog.set_level(logging.DEBUG, "covey")
    factory = logging.getLogRecordFactory()
    async with (
        covey.Node(FORGED, interface=loopback) as provider,
        provider.serve("store", fail),
        covey.Node("caller", interface=loopback) as caller,
    ):
        await caller.wait_for_service("store")
        with pytest.raises(covey.ServiceError) as raised:
            await caller.call("store", 1, peer=FORGED)
    assert (raised.value.peer, raised.value.reason) == (FORGED, FORGED)
    assert str(raised.value).isprintable()
    assert any("CRITICAL forged" in message for message in caplog.messages)
    assert all(message.isprintable() for message in caplog.messages)
    assert logging.getLogRecordFactory() is factory


def test_every_module_uses_a_logger_that_escapes():
    plain = re.compile(r'(= logging\.getLogger\("covey|logging\.getLogger\(__name__)')
    assert not [name for name, path in modules().items() if plain.search(path.read_text("utf-8"))]
