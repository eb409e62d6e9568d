"""Quotes and splits command lines by the rules of this system."""

import re
import sys


def shell_command(*words: str) -> str:
    """Return a command quoted for the shell; on Windows for both of its shells."""
    import shlex  # Only errors need it.

    return " ".join(map(_quote_for_windows, words)) if sys.platform == "win32" else shlex.join(words)


def _quote_for_windows(word: str) -> str:
    """Quote an argument for Windows programs, if either Windows shell requires it."""
    if re.fullmatch(r"[\w./\\:@+-]+", word):
        return word
    import subprocess

    # `list2cmdline` quotes only arguments that contain a space, so add one and remove it afterwards.
    return subprocess.list2cmdline([" " + word]).replace(" ", "", 1)


def split_command(line: str) -> list[str]:
    """Return the words of a command line, without their quotes.

    Raises:
        ValueError: a quote is not closed.
    """
    if sys.platform != "win32":
        import shlex

        return shlex.split(line)
    import ctypes

    if not line.strip():  # Windows would return the path of this program.
        return []
    split = ctypes.WinDLL("shell32").CommandLineToArgvW
    split.restype = ctypes.POINTER(ctypes.c_wchar_p)
    count = ctypes.c_int()
    words = split(line.strip(), ctypes.byref(count))
    try:
        return list(words[: count.value])
    finally:
        ctypes.WinDLL("kernel32").LocalFree(words)
