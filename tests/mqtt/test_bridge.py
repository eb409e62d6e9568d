"""The mesh joins mosquitto, whose clients are paho's."""

from __future__ import annotations

import asyncio
import shutil
import socket
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

import covey
from covey.errors import OptionError
from covey.mqtt.bridge import HEADER, Bridge, BrokerAddress
from covey.unexpected import stop_task
from tests.conftest import missing
from tests.interop.test_mqtt import accepts
from tests.lan import Program
from tests.lan.host import environment


@pytest.fixture
async def mosquitto(tmp_path):
    """Start mosquitto; return its address."""
    program = shutil.which("mosquitto", path="/usr/sbin:/usr/bin")
    if program is None:
        missing("Debian's mosquitto")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    settings = tmp_path / "mosquitto.conf"
    settings.write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\nlog_dest stderr\nuser root\n")
    running = await Program.start([], [program, "-c", str(settings)], environment())
    await accepts("127.0.0.1", port)
    yield BrokerAddress("127.0.0.1", port)
    await running.close()


@asynccontextmanager
async def client(address, name, topics="#", **options):
    """Connect a client of mosquitto; yield it with a queue of what it gets."""
    loop, heard = asyncio.get_running_loop(), asyncio.Queue()
    one = await asyncio.to_thread(paho.Client, paho.CallbackAPIVersion.VERSION2, name, **options)
    one.on_subscribe = lambda *_: loop.call_soon_threadsafe(heard.put_nowait, "ready")
    one.on_message = lambda _, __, m: loop.call_soon_threadsafe(
        heard.put_nowait, (m.topic, m.payload, m.retain)
    )
    await asyncio.to_thread(one.connect, address.host, address.port)
    await asyncio.to_thread(one.loop_start)
    one.subscribe(topics, 1)
    try:
        async with asyncio.timeout(60):
            assert await heard.get() == "ready"
            yield one, heard
    finally:
        one.disconnect()
        await asyncio.to_thread(one.loop_stop)


@asynccontextmanager
async def bridge(address, loopback, name="bridge"):
    async with covey.Node(name, interface=loopback, headers={HEADER: str(address)}) as node:
        work = asyncio.create_task(Bridge(node, address, ("#",), ("",)).run())
        try:
            yield node
        finally:
            work.cancel()
            await stop_task(work)


async def payload_heard(heard, payload):
    """Wait for a message with this payload."""
    while (await heard.get())[1] != payload:
        pass


async def test_messages_pass_both_ways_once(mosquitto, loopback):
    async with (
        covey.Node("robot", interface=loopback) as robot,
        robot.subscribe("lamp/") as lamps,
        bridge(mosquitto, loopback),
        bridge(mosquitto, loopback, "spare"),
        client(mosquitto, "lamp", "robot/#") as (lamp, heard),
    ):
        await robot.publish("robot/pose", {"x": 1}, keep=True)
        assert await heard.get() == ("robot/pose", b'{"x":1}', False)
        for number in range(100):
            lamp.publish("lamp/state", str(number), 1)
            await robot.publish("robot/count", number)
        async with asyncio.timeout(60):
            assert [(await anext(lamps)).data for _ in range(100)] == [b"%d" % one for one in range(100)]
            assert [(await heard.get())[1] for _ in range(100)] == [b"%d" % one for one in range(100)]


async def test_a_bridge_comes_back_after_the_broker_ended_its_connection(mosquitto, loopback):
    async with (
        covey.Node("robot", interface=loopback) as robot,
        bridge(mosquitto, loopback),
        client(mosquitto, "lamp", "robot/#") as (_, heard),
    ):
        await robot.publish("robot/pose", 1, keep=True)
        await heard.get()
        async with client(mosquitto, f"covey-{robot.mesh}"):  # the broker admits one client of each name
            pass
        heard_again = asyncio.create_task(payload_heard(heard, b"2"))
        while not heard_again.done():  # the bridge connects again after a pause
            await robot.publish("robot/pose", 2)
            await asyncio.sleep(0.05)


async def test_what_nodes_keep_is_retained_until_they_are_gone(mosquitto, loopback):
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(bridge(mosquitto, loopback))
        robot = covey.Node("robot", interface=loopback)
        async with robot, client(mosquitto, "early") as (_, heard):
            await robot.publish("robot/state", "on", keep=True)
            assert (await heard.get())[1] == b"on"
            async with client(mosquitto, "late") as (_, retained):
                assert await retained.get() == ("robot/state", b"on", True)
        async with client(mosquitto, "watcher") as (watcher, heard):
            watcher.publish("robot/end", "x", 1)
            while (message := await heard.get())[0] != "robot/end":
                assert message[0] == "robot/state"


async def test_what_clients_retain_is_kept_in_the_mesh(mosquitto, loopback):
    async with client(mosquitto, "lamp") as (lamp, heard):
        lamp.publish("lamp/state", "on", 1, retain=True)
        await heard.get()
        async with bridge(mosquitto, loopback), covey.Node("app", interface=loopback) as app:
            async with asyncio.timeout(60), app.subscribe("lamp/") as states:
                assert (await anext(states)).data == b"on"
            assert [one.data for one in await app.get("lamp/")] == [b"on"]


async def test_properties_pass_both_ways(mosquitto, loopback):
    about = Properties(PacketTypes.PUBLISH)
    about.UserProperty, about.ContentType = [("unit", "m")], "text/plain"
    async with (
        covey.Node("robot", interface=loopback) as robot,
        robot.subscribe("lamp/") as lamps,
        bridge(mosquitto, loopback),
        client(mosquitto, "lamp", "robot/#", protocol=paho.MQTTv5) as (lamp, heard),
        asyncio.timeout(60),
    ):
        loop = asyncio.get_running_loop()
        lamp.on_message = lambda _, __, one: loop.call_soon_threadsafe(heard.put_nowait, one.properties)
        texts = {"unit": "m", "content-type": "text/plain"}
        await robot.publish("robot/height", 2, keep=True, properties=texts)
        got = await heard.get()  # from now on, the bridge follows the broker, too
        assert (got.ContentType, ("unit", "m") in got.UserProperty) == ("text/plain", True)
        lamp.publish("lamp/height", "2", 1, properties=about)
        message = await anext(lamps)
        assert (message.value, message.properties) == (2, texts)


def test_addresses_are_read():
    read = BrokerAddress.read
    assert read("mqtt://box", None) == BrokerAddress("box", 1883)
    assert read("mqtts://ada@box:99", "pw") == BrokerAddress("box", 99, True, "ada", "pw")
    assert "pw" not in repr(read("mqtts://ada:pw@box", None))
    for wrong in ("http://box", "mqtt://", "mqtt://box:port"):
        with pytest.raises(OptionError):
            read(wrong, None)
