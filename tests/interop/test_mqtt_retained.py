"""The same operations leave the same retained messages and wills at covey's broker and at mosquitto with persistence.

covey's broker runs beside a keeper, which must make no difference to its clients.
"""

import random
import shutil
from contextlib import AsyncExitStack

import pytest

import covey
from covey.mqtt.broker import ClientLimits
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess
from tests.conftest import missing
from tests.interop.test_mqtt import accepts
from tests.lan import Program
from tests.lan.host import environment
from tests.mqtt.helpers import Client
from tests.ports import free_port

pytestmark = pytest.mark.integration
TOPICS = ["house/door", "house/fan", "house/lamp"]
END = "house/end"


async def start_mosquitto(stack, folder, _interface):
    program = shutil.which("mosquitto", path="/usr/sbin:/usr/bin")
    if program is None:
        missing("Debian's mosquitto")
    port, settings = free_port(), folder / "mosquitto.conf"
    lines = [
        f"listener {port} 127.0.0.1",
        "allow_anonymous true",
        "log_dest none",
        "user root",
        "persistence true",
    ]
    settings.write_text("\n".join([*lines, f"persistence_location {folder}/", ""]))
    process = await Program.start([], [program, "-c", str(settings)], environment())
    stack.push_async_callback(process.close)
    stack.push_async_callback(process.wait)
    stack.callback(process.terminate)  # It saves its file only when it is asked to end.
    await accepts("127.0.0.1", port)
    return port


async def start_covey(stack, folder, interface):
    node = await stack.enter_async_context(covey.Node(interface=interface))
    server = MqttServer(node, OpenAccess(), ClientLimits(), str(folder / "retained.db"))
    await stack.enter_async_context(server)
    await node.wait_subscribed(END)
    return await server.listen("127.0.0.1", 0)


async def received(client, writer):
    """Return the messages that a subscriber has got so far, in their order within each topic."""
    await writer.ack(END, b"end")
    messages = []
    while (message := await client.message())[0] != END:
        messages.append(message)
    return sorted(messages, key=lambda message: message[0])


async def retained(port, writer):
    client = await Client.connect(port)
    await client.subscribe("house/#")
    messages = await received(client, writer)
    await client.leave()
    client.writer.close()
    return messages


async def play(start, seed, folder, interface):
    """Return what a running subscriber gets, and what new ones get as retained, in each of three runs of a broker."""
    choices, results = random.Random(seed), []
    for run in range(3):
        async with AsyncExitStack() as stack:
            port = await start(stack, folder, interface)
            writer, watcher = await Client.connect(port), await Client.connect(port)
            await watcher.subscribe("house/#")
            results.append(await received(watcher, writer))
            for step in range(8):
                topic, retain = choices.choice(TOPICS), choices.random() < 0.6
                payload = b"" if choices.random() < 0.25 else f"{run}.{step}".encode()
                if choices.random() < 0.7:
                    await writer.ack(topic, payload, retain=retain)
                else:
                    device = await Client.connect(port, will=(topic, payload, 1, retain))
                    device.abort()
                results.append(await watcher.message())
            results += [await retained(port, writer), await received(watcher, writer)]
            for client in (writer, watcher):
                await client.leave()
                client.writer.close()
    return results


@pytest.mark.parametrize("seed", range(3))
async def test_retained_messages_and_wills_are_those_of_mosquitto(seed, tmp_path, loopback):
    expected = await play(start_mosquitto, seed, tmp_path, loopback)
    async with covey.Node(interface=loopback) as node, node.keeper("house/**", tmp_path / "keeper.db"):
        assert await play(start_covey, seed, tmp_path, loopback) == expected
