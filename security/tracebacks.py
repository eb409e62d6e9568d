"""Scrubs local variables from tracebacks, so that crash reports cannot reveal keys and passphrases."""

from collections.abc import Callable
from functools import wraps
from traceback import clear_frames

from covey.errors import CoveyError


def scrub_traceback[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Decorate `function` so that its exceptions carry neither its arguments nor the locals of deeper frames.

    covey's own exceptions lose these frames and their causes, except for an OSError, which reveals only a path. Other
    exceptions keep their frames, cleared, so that the traceback still shows their origin.
    """

    @wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return function(*args, **kwargs)
        except CoveyError as error:
            del args, kwargs
            found = error.__cause__
            error.__context__ = None
            cause = None
            if isinstance(found, OSError):
                cause = OSError(found.errno, found.strerror, found.filename)
            raise error.with_traceback(None) from cause
        except BaseException as error:
            del args, kwargs
            clear_frames(error.__traceback__)
            raise error from None

    return wrapper
