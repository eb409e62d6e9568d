"""`Call`, what the handler of a service receives."""

from collections.abc import Awaitable, Callable, Mapping
from math import inf
from typing import Any, ClassVar, Generic, TypeAlias, TypeVar, overload
from uuid import uuid4

import msgspec

from covey.errors import InvalidValue
from covey.system.suspend_clock import boot_time
from covey.util.values import Value

from ..peer import Peer
from ..topics.properties import Attributes, encode_properties
from ..values.codec import decode_value, encode_value, read_value

T_co = TypeVar("T_co", covariant=True, default=Any)


class InvalidRequest(InvalidValue):
    """Raised if a call's request cannot be read, as opposed to some other value that the handler decodes."""


class CallState(msgspec.Struct, gc=False):
    """What a handler knows of its call besides the request. Times are those of `boot_time`.

    The moment at which the caller's timeout passes is known only to within a round trip.

    Attributes:
        deadline: the earliest time at which the timeout may pass.
        expires_at: the time at which the timeout has certainly passed.
        properties: the caller's properties, still encoded.
    """

    deadline: float = inf
    expires_at: float = inf
    properties: bytes = b""
    is_cancelled: bool = False


class Call(Value, Generic[T_co], dict=True):
    """A peer's call to one of this node's services.

    The handler of `serve(..., type=Plan)` takes a `Call[Plan]`. In a plain `Call`, `value` may have any type.
    """

    peer: Peer
    """The caller: the node at the other end of the connection."""
    service: str
    data: bytes
    """The encoded request."""
    encoding: int = 0
    """The format of `data` (`Encoding`)."""
    _state: ClassVar[CallState] = CallState()
    """A placeholder, which each running call overrides with its own state. The state is not a field, because it changes
    and must not affect comparisons."""
    _value: ClassVar[Any] = msgspec.UNSET
    """The converted request, set on each call of a service that has `type=`."""

    @staticmethod
    def of[V](
        value: V, *, service: str = "test", caller: str = "test", properties: Mapping[str, str] | None = None
    ) -> Call[V]:
        """Return a call with this request, to test a handler without nodes. The call has no timeout.

        Args:
            value: the request, as the handler gets it from `Call.value`.
            service: the name of the called service.
            caller: the name of `Call.peer`.
            properties: as for `Node.call`.

        Raises:
            TypeError: the value cannot be encoded.
        """
        encoding, data = encode_value(value)
        call: Call[V] = Call(Peer(uuid4(), caller, ""), service, data, encoding)
        call.__dict__.update(_value=value, _state=CallState(properties=encode_properties(properties)))
        return call

    @property
    def properties(self) -> Mapping[str, str]:
        """The texts that the caller has passed as `properties=`."""
        try:
            return Attributes.decode(self._state.properties, keep=False).properties
        except ValueError as error:
            raise InvalidRequest(str(error)) from error

    @property
    def remaining(self) -> float | None:
        """Seconds until the caller's timeout; None if there is none, and in a handler that yields."""
        deadline = self._state.deadline
        return None if deadline == inf else max(0.0, deadline - boot_time())

    @property
    def cancelled(self) -> bool:
        """Whether nobody waits for the answer any more. A handler in a thread can check it to stop early."""
        state = self._state
        # Check the clock, because a handler that blocks the event loop also delays the timer that would cancel the
        # call.
        if boot_time() >= state.expires_at:
            state.is_cancelled = True
        return state.is_cancelled

    @property
    def value(self) -> T_co:
        """The request: bytes, a number, text, dict, list or array, or an object of the service's type.

        Raises:
            InvalidValue: the data is invalid; unless the handler catches it, the caller gets a `ServiceError`.
        """
        value: T_co = self._value
        if value is msgspec.UNSET:
            try:
                value = decode_value(self.encoding, self.data)
            except InvalidValue as error:
                raise InvalidRequest(str(error)) from error.__cause__
        return value

    @overload
    def value_as[V](self, kind: type[V]) -> V: ...

    @overload
    def value_as(self, kind: object) -> Any: ...

    def value_as(self, kind: Any) -> Any:
        """Return the request as an object of a type: a dataclass, `msgspec.Struct`, `dict[str, float]` ...

        A request of plain bytes, as `covey call` sends, is read as JSON or text. Text is read as JSON only for a model
        or a dataclass.

        Raises:
            InvalidValue: it has another type; unless the handler catches it, the caller gets a `ServiceError` with the
                code `"invalid-request"`.
        """
        try:
            return read_value(self.encoding, self.data, kind)
        except InvalidValue as error:
            raise InvalidRequest(str(error)) from error.__cause__


Handler: TypeAlias = "Callable[[Call], Awaitable[object] | object]"
"""Returns the answer or yields items, which may be any values that `Node.publish` accepts. The caller gets the reason
of a `ServiceError`, but only the class name of other exceptions."""
