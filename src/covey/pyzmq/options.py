"""Maps libzmq's socket option numbers and units to covey's options."""

import errno
from collections.abc import Callable
from functools import cache
from typing import Any, Final, cast

from zmq.constants import SocketOption, _OptType
from zmq.error import ContextTerminated, ZMQError

from covey.errors import OptionError
from covey.options import Option, OptionHolder

from .core import Core
from .filters import FILTER_OPTIONS
from .integers import as_c_int

_IGNORED_OPTIONS: Final[dict[int, Any]] = {
    SocketOption.AFFINITY: 0,
    SocketOption.LOOPBACK_FASTPATH: 0,
    SocketOption.IN_BATCH_SIZE: 8192,
    SocketOption.OUT_BATCH_SIZE: 8192,
    SocketOption.ONLY_FIRST_SUBSCRIBE: 0,
    SocketOption.BUSY_POLL: 0,
}
"""Options that tune libzmq, with their defaults. covey does not use them, but stores and returns their values."""
_DEFAULT_BUFFERS = (SocketOption.SNDBUF, SocketOption.RCVBUF)


@cache
def _declared(kind: Callable[..., OptionHolder]) -> dict[int, Option[Any]]:
    """Return a socket class's options, keyed by number."""
    options = cast("type[OptionHolder]", kind).declared_options()
    return {option.number: option for option in options if option.number is not None}


def set_option(core: Core, number: int, value: Any) -> None:
    """Set an option of a socket.

    Raises:
        TypeError: the value has the wrong type.
        ZMQError: the option does not exist, or the value is invalid.
    """
    _check_type(number, value)
    value = int(value) if isinstance(value, bool) else value
    if number in (SocketOption.SUBSCRIBE, SocketOption.UNSUBSCRIBE):
        _subscribe(core, value, wanted=number == SocketOption.SUBSCRIBE)
    elif number == SocketOption.RCVTIMEO:
        core.receive_timeout = _checked_timeout(value)
    elif number == SocketOption.SNDTIMEO:
        core.send_timeout = _checked_timeout(value)
    elif number == SocketOption.IPV4ONLY:
        set_option(core, SocketOption.IPV6, int(not value))
    elif number in core.credentials:
        try:
            core.credentials[number] = value
        except ValueError:
            raise ZMQError(errno.EINVAL) from None
    elif number == SocketOption.ZAP_ENFORCE_DOMAIN:
        core.credentials.enforces_domain = bool(value)
    elif number in FILTER_OPTIONS:
        try:
            core.filters = core.filters.extended(number, value)
        except ValueError as error:
            raise OptionError(SocketOption(number).name, str(error)) from None
    elif number in _IGNORED_OPTIONS:
        core.ignored_options[number] = value
    else:
        _set_declared(core, number, value)


def _checked_timeout(milliseconds: int) -> int:
    if as_c_int(milliseconds) < -1:
        raise ZMQError(errno.EINVAL)
    return milliseconds


def _check_type(number: int, value: Any) -> None:
    if isinstance(value, str):
        raise TypeError("unicode not allowed, use setsockopt_string")
    try:
        wants_bytes = SocketOption(number)._opt_type == _OptType.bytes
    except ValueError:
        wants_bytes = False  # An option from a later version is treated as a number.
    if wants_bytes and not isinstance(value, bytes):
        raise TypeError(f"expected bytes, got: {type(value).__name__}")  # The value may be a password.
    if not wants_bytes and not isinstance(value, int):
        raise TypeError(f"expected int, got: {value!r}")


def _subscribe(core: Core, topic: bytes, *, wanted: bool) -> None:
    change = getattr(core.socket, "subscribe" if wanted else "unsubscribe", None)
    if change is None:
        raise ZMQError(errno.EINVAL)
    if not wanted:
        core.settle()  # The socket can only drop the messages that it still has.
    with core.loop:
        change(topic)


def _set_declared(core: Core, number: int, value: Any) -> None:
    option = _declared(cast("Any", type(core.socket))).get(number)
    if option is None:
        raise ZMQError(errno.EINVAL)
    if isinstance(option.default, str):
        value = value.decode()
    if number in _DEFAULT_BUFFERS and value < 0:
        value = -1
    try:
        with core.loop:
            setattr(core.socket, option.name, value)
    except OptionError:
        raise ZMQError(errno.EINVAL) from None


def get_option(core: Core, number: int) -> Any:
    """Return an option of a socket.

    Raises:
        ZMQError: the option does not exist, or can only be set.
    """
    if number == SocketOption.RCVMORE:
        return int(bool(core.unread_frames))
    if number == SocketOption.TYPE:
        return core.kind
    if core.context_state.is_terminating:
        raise ContextTerminated
    if number in _COMPUTED:
        return _COMPUTED[number](core)
    if number in core.credentials:
        return core.credentials[number]
    if number in _IGNORED_OPTIONS:
        return core.ignored_options.get(number, _IGNORED_OPTIONS[number])
    option = _declared(cast("Any", type(core.socket))).get(number)
    if option is None:
        raise ZMQError(errno.EINVAL)
    value = getattr(core.socket, option.name)
    if isinstance(value, dict):
        raise ZMQError(errno.EINVAL)
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bool):
        return int(value)
    return value


def _topics_count(core: Core) -> Any:
    if not hasattr(core.socket, "topics_count"):
        raise ZMQError(errno.EINVAL)
    return core.socket.topics_count


_COMPUTED: Final[dict[int, Callable[[Core], Any]]] = {
    SocketOption.EVENTS: lambda core: core.events(),
    SocketOption.FD: lambda core: core.fileno(),
    SocketOption.LAST_ENDPOINT: lambda core: core.last_endpoint.encode(),
    SocketOption.RCVTIMEO: lambda core: core.receive_timeout,
    SocketOption.SNDTIMEO: lambda core: core.send_timeout,
    SocketOption.IPV4ONLY: lambda core: int(not core.socket.ipv6),
    SocketOption.MECHANISM: lambda core: int(core.credentials.mechanism),
    SocketOption.THREAD_SAFE: lambda _: 0,
    SocketOption.TOPICS_COUNT: _topics_count,
    SocketOption.ZAP_ENFORCE_DOMAIN: lambda core: int(core.credentials.enforces_domain),
}
