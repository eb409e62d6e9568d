"""Values that covey publishes, read and written in JavaScript."""

import asyncio
import json
import shutil
from base64 import b64decode
from pathlib import Path

import numpy
import pytest

from covey.mesh import Node
from covey.mesh.values.codec import Encoding, decode_value
from tests.conftest import missing

pytestmark = pytest.mark.usefixtures("open_mesh")

MODULES = Path(__file__).parents[2] / "build/js/node_modules"


@pytest.mark.interop
async def test_a_program_in_javascript_reads_and_writes_values(loopback: str) -> None:
    if shutil.which("node") is None or not (MODULES / "@msgpack").exists():
        missing("Node.js with zeromq.js and @msgpack/msgpack; .ci/run installs them")
    values = [
        {"x": 1.5, "name": "grün", "on": [True, None, -7]},
        2.5,
        numpy.arange(6, dtype="f4").reshape(2, 3),
    ]
    async with Node("a", mesh="lab", interface=loopback) as node, asyncio.timeout(60):
        await node.publish("kept", values[0], keep=True)
        script = Path(__file__).parent / "peers/js/topics.js"
        command = ("node", str(script), str(MODULES), f"tcp://127.0.0.1:{node.topics_port}", "3")
        program = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
        await node.wait_subscribed("number")
        for topic, value in zip(("number", "array"), values[1:], strict=True):
            await node.publish(topic, value)
        output, _ = await program.communicate()
    read = [json.loads(line) for line in output.splitlines()]
    written = [decode_value(Encoding.MSGPACK, b64decode(text.pop("again"))) for text in read]
    assert written[:2] == values[:2]
    assert (written[2].dtype, written[2].tolist()) == (values[2].dtype, values[2].tolist())
    assert read == [
        {"topic": "kept", "value": values[0]},
        {"topic": "number", "value": 2.5},
        {"topic": "array", "value": {"dtype": "<f4", "shape": [2, 3], "elements": [0, 1, 2, 3, 4, 5]}},
    ]
