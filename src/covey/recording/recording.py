"""Reading recordings: `covey.open_recording`."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from uuid import UUID

import msgspec

from covey.errors import CoveyError, InvalidValue
from covey.mesh.peer import Peer
from covey.mesh.topics.message import TopicMessage, fields_for
from covey.mesh.topics.pattern import TopicPattern
from covey.mesh.topics.properties import Attributes
from covey.mesh.topics.values import Encoding

from .bag import RecordedFile, files_of
from .compression import ZSTD_MAGIC, decompress_message, decompressed
from .formats import KEPT, MISSED_TOPIC, RAW, Damage, name_of, unpack
from .table import table_of

if TYPE_CHECKING:
    import numpy
    from mcap.records import Channel

    from .mcap_reader import McapReader

_log = logging.getLogger(__name__)
_AT_ONCE, _BYTES_AT_ONCE = 1000, 8 << 20
"""Maximum number of messages, and of bytes, read at a time."""
_LATE = int(0.2e9)
"""Nanoseconds by which messages may arrive later than the fastest ones. After more, a value was kept or a clock set."""
_NEVER = 1 << 65
"""More than the largest time."""
_ENCODINGS = {"json": Encoding.JSON, "msgpack": Encoding.MSGPACK, "text/plain": Encoding.TEXT}
"""For messages that other programs recorded."""


class Recorded(NamedTuple):
    """A message with its time of publication, by the clock of the recorder; of arrival if it was kept before."""

    time: int
    """In Unix nanoseconds."""
    message: TopicMessage[Any]


_MAX_MAGIC_LENGTH = 16
_OTHERS = {
    b"SQLite format 3": "a bag of ROS 2 with the format SQLite; `ros2 bag convert` makes MCAP files of it",
    b"#ROSBAG V": "a bag of ROS 1; `mcap convert` makes an MCAP file of it",
}
"""Recordings with other formats, by how they begin."""


class Recording:
    """The messages of a recording in order of arrival. Each `for` or `async for` begins at the start.

    Args:
        paths: the paths of its files, or of folders.

    Attributes:
        missed: number of messages that were lost while recording, up to the position of the last read. Losses after
            the last message are only counted here, others also in `message.missed`.

    Raises:
        InvalidValue: while reading, if a file is not a recording; if it was cut or damaged, after all messages that can
            be read.
        OSError: while reading, if a file cannot be read.
    """

    def __init__(self, paths: Sequence[str | os.PathLike[str]]) -> None:
        self.paths = paths
        self.missed = 0

    def __repr__(self) -> str:
        return f"open_recording({', '.join(repr(os.fspath(path)) for path in self.paths)})"

    def __iter__(self) -> Iterator[TopicMessage[Any]]:
        return (one.message for one in self.read())

    async def __aiter__(self) -> AsyncIterator[TopicMessage[Any]]:
        async for one in self.read_ahead():
            yield one.message

    def span(self) -> tuple[int, int]:
        """Return the arrival times of the first and the last message, in Unix nanoseconds.

        The last one is 0 if only reading everything would tell, as in files without an index.

        Raises:
            InvalidValue: no file can be read.
        """
        begins: list[int] = []
        ends: list[int] = []
        problems: list[InvalidValue] = []
        for file in self._files():
            try:
                with _opened(file, lambda _channel: True) as reader:
                    for received, *_ in reader.messages():
                        begins.append(received)
                        ends.append(reader.end)
                        break
            except InvalidValue as problem:
                problems.append(problem)
        if problems and not begins:
            raise problems[0]
        return min(begins, default=0), max(ends, default=0) if all(ends) else 0

    def read(
        self, patterns: Sequence[str] = (), begin: int | None = None, end: int | None = None
    ) -> Iterator[Recorded]:
        """Return messages with their times.

        Args:
            patterns: patterns of the topics, as for `subscribe`; none for all.
            begin: skip messages received before this time, in Unix nanoseconds.
            end: skip messages received at this time or later.
        """
        wanted = [TopicPattern(one) for one in patterns]
        return self._read(
            lambda topic: not wanted or any(one.fits(topic.encode()) for one in wanted), begin, end
        )

    def _files(self) -> list[RecordedFile]:
        return [file for path in self.paths for file in files_of(path)]

    def _read(
        self, is_wanted: Callable[[str], bool], begin: int | None = None, end: int | None = None
    ) -> Iterator[Recorded]:
        self.missed = 0
        newest: dict[tuple[str, UUID], list[int]] = {}
        problems: list[str] = []
        for file in self._files():

            def open_channel(channel: Channel, file: RecordedFile = file) -> _ChannelSource | None:
                source = _ChannelSource(channel, newest, are_compressed=file.has_compressed_messages)
                return source if source.reports_losses or is_wanted(channel.topic) else None

            missed = 0
            try:
                with _opened(file, open_channel) as reader:
                    for received, published, source, data in reader.messages(
                        begin or 0, inf if end is None else end
                    ):
                        if source.reports_losses:
                            missed += (count := _missed(data, is_wanted))
                            self.missed += count
                        elif published != source.repeated:
                            yield source.read(received, published, data, missed)
                            missed = 0
            except InvalidValue as problem:
                problems.append(str(problem))
        if problems:
            raise InvalidValue("; ".join(dict.fromkeys(problems)))

    async def read_ahead(self, *arguments: Any) -> AsyncIterator[Recorded]:
        """Yield the same as `read`, but read in a thread while the caller uses earlier messages."""
        messages = self.read(*arguments)
        errors: list[Exception] = []
        following = asyncio.ensure_future(asyncio.to_thread(_some, messages, errors))
        try:
            while some := await following:
                following = asyncio.ensure_future(asyncio.to_thread(_some, messages, errors))
                for one in some:
                    yield one
            if errors:
                raise errors[0]
        finally:
            await asyncio.wait([following])
            await asyncio.to_thread(messages.close)  # type: ignore[attr-defined]  # a generator

    def to_table(self, topic: str) -> numpy.ndarray[Any, Any]:
        """Return the messages of a topic as a structured numpy array, which `pandas.DataFrame` also accepts.

        It has the columns `time` (of publication, UTC), `sender`, and one for each field of the values: `position.x`
        for a nested field, `value` for values without fields. Missing fields are NaN or None. If `topic` is a pattern
        with stars, as for `subscribe`, there is also a column `topic`. Of a damaged recording, the table has the
        messages that can be read, and the damage is logged.

        Raises:
            InvalidValue: a value is invalid, or nothing can be read.
        """
        pattern = TopicPattern(topic)

        def is_wanted(one: str) -> bool:
            return one == topic if pattern.is_prefix else pattern.fits(one.encode())

        return table_of(self._readable(is_wanted), with_topics=not pattern.is_prefix)

    def _readable(self, is_wanted: Callable[[str], bool]) -> Iterator[TopicMessage[Any]]:
        """Yield messages; log a damage that comes after some of them."""
        count = 0
        try:
            for _, message in self._read(is_wanted):
                count += 1
                yield message
        except InvalidValue as error:
            if not count:
                raise
            _log.warning("%s; the table has the %d messages that can be read", error, count)


class _Messages(Recording):
    """Messages that a node received, with the methods of a recording."""

    def __init__(self, messages: Iterable[TopicMessage[Any]]) -> None:
        super().__init__(())
        self._messages = list(messages)

    def __repr__(self) -> str:
        return f"open_recording(<{len(self._messages)} messages>)"

    def _read(
        self, is_wanted: Callable[[str], bool], begin: int | None = None, end: int | None = None
    ) -> Iterator[Recorded]:
        self.missed = 0
        for message in self._messages:
            sent = max(0, int(message.sent * 1e9))
            if is_wanted(message.topic) and (begin or 0) <= sent < (inf if end is None else end):
                self.missed += message.missed
                yield Recorded(sent, message)


def open_recording(*paths: str | os.PathLike[str] | Iterable[TopicMessage[Any]]) -> Recording:
    """Return the messages of a recording by `covey record`, of another MCAP file, or of a bag of ROS 2.

    Args:
        paths: the path of its file or folder, or of several consecutive files. Messages can stand in its place, such
            as those that `node.get(topic, since=...)` returns.
    """
    if not paths:
        raise TypeError("open_recording needs the path of a file")
    if isinstance(paths[0], (str, bytes, os.PathLike)):
        return Recording(cast("Sequence[str]", paths))
    return _Messages(paths[0])


class _ChannelSource:
    """The common properties of all messages of a channel.

    Args:
        channel: its record in the file.
        newest: for each topic and publisher a list with the time of publication of the last message that was read.
        are_compressed: whether each message is compressed by itself.

    Attributes:
        reports_losses: whether the messages are records about lost messages.
        repeated: time of publication of a kept value that the previous file has, too; -1 for none.
    """

    def __init__(
        self, channel: Channel, newest: dict[tuple[str, UUID], list[int]], *, are_compressed: bool
    ) -> None:
        about = channel.metadata
        self.reports_losses = channel.topic == MISSED_TOPIC and not about
        self._form, self._encoding = RAW, _ENCODINGS.get(channel.message_encoding, Encoding.BYTES)
        name, form = about.get("covey-encoding", "").upper(), about.get("covey-form", RAW)
        # A program that encodes the messages in another way may have copied the metadata.
        if name in Encoding.__members__ and channel.message_encoding == name_of(form, Encoding[name]):
            self._form, self._encoding = form, Encoding[name]
        self._are_compressed = are_compressed
        try:
            uuid = UUID(about.get("covey-uuid", ""))
        except ValueError:
            uuid = UUID(int=0)
        sender = Peer(uuid, about.get("covey-sender", ""), about.get("covey-endpoint", ""))
        self._common = channel.topic, sender, KEPT in about, "covey-stored" in about
        self._more = fields_for(_attributes(about))
        self._newest = newest.setdefault((channel.topic, uuid), [-1])
        self.repeated = self._newest[0] if KEPT in about else -1
        self._has_clock = bool(uuid.int)
        self._delay = _NEVER
        """Shortest time from publication to arrival. It contains the difference between the clocks."""

    def read(self, received: int, published: int, content: bytes, missed: int) -> Recorded:
        """Return a message with its time of publication by the clock of the recorder.

        So messages that arrived together get their intervals back, also if a clock was set meanwhile.
        """
        self._newest[0] = published
        time = received
        if published and self._has_clock:
            delay = received - published
            if not self._delay <= delay < self._delay + _LATE:
                self._delay = delay
            time = published + self._delay
        topic, sender, kept, stored = self._common
        if self._are_compressed:
            try:
                content = decompress_message(content)
            except ValueError as error:
                raise Damage(f"a message on {topic!r} cannot be decompressed: {error}") from error
        encoding = self._encoding
        if self._form != RAW:
            try:
                content = unpack(self._form, encoding, content)
            except InvalidValue:  # another program has changed the message: it is what the file says
                encoding = Encoding.JSON
        return Recorded(
            time,
            TopicMessage(topic, content, sender, 0, published, encoding, kept, stored, missed, **self._more),
        )


def _attributes(about: dict[str, str]) -> Attributes:
    """Return the attributes of a channel's messages, without those that another program has damaged."""
    attributes = Attributes()
    for field in msgspec.structs.fields(Attributes):
        if (text := about.get(f"covey-{field.name}")) is not None:
            with suppress(msgspec.MsgspecError, CoveyError, TypeError):
                value = msgspec.json.decode(text, type=field.type)
                extended = msgspec.structs.replace(attributes, **{field.name: value})
                extended.encode()  # This checks the limits.
                attributes = extended
    return attributes


