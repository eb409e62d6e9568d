"""Tests the brokers of a mesh with the client libraries and usage patterns of Home Assistant and Node-RED."""

import asyncio
import importlib.util
import json
import shutil
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

import covey
from covey.mqtt.broker import ClientLimits
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess
from tests.conftest import missing

pytestmark = pytest.mark.interop
MODULES = Path(__file__).parents[2] / "build/js/node_modules"
CONFIG = {
    "name": "Lamp",
    "unique_id": "lamp1",
    "command_topic": "lamp/set",
    "state_topic": "lamp/state",
    "availability_topic": "lamp/availability",
}


@pytest.fixture
async def brokers(loopback):
    """Start two brokers of one mesh; return their ports and the first one's node."""
    async with AsyncExitStack() as stack:
        ports, nodes = [], []
        for name in ("one", "other"):
            node = await stack.enter_async_context(covey.Node(name, interface=loopback))
            server = await stack.enter_async_context(MqttServer(node, OpenAccess(), ClientLimits()))
            ports.append(await server.listen("127.0.0.1", 0))
            nodes.append(node)
        for node in nodes:
            await node.wait_for_service("$covey/mqtt/tell", timeout=30)
        yield *ports, nodes[0]


@pytest.mark.parametrize("version", [4, 5])
async def test_home_assistant_discovers_a_device_and_sees_when_it_is_lost(brokers, version):
    if importlib.util.find_spec("aiomqtt") is None:
        missing("PyPI's aiomqtt")
    import aiomqtt

    def client(port, name, topic):
        will, protocol = aiomqtt.Will(topic, "offline", 1, retain=True), aiomqtt.ProtocolVersion(version)
        return aiomqtt.Client("127.0.0.1", port, identifier=name, will=will, protocol=protocol)

    async def next_of(messages, *expected):
        async with asyncio.timeout(30):
            got = {}
            while len(got) < len(expected):
                message = await anext(messages)
                got[str(message.topic)] = message.payload.decode(), message.retain
        assert got == {topic: (payload, retain) for topic, payload, retain in expected}

    here, there, _ = brokers
    config = json.dumps(CONFIG)
    async with client(here, "lamp", "lamp/availability") as device:
        for topic, text in (
            ("homeassistant/light/lamp1/config", config),
            ("lamp/availability", "online"),
            ("lamp/state", "OFF"),
        ):
            await device.publish(topic, text, 1, retain=True)
        await device.subscribe([("lamp/set", 0), ("homeassistant/status", 0)])
        async with client(there, "home-assistant", "homeassistant/status") as hass:
            heard, orders = aiter(hass.messages), aiter(device.messages)
            await hass.subscribe([("homeassistant/+/+/config", 0), ("homeassistant/+/+/+/config", 0)])
            await next_of(heard, ("homeassistant/light/lamp1/config", config, True))
            await hass.subscribe([("lamp/state", 0), ("lamp/availability", 0)])
            await next_of(heard, ("lamp/state", "OFF", True), ("lamp/availability", "online", True))
            await hass.publish("homeassistant/status", "online", 1)
            await next_of(orders, ("homeassistant/status", "online", False))
            await hass.publish("lamp/set", "ON")
            await next_of(orders, ("lamp/set", "ON", False))
            await device.publish("lamp/state", "ON", 1, retain=True)
            await next_of(heard, ("lamp/state", "ON", False))
            device._client.socket().shutdown(2)  # it is lost without a goodbye
            # An error that is not retrieved would be logged during a later test.
            with pytest.raises(aiomqtt.MqttError):
                await asyncio.wait_for(anext(orders), 30)
            await next_of(heard, ("lamp/availability", "offline", False))
            await hass.publish("homeassistant/light/lamp1/config", "", 1, retain=True)
            await next_of(heard, ("homeassistant/light/lamp1/config", "", False))


@pytest.mark.parametrize("version", [4, 5])
async def test_node_red_reads_and_publishes_with_the_mesh(brokers, loopback, version):
    if shutil.which("node") is None or not (MODULES / "mqtt").exists():
        missing("Node.js with mqtt; .ci/run installs them")
    port, _, _ = brokers
    async with (
        covey.Node("robot", interface=loopback) as robot,
        robot.subscribe("flows/") as flows,
        asyncio.timeout(60),
    ):
        await robot.publish("robot/state", "up", keep=True)
        script = Path(__file__).parent / "peers/js/mqtt.js"
        command = ("node", str(script), str(MODULES), f"mqtt://127.0.0.1:{port}", str(version))
        program = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
        state, order = await anext(flows), await anext(flows)
        assert (state.topic, state.value, state.keep) == ("flows/state", "online", True)
        assert (order.topic, order.value) == ("flows/out", {"target": 21})
        if version == 5:
            assert order.properties == {
                "flow": "heating",
                "content-type": "application/json",
                "response-topic": "flows/answer",
                "correlation-data": "Nw==",
            }
        await robot.publish("robot/pose", {"x": 1.5}, properties={"unit": "m"})
        await robot.publish("robot/end", 1)
        output, _ = await program.communicate()
        lost = await anext(flows)
        assert (lost.topic, lost.value) == ("flows/state", "offline")
    got = [json.loads(line) for line in output.splitlines()]
    assert [(message["topic"], message["payload"], message["retain"]) for message in got] == [
        ("robot/state", "up", True),
        ("robot/pose", '{"x":1.5}', False),
        ("robot/end", "1", False),
    ]
    if version == 5:
        assert got[1]["properties"]["userProperties"] == {"unit": "m"}
