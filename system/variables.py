"""Recognizes values that an environment file has garbled.

Docker's `--env-file` keeps quotes, blanks and comments, and a shell keeps the carriage return of a file from Windows.
"""

import os
import re
from typing import Final

from covey.errors import OptionError

_QUOTES: Final = "\"'`\u2018\u2019\u201c\u201d"
GARBLED: Final = "has quotes, blanks, a comment or a carriage return around it"


def ungarbled(text: str) -> str:
    """Return a value without a trailing comment, unprintable characters, and the blanks and quotes around it."""
    value = re.split(r"\s#", text, maxsplit=1)[0]
    return "".join(filter(str.isprintable, value)).strip(" " + _QUOTES)


def check_path_variable(name: str) -> None:
    """Raise OptionError if a variable has a garbled path that does not exist."""
    path = os.environ.get(name, "")
    if path != ungarbled(path) and not os.path.lexists(path):
        raise OptionError(name, f"{path!r} {GARBLED}; correct the file that sets this variable")
