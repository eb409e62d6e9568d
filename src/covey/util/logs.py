"""Provides covey's loggers, which escape their records because those may quote a peer."""

import logging
from contextlib import suppress

from .escaping import printable


def get_logger(name: str) -> logging.Logger:
    """Return a logger whose records reach every handler with control characters escaped.

    A filter sees only the records of its own logger, not those of its children, so each module calls this.
    """
    logger = logging.getLogger(name)
    logger.addFilter(_escape)
    return logger


def _escape(record: logging.LogRecord) -> bool:
    with suppress(Exception):  # The handler reports a message that cannot be formatted.
        text = record.getMessage()
        if not text.isprintable():
            record.msg = printable(text)
            record.args = ()
    error = record.exc_info[1] if record.exc_info else None
    if error is not None:
        import traceback

        record.exc_text = "\n".join(map(_escape_part, traceback.format_exception(error)))
    return True


def _escape_part(part: str) -> str:
    # Frames and the members of a group are indented, and an empty line precedes the link between two exceptions.
    has_own_lines = part.startswith((" ", "\n"))
    text = part.removesuffix("\n")
    return "\n".join(map(printable, text.split("\n"))) if has_own_lines else printable(text)
