"""Makes text safe to log or print, since a peer may have put line breaks and terminal sequences into it."""


def printable(text: str) -> str:
    """Return the text with control characters escaped."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
