"""The interface of discovery backends, which announce a node and report others."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import TracebackType
from typing import TYPE_CHECKING, ClassVar, Protocol, Self
from uuid import UUID

from msgspec import field

from covey.util.values import Value

from .sighting import Sighting

if TYPE_CHECKING:
    from .announce.announcer import Announcer


class Announcement(Value):
    """What a node announces about itself on all backends."""

    _hidden_fields: ClassVar = frozenset({"announcer"})

    uuid: UUID
    port: int
    """TCP port of its mesh endpoint; host order, 1 to 65535."""
    public_key: bytes | None = None
    """CURVE public key, 32 bytes, in protected meshes."""
    headers: Mapping[str, str] = field(default_factory=dict)
    announcer: Announcer | None = None
    """The node's announcer, for backends that find nodes without a connection (only beacons do)."""


SightingSink = Callable[[Sighting], None]
"""Called in the loop's thread. It must neither block nor raise."""


class DiscoverySource(Protocol):
    """A running backend: announces the node while its context is open, and passes sightings to its sink.

    Leaving the context sends a goodbye. A node also uses these attributes, if its backend has them:

    - `farewell`: seconds that the goodbye would currently take.
    - `synced`: a future that is done once its first round is over: it has reported the nodes that were there
      already, or has failed to. The node waits for that, for at most three seconds.
    - `unanswered`: a phrase that names its server, for as long as that has never answered; then an empty string.
      Until then, the node's discovery is not complete.
    - `rekey()`: called when the mesh starts to seal with another secret, so that stored records are sealed again.
    """

    async def __aenter__(self) -> Self:
        """Start announcing and listening."""
        ...

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, /
    ) -> None:
        """Send a goodbye and stop."""
        ...
