"""Frames: parts of messages with their properties, and trackers for sending."""

from __future__ import annotations

import errno
from threading import Event
from typing import TYPE_CHECKING, Any, Self
from weakref import ref

import zmq
from zmq.constants import MessageOption
from zmq.error import ZMQError

if TYPE_CHECKING:
    from collections.abc import Mapping


def memory_of(data: Any) -> memoryview:
    """Return a view whose bytes are in the order in which `data` stores them, which is what libzmq sends."""
    try:
        view = memoryview(data)
    except ValueError:
        if not hasattr(data, "dtype"):
            raise
        # The buffer protocol has no format for some of NumPy's types, such as `datetime64`.
        return memoryview(data.tobytes("A"))
    is_in_fortran_order = view.f_contiguous and not view.c_contiguous
    return memoryview(view.tobytes("F")) if is_in_fortran_order else view


class _ContentRef:
    """Referenced by all users of a frame's content; sets its event when the last reference is gone."""

    def __init__(self) -> None:
        self.event = Event()

    def __del__(self) -> None:
        self.event.set()


class Frame(bytearray):
    """One frame of a message.

    It is a `bytearray`, so that it provides the buffer protocol without a call into Python.

    Attributes:
        more: whether more frames of the same message follow.
        tracker: reports when the frame is no longer in use.
        properties: properties of its sender.
    """

    more: bool = False
    tracker: Any = None
    properties: Mapping[str, str] = {}
    _content_ref: _ContentRef | None = None
    _bytes: bytes | None = None
    _buffer: Any = None

    def __init__(
        self,
        data: Any = None,
        track: bool = False,
        copy: bool | None = None,
        copy_threshold: int | None = None,
    ) -> None:
        if isinstance(data, str):
            raise TypeError("Str objects not allowed. Only: bytes, buffer interfaces.")
        view = memory_of(b"" if data is None else data)
        if not view.contiguous:
            raise BufferError("a message must be contiguous memory")
        super().__init__(view)
        if not track:
            return
        threshold = zmq.COPY_THRESHOLD if copy_threshold is None else copy_threshold
        if copy is None:
            copy = view.nbytes < threshold
        if copy:
            self.tracker = zmq._FINISHED_TRACKER
        else:
            self._content_ref = _ContentRef()
            self.tracker = zmq.MessageTracker(self._content_ref.event)

    __eq__ = object.__eq__
    __hash__ = object.__hash__  # type: ignore[assignment]
    __str__ = object.__str__

    @property
    def buffer(self) -> memoryview:
        """The content, without a copy."""
        view: memoryview | None = self._buffer and self._buffer()
        if view is None:
            view = memoryview(self)
            self._buffer = ref(view)
        return view

    @property
    def bytes(self) -> bytes:
        """The content as bytes."""
        if self._bytes is None:
            self._bytes = memoryview(self).tobytes()
        return self._bytes

    def fast_copy(self) -> Self:
        """Return a frame with the same content."""
        new = type(self)(self)
        new.tracker = self.tracker
        new._content_ref = self._content_ref
        new.more = self.more
        new.properties = self.properties
        return new

    def __copy__(self) -> Self:
        return self.fast_copy()

    def get(self, option: int | str) -> int | str:
        """Return an option by its number, or a property of the sender by its name."""
        if option == MessageOption.MORE:
            return int(self.more)
        if isinstance(option, str) and option in self.properties:
            return self.properties[option]
        raise ZMQError(errno.EINVAL)

    def set(self, option: int, value: int) -> None:
        """Raise an error, as no option can be set."""
        raise ZMQError(errno.EINVAL)


Message = Frame
