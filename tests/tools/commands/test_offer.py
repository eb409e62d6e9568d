"""`covey offer`, `covey find`, and the agent's options for them."""

import asyncio
import json
import signal
import sys
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from covey.tools.commands.find import follow_changes
from covey.tools.main import run
from tests.lan.forking import python_process
from tests.tools.catalog.fakes import instance
from tests.tools.cli import covey_command, covey_environment, run_covey


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("offer Web 80", "lowercase letters"),
        ("offer web 80 --check ./script", "use --check-command"),
        ("offer web 80 -- no-such-program", "'no-such-program' was not found"),
        ("offer web 80 --address nas.local", "IP address"),
        ("offer web 80 --advertise http", "must look like _http._tcp"),
        ("offer web 80 --check-failures 0", "--check-failures"),
        ("agent --check-config", "needs --config"),
        ("find web --offers", "without NAME"),
        ("find web db", "needs --follow"),
        ("find web --follow --count 2", "--follow always reports JSON"),
        ("find --follow -- no-such-program -1", "'no-such-program' was not found"),
        ("find web --follow -- no-such-program -1", "'no-such-program' was not found"),
        ("agent --offer postgres", "NAME=PORT"),
        ("agent --offer web=70000", "from 1 to 65535"),
        ("agent --dns-domain lab.internal", "needs --dns"),
        ("agent --dns 8653 --dns-domain a..b", "such as lab.internal"),
    ],
)
def test_mistakes_get_advice(line, advice, capsys):
    assert run(line.split()) == 2
    assert advice in capsys.readouterr().err


@pytest.mark.integration
def test_the_exit_status_is_that_of_the_program(loopback):
    assert (
        run_covey("offer", "web", "80", "--interface", loopback, "--", "sh", "-c", "exit 7").returncode == 7
    )


SERVER = """
import os, signal, sys, time
for number in (signal.SIGHUP, signal.SIGTERM):
    signal.signal(number, lambda number, _: os.write(1, f"got {signal.Signals(number).name}\\n".encode()))
os.write(1, b"ready\\n")
while not os.path.exists(sys.argv[1]):
    time.sleep(0.05)
os.write(1, b"saved\\n")
"""
SLOW_START = """
import asyncio, runpy
async def start(*program, usual=asyncio.create_subprocess_exec, **options):
    process = await usual(*program, **options)
    await asyncio.sleep(program[0] != "/bin/sh")
    return process
asyncio.create_subprocess_exec = start
runpy.run_module("covey", run_name="__main__")
"""
"""Runs covey as on a busy machine, where the server is ready before covey knows that it has started."""
posix_only = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such signals")


@asynccontextmanager
async def offering(loopback, tmp_path, script, is_slow=False):
    """Run a server behind a shell script. It ignores signals, and ends once the file `done` exists."""
    program = ["sh", "-c", script, "-", sys.executable, "-c", SERVER, str(tmp_path / "done")]
    command = [sys.executable, "-P", "-c", SLOW_START] if is_slow else covey_command()
    command += ["offer", "web", "80", "--drain", "0", "--interface", loopback, "--", *program]
    try:
        async with (
            asyncio.timeout(60),
            python_process(command, covey_environment(), stdout=PIPE, stderr=PIPE) as offer,
        ):
            await offer.stdout.readuntil(b"ready")
            yield offer
    finally:
        (tmp_path / "done").touch()


@posix_only
@pytest.mark.integration
@pytest.mark.parametrize(
    ("script", "number", "status"),
    [('exec "$@"', "SIGTERM", 0), ('"$@"; true', "SIGTERM", 0), ('"$@"; true', "SIGKILL", -9)],
)
@pytest.mark.parametrize("is_slow", [False, True])
async def test_a_server_is_asked_to_stop_and_may_finish(loopback, tmp_path, script, number, status, is_slow):
    async with offering(loopback, tmp_path, script, is_slow) as offer:
        offer.send_signal(signal.Signals[number])
        await offer.stdout.readuntil(b"got SIGTERM")
        (tmp_path / "done").touch()
        assert b"saved" in await offer.stdout.read()
        assert await offer.wait() == status


@posix_only
@pytest.mark.integration
@pytest.mark.parametrize("is_slow", [False, True])
async def test_sighup_is_forwarded_and_only_a_second_signal_kills(loopback, tmp_path, is_slow):
    async with offering(loopback, tmp_path, 'exec "$@"', is_slow) as offer:
        for number in (signal.SIGHUP, signal.SIGTERM):
            offer.send_signal(number)
            await offer.stdout.readuntil(f"got {number.name}".encode())
        offer.send_signal(signal.SIGINT)
        assert b"killing" in await offer.stderr.read()
        assert await offer.wait() == 137


@posix_only
@pytest.mark.integration
async def test_a_script_that_fails_leaves_no_server_behind(loopback, tmp_path):
    script = f'"$@" & until [ -e {tmp_path}/fail ]; do sleep 0.1; done; exit 3'
    async with offering(loopback, tmp_path, script) as offer:
        (tmp_path / "fail").touch()
        await offer.stdout.readuntil(b"got SIGTERM")
        (tmp_path / "done").touch()
        assert await offer.wait() == 3


@pytest.mark.parametrize(
    ("text", "status", "message"),
    [
        (
            '[offer.web]\nport = 80\ncheck_failures = 3\ncheck_successes = 1\nadvertise = "_http._tcp"',
            0,
            "is valid",
        ),
        ("[offer.web]\nport = 80\nadvertise = true", 2, "offer.web.advertise"),
        ("[offer.web]\nport = 80\ncheck_failures = 0", 2, "offer.web.check_failures"),
        ("".join(f"offer.w{port}.port = {port}\n" for port in range(1, 300)), 2, "at most 256"),
        (None, 2, "No such file"),
    ],
    ids=["valid", "type", "value", "too many", "missing"],
)
def test_a_file_is_checked_without_a_node_or_its_secret(text, status, message, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("COVEY_TRUST", "secret")
    file = tmp_path / "agent.toml"
    if text is not None:
        file.write_text(text)
    assert run(["agent", "--config", str(file), "--check-config"]) == status
    assert message in capsys.readouterr().err


@pytest.mark.integration
async def test_the_run_after_a_failed_one_includes_the_missed_changes(capfd):
    async def follow(*_, **__):
        for ports in ([1], [2], [2, 3], [3]):
            yield [instance("web", "10.0.0.1", port) for port in ports]

    code = "import sys; print(text := input()); sys.exit(text.count('\"port\": 2') == 2 and '\"port\": 3' not in text)"
    await follow_changes(SimpleNamespace(follow=follow), "web", (), [sys.executable, "-c", code])
    output, errors = capfd.readouterr()
    runs = [json.loads(line) for line in output.splitlines()]
    changes = [[[entry["port"] for entry in change[key]] for key in ("added", "removed")] for change in runs]
    assert changes == [[[1], []], [[2], [1]], [[2, 3], [1]], [[], [2]]]
    assert errors.count("ended with status 1; it does not run again until the next change") == 1
