"""Conversion of covey's errors to pyzmq's."""

import errno
import os
import threading
from types import TracebackType

from zmq.constants import Errno
from zmq.error import Again, ZMQError

from covey.errors import (
    CoveyError,
    EndpointError,
    NoRoute,
    OptionError,
    ResourceError,
    SocketClosed,
    StateError,
    WouldBlock,
)

_TEXTS = {
    Errno.EFSM: "Operation cannot be accomplished in current state",
    Errno.ENOCOMPATPROTO: "The protocol is not compatible with the socket type",
    Errno.ETERM: "Context was terminated",
    Errno.EMTHREAD: "No thread available",
    errno.EHOSTUNREACH: "Host unreachable",
}
_last = threading.local()


def strerror(number: int) -> str:
    """Return the message for an error number."""
    return _TEXTS.get(number) or os.strerror(number)


def zmq_errno() -> int:
    """Return the number of this thread's last error."""
    return getattr(_last, "number", 0)


class _Translated:
    """Converts covey's errors in its block to pyzmq's."""

    def __enter__(self) -> None:
        """Do nothing on entry; errors are translated on exit."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, CoveyError):
            raise _translate(error) from None
        if isinstance(error, ZMQError):
            _last.number = error.errno


translated = _Translated()


def _translate(error: CoveyError) -> ZMQError:
    number = _number(error)
    text = None
    _last.number = number
    if number == errno.EAGAIN:
        return Again()
    if isinstance(error, (EndpointError, OptionError)):
        text = f"{strerror(number)}: {error.reason}"
    elif number == errno.ENOTSUP:  # libzmq has no such error, so only the text says what is wrong.
        text = str(error)
    return ZMQError(number, text)


def _number(error: CoveyError) -> int:
    if isinstance(error, ResourceError):
        return error.errno or errno.EINVAL
    if isinstance(error, EndpointError):
        return error.errno
    numbers = {
        WouldBlock: errno.EAGAIN,
        StateError: int(Errno.EFSM),
        SocketClosed: errno.ENOTSOCK,
        NoRoute: errno.EHOSTUNREACH,
        OptionError: errno.EINVAL,
    }
    for kind, number in numbers.items():
        if isinstance(error, kind):
            return number
    return errno.ENOTSUP
