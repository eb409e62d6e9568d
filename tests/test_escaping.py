"""Text of peers in logs."""

import logging

import pytest

from covey.escaping import escape_traceback

FORGED = "\x1b[2J\nCRITICAL forged"


@pytest.mark.parametrize("wrap", [lambda error: error, lambda error: ExceptionGroup("several", [error])])
def test_a_traceback_keeps_its_lines_but_the_texts_of_its_exceptions_add_none(wrap):
    try:
        raise wrap(ValueError(FORGED)) from TypeError(FORGED)
    except Exception as error:
        record = logging.makeLogRecord(
            {"msg": "failed", "exc_info": (type(error), error, error.__traceback__)}
        )
    assert escape_traceback(record)
    lines = logging.Formatter().format(record).split("\n")
    assert r"TypeError: \x1b[2J\nCRITICAL forged" in lines
    assert any("File " in line for line in lines)
    assert all(line.isprintable() and not line.startswith("CRITICAL") for line in lines)
