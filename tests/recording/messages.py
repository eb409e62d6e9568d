"""Messages and files for the tests of recordings."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from covey.mesh.topics.message import TopicMessage
from covey.mesh.values.codec import encode_value
from covey.recording.chunks import Channels, ChunkBuilder
from covey.recording.mcap_file import McapFile
from tests.tools.fakes import peer

__all__ = ["BEGIN", "message", "write"]

BEGIN = 1_700_000_000
"""Unix time at which the messages were published."""


def message(topic: str, value: object, number: int = 0, **more: Any) -> TopicMessage[Any]:
    """Return a message that was published `number` seconds after the first."""
    encoding, data = encode_value(value)
    fields = {"sender": peer(), "shift": (BEGIN + number) * 10**9, "encoding": encoding, **more}
    return TopicMessage(topic, data, **fields)


def write(path: Path, messages: Iterable[TopicMessage[Any]]) -> Path:
    """Write messages into a new file, each received a millisecond after it was published."""
    channels = Channels()
    file, builder = McapFile(path, channels), ChunkBuilder(channels)
    for message in messages:
        builder.add(iter([message]), int(message.sent * 1e9) + 1_000_000)
    file.append(builder.take())
    file.close()
    return path
