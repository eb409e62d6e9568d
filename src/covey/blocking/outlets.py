"""What each socket type accepts for a batch, and how it divides the batch among its peers.

A message joins a batch only if sending it alone would neither fail nor wait. So a batch changes no result of a call,
and counts towards the high-water marks. All methods but `accepts` must be called in the socket's event loop.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Collection, Sequence
from itertools import islice
from typing import Any, Final

from covey.messaging.pipe import LARGE, Pipe
from covey.messaging.sending import as_message
from covey.messaging.socket import Socket
from covey.transports.link import Message

_UNLIMITED: Final = sys.maxsize
_MAX_PEERS: Final = 64
"""The peers of a round-robin socket that one batch may go to. Examining more would cost more than a short batch
saves."""


class Outlet:
    """The sending side of a socket. This base class is for the types that have nothing to batch, such as REQ.

    Attributes:
        has_batches: whether the type can send batches at all.
        publishes: whether its regular bursts are batched. Requests, replies and jobs must not wait for a prediction.
        takes_single_frames: whether the socket can send any single frame, so that `accepts` need not be asked.
        takes_any_frames: the same for several frames.
    """

    has_batches = False
    publishes = False
    takes_single_frames = True
    takes_any_frames = True

    def __init__(self, socket: Any) -> None:
        self.socket = socket

    @property
    def peer_count(self) -> int:
        """The number of the socket's peers."""
        return len(self.socket._pipes)

    def send(self, frames: Sequence[bytes]) -> None:
        """Send one message without a batch, and without waiting."""
        self.socket.send_multipart_nowait(frames)

    def has_room_for(self, first_frame: bytes) -> bool:
        """Return whether a message that begins with this frame can be sent without waiting."""
        return bool(self.socket.can_send)

    def room(self) -> tuple[int, int, int]:
        """Return the number of messages that a batch may have, their total size, and the size of each, in bytes."""
        return 0, 0, 0

    def accepts(self, frames: Sequence[bytes], size: int, ahead: int) -> bool:
        """Return whether a message of `size` bytes may follow `ahead` others in a batch. The lock is not held."""
        return True

    def write(self, messages: list[Any], *, has_large: bool) -> int:
        """Queue the messages of a batch, and return how many the socket has taken."""
        return 0


class _RoundRobin(Outlet):
    """PUSH, DEALER and PAIR."""

    has_batches = True

    def room(self) -> tuple[int, int, int]:
        writable = self.socket._writable
        pipes = [*islice(writable, _MAX_PEERS)]
        count = sum(pipe.room for pipe in pipes) if len(writable) <= _MAX_PEERS else _MAX_PEERS
        max_size = min((pipe.peer_max_frame_size or _UNLIMITED for pipe in pipes), default=0)
        return count, _free_bytes(pipes), max_size

    def write(self, messages: list[Any], *, has_large: bool) -> int:
        writable = self.socket._writable
        self.socket._only = None
        sent = 0
        while writable and sent < len(messages):
            pipes = [*islice(writable, len(messages) - sent)]
            rounds = max(1, min(pipe.room for pipe in pipes))
            part = messages[sent : sent + rounds * len(pipes)]
            sent += len(part)
            writable.rotate(-len(part))
            for turn, pipe in enumerate(pipes):
                pipe.write_many(part[turn :: len(pipes)], has_large=has_large)
                if pipe.full and pipe in writable:
                    writable.remove(pipe)
        return sent


class _SingleFrames(_RoundRobin):
    """SCATTER, CHANNEL and CLIENT."""

    takes_any_frames = False

    def accepts(self, frames: Sequence[bytes], size: int, ahead: int) -> bool:
        return len(frames) == 1


class _Topics(Outlet):
    """PUB and XPUB."""

    has_batches = True
    publishes = True

    def send(self, frames: Sequence[bytes]) -> None:
        self.socket._distribute_without_run(as_message(frames))

    def has_room_for(self, first_frame: bytes) -> bool:
        return bool(self.socket.has_room_for(first_frame))

    def room(self) -> tuple[int, int, int]:
        socket = self.socket
        if getattr(socket, "xpub_manual_last_value", False):  # Each `recv` changes who gets the next message.
            return 0, 0, 0
        pipes = socket._pipes
        if any(_may_overrun(pipe) and not self._waits_for(pipe) for pipe in pipes):
            return 0, 0, 0
        count = min((_room(pipe) for pipe in pipes if self._waits_for(pipe)), default=_UNLIMITED)
        return count, _free_bytes([pipe for pipe in pipes if not pipe.full]), _UNLIMITED

    def write(self, messages: list[Any], *, has_large: bool) -> int:
        for pipe, run in self._runs(messages).items():
            if self._waits_for(pipe):
                pipe.write_many(run, has_large=has_large)
            else:
                self.socket._write_or_drop(pipe, run, has_large=has_large)
        return len(messages)

    def _waits_for(self, pipe: Pipe) -> bool:
        return bool(self.socket._blocks_when_full)

    def _runs(self, messages: list[Any]) -> dict[Pipe, list[Message]]:
        """Return the messages for each peer."""
        socket = self.socket
        socket.give_out()
        everybody = socket._table.everybody
        if everybody is not None and not socket._has_custom_routing:
            return dict.fromkeys(everybody, messages)
        recipients = socket._recipients if socket._has_custom_routing else socket._table.match
        runs = defaultdict(list)
        for message in messages:
            for pipe in recipients(message if type(message) is bytes else message[0]):
                runs[pipe].append(message)
        return runs


