import asyncio
import base64
import json
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from covey.tools.output import (
    LineWriter,
    data_fields,
    data_text,
    json_line,
    write_json,
    write_notice,
    write_progress,
)
from tests.marks import not_on_windows


@given(st.binary(max_size=64))
def test_any_payload_is_one_printable_line(data: bytes) -> None:
    assert data_text(data).isprintable()


@given(st.binary(max_size=64))
def test_every_payload_survives_json(data: bytes) -> None:
    fields = json.loads(json.dumps(data_fields(data)))
    if "data" in fields:
        assert fields["data"].encode() == data
    else:
        assert base64.b64decode(fields["data_base64"]) == data


def test_odd_bytes_show_as_escapes() -> None:
    assert data_text(b"21.5\xff\x00") == r"21.5\xff\x00"


def test_json_is_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    write_json({"event": "whisper", "data": "two\nlines, Küche"})
    assert capsys.readouterr().out == '{"event": "whisper", "data": "two\\nlines, Küche"}\n'


def test_nan_and_infinity_become_null(capsys: pytest.CaptureFixture[str]) -> None:
    write_json({"value": [float("nan"), float("-inf"), 1.5]})
    assert capsys.readouterr().out == '{"value": [null, null, 1.5]}\n'


@given(st.text(max_size=64))
def test_any_text_in_json_is_printable_and_round_trips(text: str) -> None:
    line = json_line({text: [text]})
    assert line.isprintable()
    assert json.loads(line) == {text: [text]}


@pytest.mark.parametrize(("columns", "width"), [(20, 19), (0, 79)])
@not_on_windows("Windows has no pseudo-terminals")
def test_progress_is_replaced_and_cleared_by_lines(
    monkeypatch: pytest.MonkeyPatch, columns: int, width: int
) -> None:
    import pty
    import termios

    terminal, inside = pty.openpty()
    with os.fdopen(terminal, "rb", buffering=0) as shown, os.fdopen(inside, "w") as stream:
        termios.tcsetwinsize(inside, (24, columns))
        monkeypatch.setattr(sys, "stderr", stream)
        for text in ("recording 9", "\x1b[2Jdone", "x" * 99):
            write_progress(text)
        write_notice("it is over")
        write_progress("")
        lines = ["recording 9", r"\x1b[2Jdone", "x" * width, " " * width, "covey: it is over", "\n"]
        output = b""
        while not output.endswith(b"\n"):  # the kernel delivers it in pieces
            output += shown.read(1000)
        assert output.decode() == "\r" + "\r".join(lines)


def test_progress_is_hidden_in_files_and_background_jobs(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    write_progress("1 of 9")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setattr("covey.tools.output.is_in_foreground", lambda _: False)
    write_progress("2 of 9")
    assert capfd.readouterr().err == ""


@contextmanager
def piped(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """Make standard output a pipe, and return its reading end."""
    reader, writer = os.pipe()
    with os.fdopen(writer, "w", encoding="utf-8") as output, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", output)
        yield reader
    with suppress(OSError):
        os.close(reader)


async def write_all(count: int) -> None:
    async with LineWriter() as output:
        for _ in range(count):
            await output.write("x" * 999)


def read_lines(descriptor: int, count: int) -> int:
    found = 0
    while found < count:
        found += os.read(descriptor, 1 << 16).count(b"\n")
    return found


async def test_a_reader_that_pauses_does_not_stop_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    with piped(monkeypatch) as reader:
        writing = asyncio.create_task(write_all(4000))
        done, _ = await asyncio.wait([writing], timeout=0.2)
        assert not done
        assert await asyncio.to_thread(read_lines, reader, 4000) == 4000
        await writing


async def test_a_reader_that_left_ends_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    async def write_and_wait() -> None:
        async with LineWriter() as output:
            await output.write("one")
            await asyncio.Event().wait()

    with piped(monkeypatch) as reader:
        os.close(reader)
        with pytest.raises(BrokenPipeError):
            await write_and_wait()


@pytest.mark.integration
async def test_an_interrupted_command_does_not_wait_for_its_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    with piped(monkeypatch):
        writing = asyncio.create_task(write_all(4000))
        await asyncio.wait([writing], timeout=0.1)
        writing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await writing


@pytest.mark.parametrize("is_loop_closed", [False, True])
@not_on_windows("it relies on how POSIX fails a write to a closed pipe")
def test_a_write_that_fails_after_the_writer_has_closed_is_ignored(monkeypatch, is_loop_closed):
    reading, writing = os.pipe()
    # The pipe starts full, so that the blocked write fails instead of returning a partial count.
    os.set_blocking(writing, False)
    os.write(writing, bytes(1 << 21))
    os.set_blocking(writing, True)
    others = set(threading.enumerate())

    def hang_up():
        (thread,) = (one for one in set(threading.enumerate()) - others if one.name == "print")
        os.close(reading)
        thread.join()

    async def command():
        with suppress(TimeoutError):
            async with LineWriter() as writer, asyncio.timeout(0):
                await writer.write("blocked")
                await asyncio.Future()
        if not is_loop_closed:
            hang_up()
            await asyncio.sleep(0)
        return asyncio.current_task().cancelling()

    with os.fdopen(writing, "w") as output, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", output)
        assert asyncio.run(command()) == 0
        if is_loop_closed:
            hang_up()


@pytest.mark.parametrize("is_last", [False, True])
async def test_a_write_error_is_raised_even_for_the_last_line(monkeypatch, is_last):
    reading, writing = os.pipe()
    os.close(reading)

    async def command():
        async with LineWriter() as writer:
            await writer.write("line")
            if not is_last:
                await asyncio.Future()

    with os.fdopen(writing, "w") as output, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", output)
        with pytest.raises(BrokenPipeError):
            await command()
    assert asyncio.current_task().cancelling() == 0
