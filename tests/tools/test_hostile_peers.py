"""No command lets a peer's name, value or error send control sequences to the terminal."""

import asyncio
import json
import os
import signal
import struct
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote
from uuid import uuid4

import pytest

import covey
from covey.errors import ServiceError
from covey.files import wire
from covey.files.calls import open_stream
from covey.tools.main import VERBS
from tests.files.trees import write_tree
from tests.lan.forking import python_process
from tests.lan.host import environment
from tests.tools.cli import covey_command

MARK = "EVIL"
CONTROLS = ("\x1b[31m", "\x1b]0;", "\x9b2J", "\x07", "\r", "\n", "\t", "\x7f", "\u202e", "\u2028")
WILD = "".join(control + MARK for control in CONTROLS)
VALUES = (WILD, {WILD: [WILD]}, WILD.encode() + b"\xff", 10**400)
TIMEOUT = 60


class Run(NamedTuple):
    """A command, and the text after which it is interrupted; without one, it exits by itself."""

    words: str
    until: str = ""
    on_terminal: bool = False


def shows(words: str, until: str = "") -> list[Run]:
    """Return a command with each kind of output."""
    return [Run(words, until), Run(f"{words} -v --json", until), Run(words, until, on_terminal=True)]


RUNS: dict[str, list[Run]] = {
    "agent": [*shows("agent", "whisper")[:2], Run("agent", MARK, on_terminal=True)],
    "peers": shows("peers --wait 1"),
    "pub": shows("pub temp 1 -v --wait 0.5"),
    "sub": shows(f"sub --count {len(VALUES)}"),
    "top": shows("top", MARK),
    "get": shows("get --wait 30"),
    "record": [Run("record ** --json -o {folder}/run.mcap", f'"messages": {len(VALUES)}')],
    "play": [
        Run("play {folder}/run.mcap --wait 0"),
        Run("play {folder}/run.mcap --wait 0", on_terminal=True),
    ],
    "keep": [
        Run("keep ** --store {folder}/1.db", f"{len(VALUES)} messages", on_terminal=True),
        Run("keep ** --store {folder}/2.db --json", f'"stored": {len(VALUES)}'),
    ],
    "call": [
        *shows("call answers --peer {wild} --wait 9"),
        *shows("call fails --peer {wild} --wait 9"),
        Run("call answers --all --wait 9"),
    ],
    "map": [Run("map answers"), Run("map answers --json"), Run("map fails"), Run("map fails --json")],
    "mqtt": [Run("mqtt --port 0 --tls-port 0 -v", "can connect", on_terminal=True)],
    "serve": [
        *shows("serve echo --name server", "->")[::2],
        Run("serve echo --name server --json", "answer"),
    ],
    "clear": [Run("clear t --wait 30"), Run("clear t --wait 30 --json")],
    "offer": [Run("offer web 80 -v", "offering", on_terminal=True)],
    "find": [
        Run("find web --wait 30 --format table"),
        Run("find web --wait 30 --format json"),
        Run("find web --wait 30 --format ansible"),
    ],
    "send": [
        *shows("send {folder}/source/data --dry-run --wait 30"),
        *shows("send {folder}/source/data --inbox fails --wait 30"),
    ],
    "receive": shows("receive {folder}/received --inbox victim", "failed"),
    "keys": [Run("keys show {folder}/key"), Run("keys show {folder}/key --json"), Run("keys list {folder}")],
    "browse": shows("browse _evil._tcp --wait 3"),
    "doctor": [Run("doctor --wait 1"), Run("doctor --wait 1 --json")],
    # These need a paired mesh. They print peers' names through `write_table` and `write_notice`, which escape them.
    "members": [],
    "remove": [],
    # These print nothing from peers, or only signed documents whose strings must be printable.
    **{
        verb: []
        for verb in (
            "secret",
            "install",
            "invite",
            "join",
            "status",
            "leave",
            "authority",
            "interfaces",
            "demo",
            "simulate",
            "bench",
        )
    },
}
"""How each command is run against a hostile peer."""
SILENT = {"pub", "record", "keep", "doctor", "mqtt", "offer"}
"""Commands that print nothing from peers."""
WILD_TEXTS = {"send": 2, "receive": 5}
"""How often a command must at least show `WILD`, as the name of a machine, the name of a file or a reason."""
PLACE = {"keys": (), "browse": ("--interface", "lo"), "play": ("--interface", "lo")}
"""Options of commands that do not join the mesh."""


def fail(_call: Any) -> bytes:
    raise ServiceError(WILD)


async def send_twice(node: covey.Node, peer: covey.Peer, source: Path) -> None:
    """Send a folder, and then begin a transfer that fails for a reason of the sender's choice."""
    await covey.send_files(node, source, name=WILD, inbox="victim", wait=TIMEOUT)
    offer = wire.Offer(uuid4().hex, WILD.encode(), manifest_size=100)
    channels = wire.Channels.of("victim", offer.transfer)
    async with (
        node.serve(channels.manifest, fail),
        open_stream(node, wire.inbox_service("victim"), peer, wire.encode(offer)) as reports,
    ):
        async for _ in reports:
            pass


async def annoy(node: covey.Node, source: Path) -> None:
    """Whisper to every new peer, call its service, and send to its inbox."""
    async for event in node.events():
        with suppress(covey.CoveyError, LookupError):
            if isinstance(event, covey.Entered):
                await node.whisper(event.peer, WILD.encode())
            elif isinstance(event, covey.Offered) and event.service == "echo":
                await node.call("echo", WILD.encode(), peer=event.peer.uuid)
            elif isinstance(event, covey.Offered) and event.service == wire.inbox_service("victim"):
                await send_twice(node, event.peer, source)


