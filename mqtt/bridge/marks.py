"""The user properties that let a bridge recognize messages from its own mesh. No I/O.

A mesh's name is not enough, since most meshes have the default name. Each bridge that a message passes
through adds a mark.
"""

from collections.abc import Sequence
from typing import NamedTuple

from ..protocol.packets import USER, encode_property

_MESH = "covey-mesh"
_MARK = "covey-bridge"
RELAYED = "r"


class Mark(NamedTuple):
    """Identifies the origin of a message that a bridge sent."""

    mesh: str
    site: str
    """Identifies the bridge's machine and mesh across restarts."""
    bridge: str
    """The uuid of the bridge's node, in hex."""
    node: str
    """The uuid of the publisher, in hex."""
    version: str
    """The publisher's timestamp for the message, prefixed with `RELAYED` if the publisher is a bridge."""

    @property
    def is_relayed(self) -> bool:
        """Whether the message entered the mesh from another broker."""
        return self.version.startswith(RELAYED)

    @property
    def published(self) -> int:
        """The publisher's timestamp in nanoseconds; 0 if it is unknown."""
        digits = self.version.removeprefix(RELAYED)[:20]
        return int(digits) if digits.isdecimal() else 0

    def encode(self) -> bytes:
        """Encode the mark as MQTT user properties."""
        details = " ".join((self.site, self.bridge, self.node, self.version))
        return encode_property(USER, (_MESH, self.mesh)) + encode_property(USER, (_MARK, details))


def read_marks(properties: Sequence[tuple[str, str]]) -> list[Mark]:
    """Return the marks among user properties, oldest first. Bridges that only name their mesh leave the rest empty."""
    marks: list[Mark] = []
    for name, value in properties:
        if name == _MESH:
            marks.append(Mark(value, "", "", "", ""))
        elif name == _MARK and marks:
            fields = value.split(" ")
            if len(fields) == len(Mark._fields) - 1:
                marks[-1] = Mark(marks[-1].mesh, *fields)
    return marks
