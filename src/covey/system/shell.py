"""Quotes the commands that error messages suggest."""

from __future__ import annotations

import re
import sys


def shell_command(*words: str) -> str:
    """Return a command quoted for the shell; on Windows for both of its shells."""
    import shlex  # only needed for errors

    return " ".join(map(_quote_for_windows, words)) if sys.platform == "win32" else shlex.join(words)


def _quote_for_windows(word: str) -> str:
    """Quote an argument for Windows programs, if either Windows shell requires it."""
    if re.fullmatch(r"[\w./\\:@+-]+", word):
        return word
    import subprocess

    # `list2cmdline` quotes only arguments that contain a space, so add one and remove it afterwards.
    return subprocess.list2cmdline([" " + word]).replace(" ", "", 1)
