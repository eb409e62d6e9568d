"""Lets a test ask the helpers that start nodes for an open mesh."""


def open_without_secret(options):
    """Return the arguments of `Node`, with `trust="open"` if the test has given `secret=None` and no other trust."""
    is_open = "secret" in options and options["secret"] is None and options.get("trust") is None
    return {**options, "trust": "open"} if is_open else options
