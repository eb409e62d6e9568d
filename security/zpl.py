"""Parses ZPL, the ZeroMQ Property Language (RFC 4), in which certificates are written."""

import re

_TAB_WIDTH = 4
_MAX_LINES = 2_000
_NAME = r"[A-Za-z0-9$\-_@.&+/]+"


def parse_zpl(text: str) -> dict[str, str]:
    """Parse ZPL (RFC 4), indented `name = value` lines, into a dict keyed by path, such as `curve/public-key`.

    If a path occurs several times, the first value wins. A name without a value opens a section. The specification
    requires 4 spaces per level; other indentation, as editors leave it, is accepted too.

    Raises ValueError if a line is not ZPL (the message has its number), or there are more than 2,000 lines.
    """
    values: dict[str, str] = {}
    sections: list[tuple[int, str]] = []
    """The sections that contain the current line: indentation and name of each."""
    lines = text.replace("\r\n", "\n").replace("\r", "\n").split("\n")
    for number, line in enumerate(lines, start=1):
        if number > _MAX_LINES:
            raise ValueError(f"more than {_MAX_LINES} lines")
        content = line.lstrip()
        if not content or content.startswith("#"):
            continue
        depth = len(line[: -len(content)].expandtabs(_TAB_WIDTH))
        while sections and sections[-1][0] >= depth:
            sections.pop()
        name, value = _split_line(content, number)
        sections.append((depth, name))
        if value is not None:
            values.setdefault("/".join(name for _, name in sections), value)
    return values


def _split_line(content: str, number: int) -> tuple[str, str | None]:
    match = re.match(_NAME, content)
    if match is None:
        raise ValueError(f"line {number} does not begin with a name")
    rest = content[match.end() :].strip()
    if not rest or rest.startswith("#"):
        return match.group(), None
    if not rest.startswith("="):
        raise ValueError(f"line {number} has no = after its name")
    return match.group(), _value(rest[1:].strip(), number)


def _value(raw: str, number: int) -> str:
    quote = raw[:1]
    if quote not in ("'", '"'):
        return raw.partition(" #")[0].rstrip()
    value, closing, _ = raw[1:].partition(quote)
    if not closing:
        raise ValueError(f"line {number} has no closing {quote}")
    return value
