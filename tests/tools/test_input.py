import asyncio
import errno
import os
import random
from pathlib import Path

import pytest

from covey.errors import InvalidValue, MessageTooLarge
from covey.tools.input import lines_from
from tests.marks import not_on_windows


@pytest.mark.parametrize(
    ("data", "lines"),
    [
        (b"", []),
        (b"one", [b"one"]),
        (b"one\n", [b"one"]),
        (b"one\r\n\ntwo\xff\nthree", [b"one", b"", b"two\xff", b"three"]),
        (b"\xef\xbb\xbfone\r\n\xef\xbb\xbftwo", [b"one", b"\xef\xbb\xbftwo"]),
        (b"\xef\xbb\xbf", []),
        (b"\xef\xbb\xbfone", [b"one"]),
        (b"one\n\xff\xfe\r\r\ntwo\r", [b"one", b"\xff\xfe\r", b"two\r"]),
        (b"K\xfcche.txt\n", [b"K\xfcche.txt"]),
        (b"\x01\xfc\r\n\x81\r\n", [b"\x01\xfc", b"\x81"]),
        (b"K\xfcche 21 \xb0C", [b"K\xfcche 21 \xb0C"]),
        (b"\xfc\xe9a", [b"\xfc\xe9a"]),
        (b"one\nK\xfcche", [b"one", b"K\xfcche"]),
        (b"a\r\0\n\0b\n", [b"a\r\0", b"\0b"]),
        (b"x" * 200_000 + b"\ny\n", [b"x" * 200_000, b"y"]),
    ],
)
async def test_lines_of_a_file(tmp_path: Path, data: bytes, lines: list[bytes]) -> None:
    path = tmp_path / "input"
    path.write_bytes(data)
    with path.open() as file:
        assert [line async for line in lines_from(file)] == lines


@pytest.fixture(params=[1, 3, 1000], ids="chunks of {}".format)
def read(request, tmp_path, monkeypatch):
    async def read(data):
        chunks = [data[start : start + request.param] for start in range(0, len(data), request.param)]
        monkeypatch.setattr("covey.tools.input._chunks", lambda source: iter(chunks))
        with (tmp_path / "input").open("w+") as file:
            return [line async for line in lines_from(file)]

    return read


@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf"])
@pytest.mark.parametrize("end", [b"\n", b"\r\n"])
async def test_the_bytes_of_a_line_are_unchanged(read, mark, end):
    generator = random.Random(1)
    lines = [generator.randbytes(size).translate(None, b"\r\n") for size in range(20, 0, -1)]
    assert await read(mark + end.join(lines)) == lines


@pytest.mark.parametrize("text", ["\ufeffKüche", "\ufeffKüche\r\ntwo\r\n"])
@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
async def test_utf_16_is_refused_by_name(read, text, encoding):
    with pytest.raises(InvalidValue, match="UTF-16"):
        await read(text.encode(encoding))


async def test_lines_of_a_pipe_come_as_they_are_written() -> None:
    reader, writer = os.pipe()
    with os.fdopen(reader) as stream:
        lines = lines_from(stream)
        os.write(writer, b"one\ntw")
        assert await anext(lines) == b"one"
        os.write(writer, b"o\n")
        assert await anext(lines) == b"two"
        os.close(writer)
        assert [line async for line in lines] == []


async def test_a_line_that_no_node_would_accept_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("covey.tools.input._MAX_LINE_BYTES", 1000)
    path = tmp_path / "input"
    path.write_bytes(b"short\n" + b"x" * 2000)
    with path.open() as file:
        lines = lines_from(file)
        assert await anext(lines) == b"short"
        with pytest.raises(MessageTooLarge, match="at most 1000"):
            await anext(lines)


async def test_a_read_error_is_not_taken_for_the_end(tmp_path, monkeypatch):
    def chunks(source):
        yield b"one\ntw"
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr("covey.tools.input._chunks", chunks)
    with (tmp_path / "input").open("w+") as file:
        lines = lines_from(file)
        assert await anext(lines) == b"one"
        with pytest.raises(InvalidValue, match=r"cannot be read.*Input/output error"):
            await anext(lines)


@not_on_windows("Windows cannot wait for a pipe with select")
async def test_a_pause_in_a_non_blocking_pipe_is_not_taken_for_the_end():
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    with os.fdopen(reader) as stream:
        loop = asyncio.get_running_loop()
        loop.call_later(0.05, os.write, writer, b"late\n")
        loop.call_later(0.1, os.close, writer)
        assert [line async for line in lines_from(stream)] == [b"late"]
