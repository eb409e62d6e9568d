"""`Call`, what the handler of a service receives."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias, TypeVar

from covey.values import Value

from ..peer import Peer
from ..topics.values import decode_value
from .values import read_value

T = TypeVar("T")


class Call(Value):
    """A peer's call to one of this node's services."""

    peer: Peer
    """The caller: the node at the other end of the connection."""
    service: str
    data: bytes
    """The encoded request."""
    encoding: int = 0
    """The format of `data` (`Encoding`)."""

    @property
    def value(self) -> Any:
        """The request: bytes, a number, text, dict, list or array.

        Raises:
            InvalidValue: the data is invalid; unless the handler catches it, the caller gets a `ServiceError`.
        """
        return decode_value(self.encoding, self.data)

    def value_as(self, kind: type[T]) -> T:
        """Return the request as an object of a type: a dataclass, `msgspec.Struct`, `dict[str, float]` ...

        A request of plain bytes, as `covey call` sends, is read as JSON or text.

        Raises:
            InvalidValue: it has another type.
        """
        value: T = read_value(self.encoding, self.data, kind)
        return value


Handler: TypeAlias = "Callable[[Call], Awaitable[object] | object]"
"""Returns the answer, which may be any value that `Node.publish` accepts. The caller gets the reason of a
`ServiceError`, but only the class name of other exceptions."""
