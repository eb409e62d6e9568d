"""Scripts find the same JSON fields, exit statuses and HTTP routes. Every command runs as a user would run it."""

import asyncio
import json
import shutil
import signal
import socket
import time
from functools import partial
from pathlib import Path

import aiohttp
import pytest

import covey
from tests.lan.program import Program
from tests.ports import free_port
from tests.tools.cli import covey_command, covey_environment
from tests.waiting import until

pytestmark = pytest.mark.integration

FIELDS = json.loads(Path(__file__).with_name("json_fields.json").read_text("utf-8"))
"""The fields of each kind of output. A dot separates a field from one inside it."""
MESH = "--interface lo --mesh stable --trust open"


def field_names(value, prefix=""):
    if isinstance(value, list):
        return {name for item in value for name in field_names(item, prefix)}
    if not isinstance(value, dict):
        return set()
    inner = (field_names(item, f"{prefix}{name}.") for name, item in value.items())
    return {f"{prefix}{name}" for name in value}.union(*inner)


def missing_fields(kind, value):
    return set(FIELDS[kind].split()) - field_names(value)


def check_fields(kind, value):
    assert missing_fields(kind, value) == set(), kind


async def wait_for_fields(kind, fetch):
    """Check output that shows what is known at the moment, which on a busy machine may be too little at first."""
    deadline = time.monotonic() + 120
    while missing_fields(kind, value := await fetch()) and time.monotonic() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    check_fields(kind, value)


class Shell:
    def __init__(self):
        self.programs = []

    async def start(self, line):
        program = await Program.start_python(covey_command(*line.split()), covey_environment())
        self.programs.append(program)
        return program

    async def run(self, line, status=0, text=""):
        done = await (await self.start(line)).finish(120, text)
        assert done.status == status, f"covey {line}: {done.errors}"
        return done.output

    async def read(self, command, arguments="", status=0, text=""):
        """Run a command with `--json`, and return its lines."""
        output = await self.run(f"{command} --json {arguments}", status, text)
        return [json.loads(line) for line in output.splitlines()]

    async def check(self, command, arguments="", *, status=0, text="", kind=None):
        """Run a command with `--json`, check its fields, and return its last line."""
        lines = await self.read(command, arguments, status, text)
        check_fields(kind or command, lines)
        return lines[-1]


@pytest.fixture
async def shell(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shell = Shell()
    yield shell
    for program in shell.programs:
        await program.close()


@pytest.fixture
async def node():
    """A peer with a kept value, a service and an offered port."""
    async with covey.Node("kitchen", mesh="stable", trust="open", interface="lo") as node:
        await node.publish("temp/kitchen", 21.5, keep=True, properties={"unit": "°C"})
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = server.getsockname()[1]
            async with node.serve("upper", lambda call: call.data.upper()), node.offer("web", port):
                yield node


async def stop(program):
    program.terminate()
    assert await program.wait() == 0


async def test_commands_for_keys(shell):
    await shell.check("keys new", "robot.key --name robot")
    await shell.check("keys show", "robot.key")
    await shell.check("keys list", ".")
    await shell.check("keys rotate", "robot.key")


async def test_commands_of_an_authority(shell, tmp_path):
    owner = "--authority lab"
    await shell.check("authority new", "lab --dir lab --no-passphrase")
    request = await shell.check("join request", "--mesh lab --name kitchen")
    shutil.copy(request["request"], "request")
    await shell.check("join approve", f"request {owner} --name kitchen --output answer --yes")
    await shell.check("join accept", "answer")
    await shell.check("status")
    await shell.run("keys new guest.key --name guest")
    await shell.check("authority admit", f"guest.key {owner} --name guest --output guest.pass")
    await shell.check("authority renew", f"kitchen {owner} --output renewed")
    await shell.check("authority list", owner)
    await shell.check("authority revoke", f"guest {owner}")
    await shell.check(
        "authority publish",
        "lab/revocations --mesh lab --trust authority --interface lo --wait 0.1",
        status=1,
    )
    for verb in ("confirm", "rotate", "log"):
        await shell.check(f"authority {verb}", owner)
    shutil.copytree(tmp_path / "lab", tmp_path / "copy")
    await shell.check("authority merge", f"copy {owner}")
    await shell.check("leave", "lab --yes")


async def test_commands_of_an_invitation(shell, tmp_path, monkeypatch):
    inviting = await shell.start("invite --new --json --interface lo")
    invitation = await inviting.read_json()
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "other machine"))
    await shell.check(f"join {invitation['codes'][0]}", "--interface lo --name other", kind="join CODE")
    check_fields("invite", [invitation, await inviting.read_json()])
    assert await inviting.wait() == 0
    members = await shell.read("members", "--interface lo --wait 0.1")
    check_fields("members", members)
    (founder,) = (member["id"] for member in members if not member["is_self"])
    await shell.check("remove", f"{founder} --interface lo --wait 0.1")


async def test_commands_that_ask_a_peer(shell, node):
    mesh = f"{MESH} --wait 60"
    await shell.check("get", f"temp/ {mesh}")
    await shell.check("sub", f"temp/ --count 1 {MESH}")
    await wait_for_fields("top", partial(shell.read, "top", f"temp/ --count 1 {MESH}"))
    await shell.check("call", f"upper hello {mesh}")
    await shell.check("call", f"upper hello --all {mesh}", kind="call --all")
    await shell.check("call", f"nothing {MESH} --wait 0.1", status=1, kind="call that fails")
    await shell.check("clear", f"light/hall {MESH} --wait 0.1", status=1)
    await shell.check("map", f"upper {MESH}", text="hello\n")
    await shell.check("find", f"web {mesh}")
    await wait_for_fields("peers", partial(shell.read, "peers", MESH))
    async with node.subscribe("light/"):
        await shell.check("pub", f"light/hall on {mesh}")


