"""Words the `--exclude` that an error advises."""

import re
import shlex
from collections.abc import Iterable
from typing import Final

from covey.util.escaping import printable

_GENERATED_FOLDERS: Final = frozenset({".git", ".venv", "__pycache__", "node_modules"})
"""Tools rewrite the files in these folders, so leaving out only one file would lead to the next error."""
_INTERPRETER: Final = re.compile(r"/bin/python[\d.]*\Z")
"""The end of the links in a virtual environment, which is of no use without them."""
_MAX_ADVISED: Final = 3


def exclude_option(paths: Iterable[bytes]) -> str:
    """Return options for a shell that leave out these paths, or the first of many; empty for the source itself."""
    patterns = dict.fromkeys(_pattern_for(path.decode(errors="replace")) for path in paths if path)
    return " ".join(f"--exclude {shlex.quote(pattern)}" for pattern in list(patterns)[:_MAX_ADVISED])


def _pattern_for(path: str) -> str:
    for name in path.split("/"):
        if name in _GENERATED_FOLDERS:
            return name
    if path.endswith(".pyc"):
        return "*.pyc"
    escaped = re.sub(r"[\\*?[]| \Z", r"\\\g<0>", _INTERPRETER.sub("", path))
    # A wildcard stands for each character that a terminal cannot show.
    return "/" + "".join(one if printable(one) == one != "\ufffd" else "?" for one in escaped)