@contextmanager
def _opened(file: RecordedFile, open_channel: Callable[[Channel], Any]) -> Iterator[McapReader[Any]]:
    """Open a file. If it is damaged, the block ends with `InvalidValue`."""
    path = file.path
    if file.is_listed and not os.path.exists(path):
        raise InvalidValue(f"{path} is missing")
    try:
        from .mcap_reader import McapReader
    except ImportError:
        raise InvalidValue("recordings need the package mcap: pip install 'covey[record]'") from None
    reader = None
    with open(path, "rb") as stream:
        if not stream.seekable():
            raise InvalidValue(f"{path} can only be read once; copy it into a file first")
        begin = stream.read(_MAX_MAGIC_LENGTH)
        is_compressed = begin.startswith(ZSTD_MAGIC)
        stream.seek(0)
        for magic, what in _OTHERS.items():
            if begin.startswith(magic):
                raise InvalidValue(f"{path} is {what}")
        try:
            reader = McapReader(decompressed(stream) if is_compressed else stream, open_channel)
            yield reader
        except Damage as damage:
            what = "is damaged" if reader else "is not a recording, or is damaged"
            raise InvalidValue(f"{path} {what} ({damage})") from damage


def _some(messages: Iterator[Recorded], errors: list[Exception]) -> list[Recorded]:
    """Return the next messages, up to the limits; add the error that ended them to a list."""
    some: list[Recorded] = []
    size = 0
    try:
        for one in messages:
            some.append(one)
            size += len(one.message.data)
            if len(some) >= _AT_ONCE or size >= _BYTES_AT_ONCE:
                break
    except (InvalidValue, OSError) as error:
        errors.append(error)
    return some


def _missed(content: bytes, is_wanted: Callable[[str], bool]) -> int:
    """Return the number of lost messages from a record about them; 0 if it is about an unwanted topic."""
    try:
        note = msgspec.json.decode(content, type=_Missed)
    except msgspec.DecodeError:
        return 0
    return note.count if not note.topic or is_wanted(note.topic) else 0


class _Missed(msgspec.Struct):
    count: int = 0
    topic: str = ""
