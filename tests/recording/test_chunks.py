"""Collecting messages into the chunks of a recording."""

import tracemalloc
from uuid import uuid4

from covey.mesh.peer import Peer
from covey.mesh.topics.message import TopicMessage
from covey.mesh.topics.properties import encode_properties
from covey.mesh.topics.state.marks import origin_mark
from covey.recording.chunks import Channels, ChunkBuilder


def test_reserved_properties_that_differ_in_each_message_take_no_lasting_memory():
    builder = ChunkBuilder(Channels())
    broker = Peer(uuid4(), "broker", "")

    def record(seconds):
        marks = (encode_properties({"unit": "C", **origin_mark(second)}) for second in seconds)
        builder.add((TopicMessage("temp", b"21", broker, 1, _properties=mark) for mark in marks), 1)
        builder.take()

    tracemalloc.start()
    try:
        record(range(5000))  # This fills the bounded caches.
        before, _ = tracemalloc.get_traced_memory()
        record(range(5000, 10_000))
        after, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert after - before < 300_000
