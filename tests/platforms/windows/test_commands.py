"""The command line on Windows, together with the one on Linux."""

import json
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path

import aiohttp
import pytest

import covey
from tests.lan.host import environment
from tests.lan.program import Program

TIMEOUT = 60.0
OPEN = ("--interface", "lo", "--mesh", "lab")
LINUX = (sys.executable,)

Start = Callable[..., Awaitable[Program]]


@pytest.fixture
async def start() -> AsyncIterator[Start]:
    """Start `covey` commands on either system, and stop them after the test."""
    started: list[Program] = []

    async def start_one(python: Sequence[str], *arguments: str) -> Program:
        program = await Program.start([*python, "-m", "covey"], arguments, environment())
        started.append(program)
        return program

    yield start_one
    for program in started:
        await program.close()


async def output(program: Program, status: int = 0) -> str:
    done = await program.finish(TIMEOUT)
    assert done.status == status, done.errors + done.output
    return done.output.replace("\r\n", "\n")


async def run_all(windows: Sequence[str], commands: Sequence[Sequence[str]]) -> str:
    """Return what commands print. One process runs them all, since it takes seconds to start."""
    code = "import json, sys; from covey.tools.main import run; sys.exit(any(map(run, json.load(sys.stdin))))"
    program = await Program.start([*windows, "-c"], [code], environment())
    try:
        done = await program.finish(TIMEOUT, json.dumps(commands))
    finally:
        await program.close()
    assert done.status == 0, done.errors + done.output
    return done.output.replace("\r\n", "\n")


async def test_keys_secrets_and_memberships_are_files(windows: Sequence[str], tmp_path: Path) -> None:
    authority, member = str(tmp_path / "lab.authority"), tmp_path / "member"
    commands = [
        ["secret", "new", str(tmp_path / "lab.secret")],
        ["keys", "new", str(tmp_path / "kitchen")],
        ["authority", "new", "lab", "--no-passphrase", "--dir", authority],
        ["join", "request", "--dir", str(member), "--name", "kitchen"],
        ["join", "approve", str(member / "request"), "--yes", "--authority", authority],
        ["authority", "list", "--authority", authority],
    ]
    assert "kitchen" in (await run_all(windows, commands)).splitlines()[-1]
    for file in (tmp_path / "lab.secret", tmp_path / "kitchen_secret", member / "key_secret"):
        file.chmod(0o600)  # Windows has no such modes
    assert covey.Secret.load(tmp_path / "lab.secret")
    assert covey.CurveKeys.load(tmp_path / "kitchen_secret")
    assert covey.Authority(member).mesh == "lab"


async def test_an_agent_reports_others_and_says_goodbye_on_ctrl_c(
    start: Start, windows: Sequence[str]
) -> None:
    linux = await start(LINUX, "agent", "--json", "--name", "lin", *OPEN)
    agent = await start(windows, "agent", "--json", "--name", "win", "--http", "5680", *OPEN)
    assert (await agent.read_json(TIMEOUT, event="entered"))["name"] == "lin"
    assert (await linux.read_json(TIMEOUT, event="entered"))["name"] == "win"
    # On a busy machine, an agent under wine can need more than the default 2 s to answer.
    peers = await output(await start(windows, "peers", "--json", "--wait", "8", *OPEN))
    assert {json.loads(line)["name"] for line in peers.splitlines()} == {"lin", "win"}
    async with aiohttp.ClientSession() as client, client.get("http://127.0.0.1:5680/metrics") as answer:
        assert "covey_" in await answer.text()
    agent.send_signal(signal.SIGINT)
    assert await agent.wait(TIMEOUT) == 0
    assert (await linux.read_json(event="exited", name="win"))["reason"] == "goodbye"


@pytest.mark.parametrize("is_reversed", [False, True], ids=["to Linux", "to Windows"])
async def test_messages_and_calls_reach_the_other_system(
    start: Start, windows: Sequence[str], is_reversed: bool
) -> None:
    here, there = (LINUX, windows) if is_reversed else (windows, LINUX)
    program = "import sys; print(sys.stdin.read().upper())"
    python = sys.executable if there is LINUX else there[-1]
    subscriber = await start(there, "sub", "temp/", "--count", "1", *OPEN)
    service = await start(there, "serve", "upper", *OPEN, "--", python, "-c", program)
    watcher = await start(LINUX, "agent", "--json", *OPEN)
    for _ in range(2):
        await watcher.read_json(TIMEOUT, event="entered")
    # A node enters before it offers its service, and the imports in between take seconds under Wine.
    caller = await start(here, "call", "upper", "hello", "--wait", "40", "--timeout", "40", *OPEN)
    assert await output(caller) == "HELLO\n"
    assert "by 1 node" in await output(
        await start(here, "pub", "temp/kitchen", "21.5", "--wait", "40", *OPEN)
    )
    assert await output(subscriber) == "temp/kitchen 21.5\n"
    service.kill()


async def test_the_listing_commands_and_the_demo_work(start: Start, windows: Sequence[str]) -> None:
    found = await output(await start(windows, "interfaces", "--json"))
    assert [json.loads(line)["address"] for line in found.splitlines()] == ["127.0.0.1", "::1"]
    async with covey.advertise("printer", "_ipp._tcp", 631, interfaces=["lo"]):
        services = await output(
            await start(windows, "browse", "_ipp._tcp", "--interface", "lo", "--wait", "5")
        )
        assert services.startswith("printer\t")
    await output(await start(windows, "demo", "--nodes", "2", "--seconds", "1"))


async def test_values_are_shown_recorded_and_played(
    start: Start, windows: Sequence[str], tmp_path: Path
) -> None:
    file = str(tmp_path / "lab.mcap")
    async with covey.Node("lin", mesh="lab", interface="lo") as node:
        await node.publish("temp/kitchen", 21.5, keep=True)
        recording = await start(windows, "record", "temp/", "--output", file, *OPEN)
        await node.wait_subscribed("temp/cellar", timeout=TIMEOUT)
        await node.publish("temp/cellar", 12.5)
        shown = await run_all(
            windows,
            [
                ["get", "temp/", *OPEN],
                ["top", "temp/", "--count", "2", *OPEN],
                ["doctor", "--wait", "1", *OPEN],
            ],
        )
        assert shown.startswith("temp/kitchen 21.5\n")
        assert "temp/cellar" in shown
        assert "Allow an app through firewall" in shown
        recording.send_signal(signal.SIGINT)
        assert (await output(recording)).startswith("2 messages")
        async with node.subscribe("again/") as played:
            await run_all(windows, [["play", file, "--rename", "temp/=again/", "--wait", "20", *OPEN]])
            assert [(await anext(aiter(played))).value for _ in range(2)] == [21.5, 12.5]
