"""Bulk writes for the sockets that choose their receivers by a message's first frame: a topic, a group or an id."""

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from covey.transports.link import Message

from .pipe import LARGE, Pipe
from .sending import NO_ROOM, UNLIMITED, AddressedSender, Room, free_bytes_of


class Broadcaster(AddressedSender):
    """Sends each message to all peers that have asked for it: PUB, XPUB and RADIO."""

    def _matcher(self) -> Callable[[bytes], Collection[Pipe]]:
        """Return a function that returns the peers that get the messages with a first frame. It changes nothing."""
        raise NotImplementedError

    def _waits_for(self, pipe: Pipe) -> bool:
        """Return whether sending waits while this peer's queue is full, instead of dropping its copy."""
        raise NotImplementedError

    def has_room_for(self, first_frame: bytes) -> bool:
        """Return whether no receiver of this topic or group must be waited for."""
        return not any(pipe.full and self._waits_for(pipe) for pipe in self._matcher()(first_frame))

    def may_overrun(self) -> bool:
        """Return whether a bulk write may drop messages for a peer that would have kept up with single ones."""
        return any(pipe.is_easily_overrun and not self._waits_for(pipe) for pipe in self._pipes)

    def bulk_room(self) -> Room:
        """Return the room of the fullest peer that must be waited for."""
        awaited = [*filter(self._waits_for, self._pipes)]
        if any(pipe.full for pipe in awaited):
            return NO_ROOM
        count = min((pipe.room for pipe in awaited), default=UNLIMITED)
        return Room(count, free_bytes_of(pipe for pipe in self._pipes if not pipe.full), UNLIMITED)

    def write_many(self, messages: list[Any], *, has_large: bool = False) -> int:
        """Write its share of the messages to each peer."""
        self.give_out()
        for pipe, run in self._runs(messages).items():
            if self._waits_for(pipe):
                pipe.write_many(run, has_large=has_large)
            else:
                self._write_or_drop(pipe, run, has_large=has_large)
        return len(messages)

    def _runs(self, messages: list[Any]) -> Mapping[Pipe, list[Message]]:
        """Return the messages for each peer."""
        match = self._matcher()
        receivers = [match(message if type(message) is bytes else message[0]) for message in messages]
        if receivers.count(receivers[0]) == len(receivers):
            return dict.fromkeys(receivers[0], messages)
        runs = defaultdict(list)
        for message, pipes in zip(messages, receivers, strict=True):
            for pipe in pipes:
                runs[pipe].append(message)
        return runs

    def _write_or_drop(self, pipe: Pipe, run: list[Message], *, has_large: bool = False) -> None:
        """Write messages to a peer until its queue is full; drop and count the rest."""
        sent = 0
        while sent < len(run) and not pipe.full:
            part = run[sent : sent + max(1, pipe.room)]
            pipe.write_many(part, has_large=has_large)
            sent += len(part)
        if sent < len(run):
            self._connections.count_overflow(pipe, len(run) - sent)


class RoutedSender(AddressedSender):
    """Sends each message to the peer whose routing id is its first frame: ROUTER, STREAM, SERVER and PEER."""

    takes_single_frames = False
    takes_any_frames = False

    def _pipe_of(self, routing_id: bytes) -> Pipe | None:
        raise NotImplementedError

    def has_room_for(self, first_frame: bytes) -> bool:
        """Return whether the peer's queue has room. An unknown peer is never waited for."""
        pipe = self._pipe_of(first_frame)
        return pipe is None or not pipe.full

    def bulk_room(self) -> Room:
        """Limit only the bytes, because `accepts` checks the room of each message's peer."""
        return Room(UNLIMITED, self.limits.sent_bytes // 2, UNLIMITED)

    def accepts(self, frames: Sequence[bytes], size: int, ahead: int) -> bool:
        """Return whether the peer is known, and would have room even if all earlier messages were its own."""
        pipe = self._pipe_of(frames[0])
        if pipe is None or pipe.full or len(frames) == 1:
            return False
        if pipe.is_easily_overrun:
            return False
        if size >= LARGE and pipe.outbox:  # The queue may be close to its limit in bytes.
            return False
        return ahead + 1 < pipe.room and not 0 < pipe.peer_max_frame_size < size

    def write_many(self, messages: list[Any], *, has_large: bool = False) -> int:
        """Write its messages to each peer; drop and count those whose peer has left."""
        runs = defaultdict(list)
        for message in messages:
            runs[message[0]].append(message[1] if len(message) == 2 else message[1:])
        for routing_id, run in runs.items():
            if (pipe := self._pipe_of(routing_id)) is not None:
                pipe.write_many(run, has_large=has_large)
                continue
            for _ in run:
                self.count_unrouted(f"no route to {routing_id!r}")
        return len(messages)
