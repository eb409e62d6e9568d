"""What type checkers know: what sockets yield, names, options and their values."""

import subprocess
import sys
from annotationlib import Format, get_annotations
from pathlib import Path
from typing import assert_type

import pytest
from docs.option_table import all_options

import covey
from covey.messaging.option_types import Options
from tests.marks import not_on_windows
from tests.messaging.helpers import soon


@not_on_windows("Windows has no ipc://")
async def test_a_socket_yields_bytes_or_frames_by_its_type(tmp_path: Path) -> None:
    place = f"ipc://{tmp_path}/socket"
    async with (
        covey.Router() as router,
        covey.Req() as asker,
        covey.Server() as server,
        covey.Client() as client,
    ):
        for bound, connected, at in ((router, asker, place), (server, client, place + "2")):
            await bound.bind(at)
            await connected.connect(at)
        await asker.send(b"question")
        who, *question = assert_type(await soon(anext(router)), list[bytes])
        assert question == [b"", b"question"]
        await router.send_multipart([who, b"", b"answer"])
        assert await soon(anext(asker)) == b"answer"
        await client.send(b"question")
        number, data = assert_type(await soon(anext(server)), tuple[int, bytes])
        assert number
        assert data == b"question"


PROGRAM = """
import covey
import covey.blocking
covey.Push(sndhwm=5, linger=0, security=None)
covey.Push(sndhvm=5)  # wrong: did you mean "sndhwm"
covey.Sub(conflate="yes")  # wrong: incompatible type "str"
covey.Node(discover="beacon")
covey.Node(discover=["beacon", "mdns"])
covey.Node(discover="becon")  # wrong: Literal['becon']
covey.Nod()  # wrong: has no attribute "Nod"


async def watch(node: covey.Node) -> None:
    async for event in node.events():
        if isinstance(event, covey.Exited) and event.reason == "goodbye":
            print(event.peer.name)
        if isinstance(event, covey.Exited) and event.reason == "good bye":  # wrong: Non-overlapping equality check
            print(event.peer.name)


def plainly(node: covey.blocking.Node) -> None:
    for reading in node.subscribe("temp/", type=float):
        print(reading.value + 1, reading.sender.name)
    node.publish("temp/kitchen", 21.5, timeout="long")  # wrong: incompatible type "str"
    with covey.blocking.Pull(rcvhwm=5) as pull:
        pull.recv(timeout=1).decode()
        pull.rcv()  # wrong: has no attribute "rcv"
"""


@pytest.mark.needs("mypy")
def test_mypy_finds_misspelt_names_options_and_values(tmp_path: Path) -> None:
    path = tmp_path / "program.py"
    path.write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", "--strict", "--no-error-summary", path]
    found = subprocess.run(command, capture_output=True, text=True).stdout.splitlines()
    errors = {int(line.split(":")[1]): line for line in found if "error:" in line}
    wrong = {
        number: line.partition("# wrong: ")[2]
        for number, line in enumerate(PROGRAM.splitlines(), 1)
        if "# wrong" in line
    }
    assert errors.keys() == wrong.keys(), found
    assert [error for number, error in errors.items() if wrong[number] not in error] == []


def test_type_checkers_know_every_option() -> None:
    types = {int: "int", bool: "bool", bytes: "bytes | str", str: "str", dict: "Mapping[str, bytes]"}
    declared = {option.name: types[type(option.default)] for option, _ in all_options()}
    assert get_annotations(Options, format=Format.STRING) == declared