@pytest.fixture
async def hostile(tmp_path: Path) -> AsyncIterator[None]:
    """Run a peer that puts control sequences in all of its strings."""
    source = write_tree(tmp_path / "source/data", {WILD: b"new"})
    write_tree(tmp_path / "inbox/data", {WILD: b"own"})
    covey.CurveKeys.generate().save(tmp_path / "key")
    # These end the line there.
    name = "".join(control + MARK for control in CONTROLS if control not in ("\r", "\n"))
    for file in (tmp_path / "key", tmp_path / "key_secret"):
        file.write_text(file.read_text().replace("metadata\n", f'metadata\n    name = "{name}"\n'))
    async with AsyncExitStack() as stack:
        node = covey.Node(WILD, mesh="lab", interface="lo", headers={WILD: WILD})
        await stack.enter_async_context(node)
        for number, value in enumerate(VALUES):
            encoding = "json" if isinstance(value, int) else None
            await node.publish(
                f"{WILD}{number}", str(value) if encoding else value, keep=True, encoding=encoding
            )
        await node.join(WILD)
        await stack.enter_async_context(node.keeper("t", tmp_path / "hostile.db", exact=True))
        await stack.enter_async_context(node.serve("answers", lambda _: WILD.encode()))
        await stack.enter_async_context(node.serve("fails", fail))
        await stack.enter_async_context(covey.receive_files(node, tmp_path / "inbox"))
        await stack.enter_async_context(node.serve(wire.inbox_service("fails"), fail))
        # Only a node with a real offer states the addresses at which the forged ports are listed.
        await stack.enter_async_context(node.offer("other", 82, check="none"))
        for service in (WILD, f"port://web 80 up mark={MARK}", f"port://web 81 up {quote(WILD)}"):
            await stack.enter_async_context(node.serve(service, fail))
        await stack.enter_async_context(
            covey.advertise("\x9b2JEVIL\u202eEVIL", "_evil._tcp", 1, properties={"a": WILD}, interfaces="lo")
        )
        annoying = asyncio.create_task(annoy(node, source))
        yield
        annoying.cancel()


def test_every_command_is_run_with_a_hostile_peer() -> None:
    assert set(RUNS) == set(VERBS)


async def result_of(run: Run, folder: Path) -> tuple[str, str]:
    """Return a command's standard output, and its notices if they are separate."""
    import fcntl
    import pty
    import termios

    words = [word.format(folder=folder, wild=WILD) for word in run.words.split()]
    words += PLACE.get(words[0], ("--mesh", "lab", "--interface", "lo"))
    words += ("--", "cat") if words[0] == "serve" else ()
    outside, inside = pty.openpty() if run.on_terminal else os.pipe()
    if run.on_terminal:
        fcntl.ioctl(inside, termios.TIOCSWINSZ, struct.pack("4H", 50, 250, 0, 0))
    (folder / "jobs").write_text("job\n")
    async with AsyncExitStack() as stack:
        jobs = stack.enter_context((folder / "jobs").open())
        notices = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - the stack closes it
        stack.callback(os.close, outside)
        process = await stack.enter_async_context(
            python_process(
                covey_command(*words),
                environment({"TERM": "xterm"}),
                stdin=inside if run.on_terminal else jobs.fileno(),
                stdout=inside,
                stderr=inside if run.on_terminal else notices.fileno(),
            )
        )
        os.close(inside)
        shown, has_ended = bytearray(), asyncio.Event()

        def read() -> None:
            with suppress(OSError):  # the other end of the terminal was closed
                if data := os.read(outside, 1 << 16):
                    shown.extend(data)
                    if run.until and run.until.encode() in shown and process.returncode is None:
                        process.send_signal(signal.SIGINT)
                    return
            asyncio.get_running_loop().remove_reader(outside)
            has_ended.set()

        asyncio.get_running_loop().add_reader(outside, read)
        async with asyncio.timeout(TIMEOUT):
            await has_ended.wait()
        notices.seek(0)
        return shown.decode(), notices.read().decode()


@pytest.mark.integration
@pytest.mark.parametrize("verb", [verb for verb, runs in RUNS.items() if runs])
@pytest.mark.usefixtures("hostile")
async def test_text_from_peers_is_always_escaped(verb: str, tmp_path: Path) -> None:
    if verb == "play":
        await result_of(RUNS["record"][0], tmp_path)
    for run in RUNS[verb]:
        result, notices = await result_of(run, tmp_path)
        printed = result + notices
        assert verb in SILENT or MARK in printed or "play" in run.words, run
        assert printed.count(f"2J{MARK}") >= WILD_TEXTS.get(verb, 0), (run, printed)
        assert [control for control in CONTROLS if control + MARK in printed] == [], run
        if not run.on_terminal:
            assert all(letter.isprintable() or letter in "\n\t" for letter in printed), run
        if "--json" in run.words and verb not in SILENT:
            texts = [text for line in result.splitlines() for text in texts_in(json.loads(line))]
            assert any("\x9b2JEVIL" in text for text in texts), run


def texts_in(value: object) -> Iterator[str]:
    """Yield the strings in a JSON value."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, (list, dict)):
        for item in (*value, *(value.values() if isinstance(value, dict) else ())):
            yield from texts_in(item)