class _Groups(_Topics):
    """RADIO, whose messages are `[group, body]`."""

    def send(self, frames: Sequence[bytes]) -> None:
        group, body = frames
        self.socket.send_nowait(body, group)

    def _waits_for(self, pipe: Pipe) -> bool:
        return bool(self.socket._must_wait(pipe))

    def _runs(self, messages: list[Any]) -> dict[Pipe, list[Message]]:
        members = self.socket._table.members
        runs = defaultdict(list)
        for message in messages:
            for pipe in members(message[0]):
                runs[pipe].append(message)
        return runs


class _Routes(Outlet):
    """ROUTER, whose messages begin with a routing id."""

    has_batches = True
    takes_single_frames = False
    takes_any_frames = False

    def has_room_for(self, first_frame: bytes) -> bool:
        pipe = self._pipe_of(first_frame)
        waits = getattr(self.socket, "router_mandatory", True)
        return pipe is None or not pipe.full or not waits

    def room(self) -> tuple[int, int, int]:
        return _UNLIMITED, self.socket.limits.sent_bytes // 2, _UNLIMITED

    def accepts(self, frames: Sequence[bytes], size: int, ahead: int) -> bool:
        pipe = self._pipe_of(frames[0])
        if pipe is None or pipe.full or len(frames) == 1:
            return False
        if _may_overrun(pipe):
            return False
        if size >= LARGE and pipe.outbox:  # The queue may be close to its limit in bytes.
            return False
        return ahead + 1 < pipe.room and not 0 < pipe.peer_max_frame_size < size

    def write(self, messages: list[Any], *, has_large: bool) -> int:
        runs = defaultdict(list)
        for message in messages:
            runs[message[0]].append(message[1] if len(message) == 2 else message[1:])
        for identity, run in runs.items():
            if (pipe := self._pipe_of(identity)) is not None:
                pipe.write_many(run, has_large=has_large)
                continue
            for _ in run:
                self.socket.count_unrouted(f"no route to {identity!r}")
        return len(messages)

    def _pipe_of(self, identity: bytes) -> Pipe | None:
        pipe: Pipe | None = self.socket._routes.get(identity)
        return pipe


class _RawRoutes(_Routes):
    """STREAM, on which an empty body closes the connection."""

    def accepts(self, frames: Sequence[bytes], size: int, ahead: int) -> bool:
        has_body = len(frames) == 2 and len(frames[1]) > 0
        return has_body and super().accepts(frames, size, ahead)


class _NumberedRoutes(_Routes):
    """SERVER and PEER, whose messages are `[routing id, body]`."""

    def send(self, frames: Sequence[bytes]) -> None:
        identity, body = frames
        self.socket.send_nowait(body, routing_id=int.from_bytes(identity))

    def _pipe_of(self, identity: bytes) -> Pipe | None:
        pipe: Pipe | None = self.socket._routes.get(int.from_bytes(identity))
        return pipe


_OUTLETS: Final[dict[str, type[Outlet]]] = {
    **dict.fromkeys(("PUSH", "DEALER", "PAIR"), _RoundRobin),
    **dict.fromkeys(("SCATTER", "CHANNEL", "CLIENT"), _SingleFrames),
    **dict.fromkeys(("PUB", "XPUB"), _Topics),
    **dict.fromkeys(("SERVER", "PEER"), _NumberedRoutes),
    "RADIO": _Groups,
    "ROUTER": _Routes,
    "STREAM": _RawRoutes,
}


def outlet_of(socket: Socket) -> Outlet:
    """Return the outlet for a socket's type."""
    return _OUTLETS.get(socket.socket_type, Outlet)(socket)


def _may_overrun(pipe: Pipe) -> bool:
    """Return whether the peer is in this process, where batches would fill its queue before it gets the GIL."""
    return pipe.endpoint.startswith("inproc://") and pipe._limits.sent < _UNLIMITED


def _room(pipe: Pipe) -> int:
    return 0 if pipe.full else pipe.room


def _free_bytes(pipes: Collection[Pipe]) -> int:
    """Return how many bytes each of the pipes accepts before it reaches its high-water mark."""
    return min((pipe._limits.sent_bytes - pipe._large_bytes for pipe in pipes), default=_UNLIMITED)
