"""covey still prints the messages that are the headings of docs/errors.md."""

import asyncio
import re
from pathlib import Path

import pytest

import covey
from covey.mesh.pairing import removal_advice
from tests.marks import not_on_windows
from tests.tools.cli import run_covey

PAGE = (Path(__file__).parents[1] / "docs" / "errors.md").read_text(encoding="utf-8")
HEADINGS = re.findall(r"^## `(.+)`$", PAGE, re.M)


def failing(*arguments):
    async def run(_folder):
        done = run_covey(*arguments)
        assert done.returncode != 0
        return done.stderr

    return run


def raising(kind, action):
    async def run(_folder):
        async with covey.Node() as node:
            with pytest.raises(kind) as caught:
                await action(node)
        return str(caught.value)

    return run


async def use_readable_secret(folder):
    covey.Secret.generate().save(folder / "secret")
    (folder / "secret").chmod(0o644)
    return run_covey("peers", "--secret-file", str(folder / "secret")).stderr


async def publish_beside_other_nodes(_folder):
    async with covey.Node(), covey.Node():
        return (await asyncio.to_thread(run_covey, "pub", "temp/kitchen", "1", "--wait", "5")).stderr


async def advise_removed_machine(folder):
    return await asyncio.to_thread(removal_advice, "covey", str(folder / "secret"))


CAUSES = {
    "no other node found": failing("get", "temp/kitchen", "--mesh", "deserted"),
    "this account has not joined the mesh": failing("peers", "--trust", "secret"),
    "no invitation with a code that begins with N was found": failing("join", "69-bacon-zenith"),
    "this machine was removed from the mesh": advise_removed_machine,
    "other users can read this secret": use_readable_secret,
    "none of the N other nodes has subscribed to TOPIC": publish_beside_other_nodes,
    "nobody offers a service NAME": raising(covey.NoService, lambda node: node.call("upper", "hello")),
    "no keeper has confirmed that it is stored": raising(
        covey.NotStored, lambda node: node.retain("config/rate", 1, timeout=1)
    ),
    "has the wildcards * and **, not MQTT's + and #": failing("sub", "temp/#"),
    "TYPE objects cannot be published": raising(TypeError, lambda node: node.publish("temp", object())),
}


@pytest.mark.integration
@not_on_windows("the permissions of secrets are not checked there")
@pytest.mark.parametrize("heading", HEADINGS)
async def test_covey_prints_the_message(heading, tmp_path):
    pattern = re.sub(r"\b(N|NAME|TOPIC|TYPE)\b", r"\\S+", re.escape(heading))
    assert re.search(pattern, await CAUSES[heading](tmp_path))


def test_the_page_explains_each_of_those_messages():
    assert list(CAUSES) == HEADINGS
