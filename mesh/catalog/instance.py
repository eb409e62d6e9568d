"""An entry of the catalog, and the rules for choosing among entries."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Literal, TypeAlias
from uuid import UUID

from covey.errors import OptionError
from covey.values import Value

from ..headers import MAX_STRING

State: TypeAlias = Literal["up", "silent", "down", "lost"]
"""The health of an instance, from best to worst."""
MAX_LABEL = 63
"""Maximum bytes in a DNS label (RFC 1035)."""


class Instance(Value):
    """An offered port, or a machine. `str(instance)` is `ADDRESS:PORT`, or the address of a machine."""

    name: str
    """The name under which the port is offered; empty for a machine."""
    machine: str
    """As a DNS label: the host name for `covey agent` and `covey offer`, and otherwise the node's name. With an
    authority, it is the name in the certificate."""
    address: str
    """An IP address."""
    port: int
    """0 for a machine."""
    state: State
    """"up": its check passes. "silent": it was up, but its node is evasive. "down": its check fails. "lost": its node
    vanished without a goodbye within the last 10 minutes."""
    tags: tuple[str, ...]
    """Its own tags and those of its node, sorted."""
    node: UUID
    """The offering node."""

    def __str__(self) -> str:
        if not self.port:
            return self.address
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


def healthy(instances: Iterable[Instance]) -> list[Instance]:
    """Return the instances that clients should use: those that are up, or the silent ones if none is."""
    instances = list(instances)
    return [instance for instance in instances if instance.state == "up"] or [
        instance for instance in instances if instance.state == "silent"
    ]


def dns_label(text: str) -> str:
    """Lowercase a string, and replace all but letters and digits with hyphens: `gpu=A100` becomes `gpu-a100`."""
    return re.sub(r"[^a-z0-9]+", "-", text.lower())[:MAX_LABEL].strip("-")


def checked_tags(tags: str | Iterable[str]) -> tuple[str, ...]:
    """Return one or several tags, sorted. Raises OptionError for one that is empty, too long or not printable."""
    given = (tags,) if isinstance(tags, str) else tuple(tags)
    for tag in given:
        if not (isinstance(tag, str) and tag.isprintable() and 0 < len(tag.encode()) <= MAX_STRING):
            raise OptionError(
                "tags", f"a tag is printable text of 1 to 255 bytes, such as 'role=primary'; got {tag!r:.60}"
            )
    return tuple(sorted(set(given)))
