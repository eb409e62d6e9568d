import random
import tempfile
from functools import cache
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from mcap.opcode import Opcode
from mcap.writer import CompressionType, IndexType, Writer

from covey.recording.mcap_reader import CorruptFile, McapReader
from tests.recording.messages import message, write

Message = tuple[int, int, str, bytes]
BEGIN = 10**18
FORMS: dict[str, dict[str, Any]] = {
    "zstd": {"compression": CompressionType.ZSTD},
    "lz4": {"compression": CompressionType.LZ4},
    "not compressed": {"compression": CompressionType.NONE},
    "without an index": {"index_types": IndexType.NONE},
    "without channels in the index": {"repeat_channels": False},
    "without chunks": {"use_chunking": False, "enable_data_crcs": True},
}


def messages() -> list[Message]:
    """Return messages of several topics in order of their arrival."""
    rng = random.Random(1)
    return [(BEGIN + number, BEGIN, f"a/{number % 5}", b"x" * rng.randrange(99)) for number in range(300)]


def written(form: str, source: list[Message]) -> bytes:
    """Return a file with these messages, written by the mcap package."""
    file = BytesIO()
    writer = Writer(file, chunk_size=2000, **FORMS[form])
    writer.start()
    channels: dict[str, int] = {}
    for received, published, topic, data in source:
        if topic not in channels:
            channels[topic] = writer.register_channel(topic, "json", 0)
        writer.add_message(channels[topic], received, data, published)
    writer.finish()
    return file.getvalue()


@cache
def sample(form: str) -> bytes:
    """Return a whole file."""
    if form in FORMS:
        return written(form, messages())
    with tempfile.TemporaryDirectory() as folder:
        source = [message(f"a/{number % 5}", {"x": number}, number) for number in range(300)]
        return write(Path(folder, "run.mcap"), source).read_bytes()


def read(content: bytes, begin: int = 0, end: int = 2 * BEGIN) -> tuple[list[Message], str]:
    """Return the messages of a file, and the reason if it is truncated."""
    found: list[Message] = []
    try:
        for row in McapReader(BytesIO(content), lambda channel: channel.topic).messages(begin, end):
            found.append(row)  # noqa: PERF402 - those before an error count
    except CorruptFile as damage:
        return found, str(damage)
    return found, ""


@pytest.mark.parametrize("form", FORMS)
def test_messages_are_read_in_the_order_of_their_arrival(form: str) -> None:
    expected = messages()
    assert read(sample(form)) == (expected, "")
    by_topic = written(form, sorted(expected, key=lambda record: record[2]))
    assert read(by_topic) == (expected, "")
    assert read(by_topic, BEGIN + 50, BEGIN + 90) == (expected[50:90], "")


@given(st.sampled_from([*FORMS, "covey"]), st.floats(0, 1, exclude_max=True))
def test_a_truncated_file_yields_earlier_messages_and_an_error(form: str, part: float) -> None:
    content = sample(form)
    whole, _ = read(content)
    found, problem = read(content[: int(len(content) * part)])
    assert found == whole[: len(found)]
    assert "byte" in problem or "begin" in problem


@given(st.sampled_from([*FORMS, "covey"]), st.floats(0, 1, exclude_max=True), st.binary(min_size=1))
def test_corruption_is_never_silent(form: str, part: float, garbage: bytes) -> None:
    content = sample(form)
    whole, _ = read(content)
    at = int(len(content) * part)
    found, problem = read(content[:at] + garbage + content[at + len(garbage) :])
    if form != "without chunks":  # whose checksum is at the end
        assert found == whole[: len(found)]
    assert found == whole or problem


@pytest.mark.parametrize("kind", [0x02, 0x07, 0x0F, 0x46])
def test_a_chunk_with_a_corrupt_opcode_is_reported_missing(kind: int) -> None:
    content = bytearray(sample("without channels in the index"))
    chunk = content.index(b"zstd", content.index(b"zstd") + 4) - 41  # the second one
    assert content[chunk] == Opcode.CHUNK
    content[chunk] = kind
    found, problem = read(bytes(content))
    assert len(found) < 300
    assert "byte" in problem


def test_the_rest_of_a_truncated_chunk_is_read() -> None:
    content = sample("covey")
    found, problem = read(content[: len(content) // 2])
    assert 50 < len(found) < 300
    assert problem == "the record at byte 30 is truncated"


@pytest.mark.integration
def test_a_file_without_chunks_is_not_read_into_memory(tmp_path: Path) -> None:
    path = tmp_path / "run.mcap"
    path.write_bytes(
        written("without chunks", [(BEGIN + number, BEGIN, "a", bytes(1 << 20)) for number in range(60)])
    )
    with path.open("rb") as stream:
        assert next(McapReader(stream, lambda _: True).messages())[0] == BEGIN
        assert stream.tell() < 20 << 20


def test_a_chunk_that_claims_to_be_huge_is_refused() -> None:
    content = bytearray(sample("zstd"))
    at = content.index(b"zstd") - 16  # the uncompressed size of the first chunk
    content[at : at + 8] = (1 << 40).to_bytes(8, "little")
    assert read(bytes(content)) == ([], f"the record at byte {at - 25} exceeds 1024 MiB")
