"""Replays a recording by publishing its messages with their original timing."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, NoReturn, cast

from covey.errors import InvalidValue, MessageTooLarge
from covey.mesh.node import Node
from covey.mesh.topics.message import TopicMessage, visible_attributes
from covey.mesh.topics.properties import DELETED
from covey.mesh.values.codec import Encoding, EncodingName
from covey.system.threads import to_thread
from covey.util import timers
from covey.util.escaping import printable
from covey.util.logs import get_logger

from .recording import Recorded, Recording

_log = get_logger(__name__)
_ENCODING_NAMES = {int(encoding): cast("EncodingName", encoding.name.lower()) for encoding in Encoding}
_SNAPSHOT_PERIOD = 1.0
"""Seconds per round of a loop whose recording has only one message per topic, and so no rate of its own."""


class PlaybackClock:
    """The current time in a recording, with an adjustable rate; it can be paused.

    Args:
        rate: playback speed; 1.0 is real time.

    Attributes:
        is_paused: whether the clock is paused.
    """

    def __init__(self, rate: float = 1.0) -> None:
        self.rate = rate
        self.is_paused = False
        self._position = 0.0
        self._since = time.monotonic()
        self._steps = 0
        self._changed = asyncio.Event()

    @property
    def position(self) -> float:
        """Seconds from the start of the recording."""
        if self.is_paused:
            return self._position
        return self._position + (time.monotonic() - self._since) * self.rate

    def set(self, position: float) -> None:
        """Set the time, in seconds from the start."""
        self._position = position
        self._since = time.monotonic()

    def toggle_pause(self) -> None:
        """Pause, or resume if paused."""
        position = self.position
        self.is_paused = not self.is_paused
        self.set(position)
        self._steps = 0
        self._changed.set()

    def step(self) -> None:
        """Play the next message, then pause."""
        if not self.is_paused:
            self.toggle_pause()
        self._steps += 1
        self._changed.set()

    async def wait_until(self, position: float) -> None:
        """Wait until the clock reaches a time, or until `step` is called."""
        while True:
            if self._steps:
                self._steps -= 1
                self.set(max(position, self._position))
                return
            remaining = position - self.position
            if remaining <= 0 and not self.is_paused:
                return
            self._changed.clear()
            try:
                async with timers.timeout(None if self.is_paused else remaining / self.rate):
                    await self._changed.wait()
            except TimeoutError:
                pass


class Player:
    """Publishes the messages of a recording.

    Args:
        patterns: topic patterns to play; empty for all topics.
        begin: first position to play, in seconds from the start.
        end: last position to play.
        rename: returns the topic under which to publish messages of a recorded topic.
        exact: as for `subscribe`.

    Attributes:
        clock: the playback clock.
        length: length of the recording in seconds; set by `first_topic`. 0 if it is unknown without reading everything.
        messages: number of published messages.
        too_large: number of messages skipped because they exceed the size limit.
        problem: why the recording could not be read to its end; empty if it could.
        deliveries: number of copies sent to other nodes.
        topic: topic of the last message.
    """

    def __init__(
        self,
        recording: Recording,
        clock: PlaybackClock,
        patterns: Sequence[str] = (),
        begin: float = 0.0,
        end: float | None = None,
        rename: Callable[[str], str] = str,
        *,
        exact: bool = False,
    ) -> None:
        self.clock = clock
        self.length = 0.0
        self.messages = 0
        self.deliveries = 0
        self.too_large = 0
        self.topic = ""
        self.problem = ""
        self._recording = recording
        self._patterns = patterns
        self._exact = exact
        self._begin = begin
        self._end = end
        self._rename = rename
        self._topics: set[str] = set()
        """The topics that have been played."""
        self._kept: set[str] = set()
        """Topics whose messages are all kept, because early recordings mark only the values at their start."""

    async def first_topic(self) -> str | None:
        """Return the topic of the first message to play; None if there is no message."""
        start, stop = await to_thread(self._recording.span)
        self.length = max(stop - start, 0) / 1e9
        self._start = start
        async for _, message in self._read():
            return self._rename(message.topic)
        return None

    def _read(self) -> AsyncIterator[Recorded]:
        end = None if self._end is None else self._start + int(self._end * 1e9)
        begin = self._start + int(self._begin * 1e9)
        return self._recording.read_ahead(self._patterns, begin, end, exact=self._exact)

    async def loop(self, node: Node) -> NoReturn:
        """Publish all messages again and again."""
        while True:
            before = self.messages
            await self.play(node)
            is_snapshot = self.messages - before <= len(self._topics)
            if is_snapshot:
                await self.clock.wait_until(self._begin + _SNAPSHOT_PERIOD)

    async def play(self, node: Node) -> None:
        """Publish all messages once. A read error ends the playback, and is logged only the first time."""
        self.clock.set(self._begin)
        has_started = False
        try:
            async for at, message in self._read():
                if not has_started:  # The time spent opening the files does not count.
                    self.clock.set(self._begin)
                    has_started = True
                await self.clock.wait_until((at - self._start) / 1e9)
                await self._publish(node, message)
        except InvalidValue as error:
            if not self.problem:
                self.problem = str(error)
                _log.warning("%s", printable(str(error)))

    async def _publish(self, node: Node, message: TopicMessage[Any]) -> None:
        self.topic = self._rename(message.topic)
        self._topics.add(self.topic)
        if message.kept and not (message.keep or message.stored):
            self._kept.add(self.topic)
        arguments = visible_attributes(message)
        if message.keep or self.topic in self._kept:
            arguments["keep"] = True
        if message.deleted:
            arguments |= {"keep": True, "properties": {**message.properties, DELETED: "1"}}
        try:
            self.deliveries += await node.publish(
                self.topic,
                message.data,
                wait=True,
                encoding=_ENCODING_NAMES[message.encoding],
                **arguments,
            )
            self.messages += 1
        except MessageTooLarge:
            self.too_large += 1
