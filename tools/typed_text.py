"""Reads topics, names and values that are typed in a terminal whose encoding is not UTF-8.

From 3.15 on, Python decodes arguments as UTF-8 in every locale. Paths must stay so, to name the same bytes.
"""

import os


def typed_text(word: str) -> str:
    """Return an argument as the user has typed it. Bytes that the locale cannot decode stay escaped."""
    if _is_text(word):
        return word
    import locale

    return os.fsencode(word).decode(locale.getencoding(), "surrogateescape")


def typed_name(word: str) -> str:
    """Return a topic or a service's name as the user has typed it. Raises ValueError if it is not text."""
    text = typed_text(word)
    if not _is_text(text):
        raise ValueError(f"{os.fsencode(word)!r} is not text in this terminal's encoding")
    return text


def _is_text(word: str) -> bool:
    try:
        word.encode()
    except UnicodeEncodeError:
        return False
    return True
