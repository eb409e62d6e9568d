from __future__ import annotations

import os
from pathlib import Path

import pytest

from covey.errors import MessageTooLarge
from covey.tools.input import lines_from


@pytest.mark.parametrize(
    ("data", "lines"),
    [
        (b"", []),
        (b"one", [b"one"]),
        (b"one\n", [b"one"]),
        (b"one\r\n\ntwo\xff\nthree", [b"one", b"", b"two\xff", b"three"]),
        (b"\xef\xbb\xbfone\r\n\xef\xbb\xbftwo", [b"one", b"\xef\xbb\xbftwo"]),
        (b"\xff\xfe\n", [b"\xff\xfe"]),
        (b"\xff\xfe\x00\x01\nab\n", [b"\xff\xfe\x00\x01", b"ab"]),
        (b"K\xfcche.txt\n", [b"K\xfcche.txt"]),
        (b"\x01\xfc\r\n\x81\r\n", [b"\x01\xfc", b"\x81"]),
        (b"K\xfcche 21 \xb0C", ["Küche 21 °C".encode()]),
        (b"\xfc\xe9a", [b"\xfc\xe9a"]),
        (b"one\nK\xfcche", [b"one", b"K\xfcche"]),
        (b"a\r\0\n\0b\n", [b"a\r\0", b"\0b"]),
        ("\ufeffKüche".encode("utf-16-le"), ["Küche".encode()]),
        ("\ufeffKüche\ntwo".encode("utf-16-le"), ["Küche".encode(), b"two"]),
        ("\ufeffKüche\ntwo\n".encode("utf-16-be"), ["Küche".encode(), b"two"]),
        (b"x" * 200_000 + b"\ny\n", [b"x" * 200_000, b"y"]),
    ],
)
async def test_lines_of_a_file(tmp_path: Path, data: bytes, lines: list[bytes]) -> None:
    path = tmp_path / "input"
    path.write_bytes(data)
    with path.open() as file:
        assert [line async for line in lines_from(file)] == lines


@pytest.mark.parametrize("chunk_size", [1, 3, 1000])
@pytest.mark.parametrize("end", ["", "\r\n"])
@pytest.mark.parametrize(
    ("encoding", "bom"),
    [("utf-8", True), ("utf-16-le", True), ("utf-16-le", False), ("utf-16-be", True), ("cp1252", False)],
)
async def test_text_from_windows_becomes_utf_8(tmp_path, monkeypatch, encoding, bom, end, chunk_size):
    lines = ["Küche 21 °C", "", "5 €\tcafé"] + (["上 🐦"] if encoding != "cp1252" else [])
    data = (("\ufeff" if bom else "") + "\r\n".join(lines) + end).encode(encoding)
    chunks = [data[start : start + chunk_size] for start in range(0, len(data), chunk_size)]
    monkeypatch.setattr("covey.tools.input._chunks", lambda source: iter(chunks))
    with (tmp_path / "input").open("w+") as file:
        assert [line.decode() async for line in lines_from(file)] == lines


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
