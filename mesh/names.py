"""Turns the names of machines and tags into DNS labels and identifiers, and keeps different ones apart."""

import re
import unicodedata
from collections.abc import Callable, Iterable
from functools import lru_cache
from zlib import crc32

MAX_LABEL = 63
"""Maximum bytes in a DNS label (RFC 1035)."""
_IDNA_PREFIX = "xn--"


@lru_cache(maxsize=4096)
def dns_label(text: str) -> str:
    """Return a string as a DNS label: `gpu=A100` becomes `gpu-a100`.

    Characters outside ASCII are encoded as in international domain names. A label that is too long ends in a checksum.
    """
    normalized = unicodedata.normalize("NFC", text.lower())
    label = re.sub(r"[^a-z0-9\x80-\U0010ffff]+", "-", normalized).strip("-")
    if not label.isascii():
        label = _IDNA_PREFIX + label.encode("punycode").decode()
    elif re.fullmatch(rf"{_IDNA_PREFIX}[a-z0-9-]*[a-z0-9]", text):
        label = text
    return label if len(label) <= MAX_LABEL else with_checksum(label, text, "-")


def with_checksum(name: str, text: str, separator: str) -> str:
    """Return a name that ends in the checksum of the text that it stands for, and fits into a DNS label."""
    stem = name[: MAX_LABEL - 9].rstrip(separator)  # This leaves room for the separator and eight digits.
    checksum = crc32(text.encode(errors="replace"))
    return f"{stem}{separator}{checksum:08x}"


def distinct_names(tags: Iterable[str], convert: Callable[[str], str], separator: str) -> dict[str, str]:
    """Return a different name for each tag.

    If `convert` gives several tags one name, the tag that needs the fewest changes keeps it, not counting its `=`. The
    others, and all of them in a tie, get a checksum.
    """
    rivals: dict[str, list[str]] = {}
    for tag in set(tags):
        rivals.setdefault(convert(tag), []).append(tag)
    names = {}
    for name, same in rivals.items():
        if len(same) == 1 and name:
            names[same[0]] = name
            continue

        ranks = {}
        for tag in same:
            needs_changes = tag.replace("=", separator, 1) != name
            lacks_value = "=" not in tag
            ranks[tag] = needs_changes, lacks_value  # The lowest rank wins, and False sorts first.
        best, *others = sorted(ranks.values())
        # A tag without rivals gets here only if its name is empty, which it cannot keep.
        has_winner = bool(others) and others[0] != best
        for tag in same:
            if has_winner and ranks[tag] == best:
                names[tag] = name
            else:
                names[tag] = with_checksum(name or "tag", tag, separator)
    return names
