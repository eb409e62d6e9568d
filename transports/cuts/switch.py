"""The state of a test network: which nodes it has had, which ports they use, and which of them are cut off.

The state is in shared memory, so a cut takes effect in every process at once, even in one that is busy or stopped.
"""

import socket
import threading
from binascii import crc32
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from enum import IntEnum
from hashlib import sha256
from multiprocessing.shared_memory import SharedMemory
from struct import Struct
from typing import Final, cast


class PortUse(IntEnum):
    """What a node uses a port for. Each use has its own table, so that an old entry cannot stand for another use."""

    LISTENING = 0
    CONNECTING = 1
    DATAGRAMS = 2


_MAX_CUTS: Final = 64
_MAX_CUT_NAMES: Final = 256
_MAX_NAMES: Final = 4096
_PORTS: Final = 1 << 16
FAMILIES: Final = (socket.AF_INET, socket.AF_INET6)

_LABEL: Final = Struct("I")
_CUT: Final = Struct(f"{_MAX_CUT_NAMES}I")
"""The labels of the nodes in one cut, followed by zeros."""
_NAME: Final = Struct("I60s")
"""A node's label, and the beginning of its name."""

# The memory begins with one byte for each cut, which is 1 while that cut is in effect.
_CUTS_AT: Final = _MAX_CUTS
_NAMES_AT: Final = _CUTS_AT + _MAX_CUTS * _CUT.size
_PORTS_AT: Final = _NAMES_AT + _MAX_NAMES * _NAME.size
_SIZE: Final = _PORTS_AT + len(PortUse) * len(FAMILIES) * _PORTS * _LABEL.size


def label_of(name: str) -> int:
    """Return the number that stands for a node's name. It is never 0, which stands for no node."""
    return crc32(name.encode(errors="replace")) or 1


class Switch:
    """One process's view of a network's state. Raises OSError if the shared memory cannot be created or opened."""

    def __init__(self, port_and_key: str, *, create: bool = False) -> None:
        digest = sha256(b"switch" + port_and_key.encode()).hexdigest()
        name = f"covey-{digest[:16]}"  # macOS allows 31 characters.
        self._shared = SharedMemory(name, create, _SIZE, track=False)
        self._memory = cast("memoryview", self._shared.buf)
        self._lock = threading.Lock()

    def remove(self) -> None:
        """Close this view, and free the memory once no node uses it any more."""
        self._shared.close()
        self._shared.unlink()

    def add_name(self, name: str) -> None:
        """Record that a node of this name has started."""
        label = label_of(name)
        for step in range(_MAX_NAMES):
            offset = _NAMES_AT + (label + step) % _MAX_NAMES * _NAME.size
            if self._label_at(offset) in (0, label):
                self._write(offset, _NAME.pack(label, name.encode(errors="replace")))
                return

    def names(self) -> dict[int, str]:
        """Return the names of all nodes that have started, by their labels. Long names are shortened."""
        entries = _NAME.iter_unpack(bytes(self._memory[_NAMES_AT:_PORTS_AT]))
        return {label: name.rstrip(b"\0").decode(errors="ignore") for label, name in entries if label}

    def set_owner(self, use: PortUse, family: int, port: int, label: int) -> None:
        """Record the node that uses a port. The entry outlasts the node, because a cut must hide its death."""
        self._write(_port_offset(use, family, port), _LABEL.pack(label))

    def owner(self, use: PortUse, family: int, port: int) -> int:
        """Return the label of the node that has used a port last; 0 if there is none."""
        return self._label_at(_port_offset(use, family, port))

    def separates(self, one: int, other: int) -> bool:
        """Return whether a cut lies between the nodes with these labels. No cut applies to the label 0."""
        in_effect = bytes(self._memory[:_MAX_CUTS]).rstrip(b"\0")
        if not in_effect or not one or not other:
            return False
        offsets = (_CUTS_AT + number * _CUT.size for number, is_set in enumerate(in_effect) if is_set)
        cuts = (_CUT.unpack_from(self._memory, offset) for offset in offsets)
        return any((one in labels) != (other in labels) for labels in cuts)

    @contextmanager
    def cut(self, names: Collection[str]) -> Iterator[None]:
        """Separate the nodes with these names from all others. Only the creator of the state may call this."""
        labels = [label_of(name) for name in names]
        with self._lock:
            number = bytes(self._memory[:_MAX_CUTS]).find(0)
            if number < 0 or len(labels) > _MAX_CUT_NAMES:
                raise ValueError(f"at most {_MAX_CUTS} cuts of {_MAX_CUT_NAMES} names can be in effect")
            padding = [0] * (_MAX_CUT_NAMES - len(labels))
            self._write(_CUTS_AT + number * _CUT.size, _CUT.pack(*labels, *padding))
            # One byte starts the cut for all names, so that their nodes are never separated from each other.
            self._memory[number] = 1
        try:
            yield
        finally:
            self._memory[number] = 0

    def _label_at(self, offset: int) -> int:
        return int(_LABEL.unpack_from(self._memory, offset)[0])

    def _write(self, offset: int, data: bytes) -> None:
        # `Struct.pack_into` would clear the bytes first, which another process could see.
        self._memory[offset : offset + len(data)] = data


def _port_offset(use: PortUse, family: int, port: int) -> int:
    table = use * len(FAMILIES) + FAMILIES.index(family)
    return _PORTS_AT + (table * _PORTS + port) * _LABEL.size