async def test_commands_that_keep_running(shell, node):
    serving = await shell.start(f"serve echo --json {MESH} -- cat")
    started = await serving.read_json(event="serving")
    await node.wait_for_service("echo", timeout=60)
    await node.call("echo", "hello")
    check_fields("serve", [started, await serving.read_json(event="call")])
    await stop(serving)
    for command, arguments in (("keep", "temp/"), ("record", "temp/ --output temp.mcap")):
        program = await shell.start(f"{command} {arguments} --json {MESH}")
        check_fields(command, await program.read_json())
        await stop(program)


async def test_a_subscriber_marks_a_deletion(shell, node, tmp_path):
    async with node.keeper("temp/", tmp_path / "temp.db"):
        subscriber = await shell.start(f"sub temp/ --json {MESH}")
        await subscriber.read_json(value=21.5)
        await node.clear("temp/kitchen", timeout=60)
        check_fields("sub: deletion", await subscriber.read_json(deleted=True))
        await stop(subscriber)


async def test_commands_for_files(shell, tmp_path):
    (tmp_path / "weights").write_bytes(b"1")
    receiving = await shell.start(f"receive inbox --json {MESH}")
    await shell.check("send", f"weights --dry-run --wait 60 {MESH}")
    await shell.run(f"send weights --wait 60 {MESH}")
    check_fields("receive", await receiving.read_json())
    await stop(receiving)


async def test_the_events_of_the_agent(shell):
    agent = await shell.start(f"agent --json --group robots {MESH}")
    check_fields("agent", await agent.read_json())
    async with covey.Node("robot", mesh="stable", trust="open", interface="lo") as node:
        check_fields("agent: entered", await agent.read_json(event="entered"))
        await node.join("robots")
        check_fields("agent: joined", await agent.read_json(event="joined"))
        await until(lambda: any("robots" in peer.groups for peer in node.peers()))
        await node.shout("robots", b"hello")
        check_fields("agent: shout", await agent.read_json(event="shout"))
    check_fields("agent: exited", await agent.read_json(event="exited"))
    await stop(agent)


async def test_commands_that_examine_the_machine(shell):
    await shell.check("interfaces")
    await shell.check("doctor", f"{MESH} --wait 0.5")
    async with covey.advertise("kitchen", "_http._tcp", 8080, interfaces=["lo"]):
        browsing = await shell.start("browse _http._tcp --follow --json --interface lo")
        check_fields("browse", await browsing.read_json())
        await stop(browsing)


async def test_commands_that_measure(shell):
    await shell.check("demo", "--nodes 2 --seconds 0.5 --interface lo")
    await shell.check("simulate", "3")
    await shell.check("bench", "push-pull --only covey --rounds 1 --seconds 0.1")


@pytest.mark.parametrize(
    ("line", "status"),
    [
        (f"pub temp/kitchen 21.5 {MESH} --wait 0.1", 1),
        (f"find postgres {MESH} --wait 0.1", 1),
        ("peers --no-such-option", 2),
        ("keys show no-such.key", 2),
    ],
)
async def test_the_exit_status_tells_failure_from_invalid_input(shell, line, status):
    await shell.run(line, status)


@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
async def test_the_exit_status_tells_which_signal_interrupted_a_command(shell, node, number, status):
    calling = await shell.start(f"call nothing {MESH} --wait 60")
    await node.wait_for_peers(1, timeout=60)
    calling.send_signal(number)
    assert await calling.wait() == status


async def test_the_routes_of_the_agent(shell, node):
    port = free_port()
    agent = await shell.start(f"agent --json --http {port} --api {MESH}")
    await agent.read_json(event="entered", name="kitchen")
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:

        async def request(method, path, status=200, **options):
            async with session.request(method, path, **options) as response:
                assert response.status == status, f"{method} {path}"
                return await response.text()

        async def get_json(path):
            return json.loads(await request("GET", path))

        assert "<html" in await request("GET", "/")
        assert "covey_build_info{" in await request("GET", "/metrics")
        await wait_for_fields("GET /prometheus/NAME", partial(get_json, "/prometheus/web"))
        await wait_for_fields("GET /status.json", partial(get_json, "/status.json"))
        await wait_for_fields("GET /topics/PATTERN", partial(get_json, "/topics/temp/"))
        check_fields("PUT /topics/TOPIC", json.loads(await request("PUT", "/topics/light?keep=1", data="on")))
        assert await request("GET", "/topics/light") == "on"
        async with session.get("/topics/light", headers={"Accept": "text/event-stream"}) as events:
            await request("DELETE", "/topics/light", 204)
            deletion = await anext(line async for line in events.content if b'"deleted"' in line)
            check_fields("GET /topics/PATTERN: deletion", json.loads(deletion.removeprefix(b"data:")))
        await request("GET", "/topics/light", 404)
        assert await request("POST", "/services/upper", data="hello") == "HELLO"
        await request("POST", "/services/nothing?timeout=0.5", 404)
        check_fields("POST /token", json.loads(await request("POST", "/token")))
        async with session.get(
            "/topics/temp/kitchen?exact=1", headers={"Accept": "text/event-stream"}
        ) as events:
            assert events.content_type == "text/event-stream"
        async with session.ws_connect("/mqtt", protocols=["mqtt"]) as websocket:
            assert websocket.protocol == "mqtt"
    await stop(agent)
