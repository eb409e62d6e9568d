"""`covey serve`: the program that answers a call."""

import asyncio
import os
import signal
from pathlib import Path

import numpy
import pytest

from covey import Call, ServiceError
from covey.mesh.values.codec import encode_value
from covey.tools.commands.serve import program_handler, run
from tests.tools.fakes import peer
from tests.waiting import until

pytestmark = pytest.mark.integration


def call(data=b""):
    return Call(peer(), "service", data)


def is_running(pid):
    return Path(f"/proc/{pid}/exe").exists()  # A zombie has none.


@pytest.mark.parametrize(
    ("data", "newline", "size"), [(b"job", False, 3), (b"job", True, 4), (b"job\n", True, 4), (b"", True, 1)]
)
async def test_a_newline_is_added_only_on_request(data, newline, size):
    assert int(await run(("wc", "-c"), call(data), newline=newline)) == size


async def test_the_caller_gets_the_end_of_standard_error(capfd):
    with pytest.raises(ServiceError) as caught:
        await run(("sh", "-c", "seq 100000 >&2; exit 3"), call())
    assert caught.value.reason.startswith("its program ended with status 3\n")
    assert caught.value.reason.endswith("\n99999\n100000")
    assert len(caught.value.reason) < 5000
    assert capfd.readouterr().err.startswith("1\n2\n")


@pytest.mark.parametrize("background", ["exec sleep 300", "while echo; do sleep 0.01; done"])
async def test_a_program_may_leave_a_process_that_has_its_pipes(tmp_path, background):
    file = tmp_path / "pid"
    script = f"exec 3<&0; ({background}) <&3 & echo $! > {file}; yes . | head -n 500000"
    answer = await run(("sh", "-c", script), call(bytes(1 << 20)))
    pid = int(await asyncio.to_thread(file.read_text))
    try:
        assert answer.count(b".") == 500_000
        await asyncio.sleep(0.1)
        assert is_running(pid)
    finally:
        os.killpg(os.getpgid(pid), signal.SIGKILL)


async def test_cancelling_kills_the_whole_process_group(tmp_path):
    file = tmp_path / "pid"
    running = asyncio.create_task(run(("sh", "-c", f"sleep 300 & echo $! > {file}; wait"), call()))
    pid = await until(lambda: file.exists() and file.read_text().strip())
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    await until(lambda: not is_running(pid))


async def test_endless_output_fails_at_the_size_limit(monkeypatch):
    monkeypatch.setattr("covey.tools.commands.serve.MAX_FRAME_SIZE", 100_000)
    assert len(await run(("sh", "-c", "head -c 100000 /dev/zero; echo"), call())) == 100_000
    with pytest.raises(ServiceError, match="printed more than 100000 bytes"):
        await run(("yes",), call())


async def test_a_program_that_cannot_start_fails_the_call(tmp_path):
    with pytest.raises(ServiceError, match="cannot start"):
        await run((str(tmp_path / "missing"),), call())


async def test_a_request_without_a_json_form_fails():
    encoding, data = encode_value(numpy.zeros((1080, 1920, 3), "u1"), None)
    with pytest.raises(ServiceError, match="the request cannot be passed to its program: no JSON form"):
        await run(("cat",), Call(peer(), "service", bytes(data), encoding))


async def test_a_stream_has_each_line_at_once_and_its_end_kills_the_program():
    lines = program_handler(("sh", "-c", "echo $$; sleep 300"), stream=True, as_json=False)(call())
    pid = int(await anext(lines))
    assert is_running(pid)
    await lines.aclose()
    assert not is_running(pid)
