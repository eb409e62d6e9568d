"""Makes text safe to log or print, since a peer may have put line breaks and terminal sequences into it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import logging


def printable(text: str) -> str:
    """Return the text with control characters escaped."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def escape_logs() -> None:
    """Escape the messages of all of covey's loggers, whichever handlers the application has.

    A filter sees only the records of its own logger, so this wraps the record factory. Other loggers are unaffected.
    """
    import logging  # Errors need this module too, and load faster without it.

    create = logging.getLogRecordFactory()
    sample = create(__name__, logging.DEBUG, __file__, 0, "\n", (), None)
    if sample.msg != "\n":
        return  # It is in effect already, perhaps inside another factory.

    def create_escaped(*arguments: Any, **options: Any) -> logging.LogRecord:
        record = create(*arguments, **options)
        if record.name and record.name.startswith("covey."):
            with suppress(Exception):  # The handler reports a message that cannot be formatted.
                text = record.getMessage()
                if not text.isprintable():
                    record.msg = printable(text)
                    record.args = ()
        return record

    logging.setLogRecordFactory(create_escaped)


def escape_traceback(record: logging.LogRecord) -> bool:
    """A filter for loggers that report the application's exceptions, which may quote a value that failed validation."""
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
