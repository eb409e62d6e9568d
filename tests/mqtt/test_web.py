"""Topics and services by HTTP, and MQTT over WebSocket with paho's client, which browsers' clients resemble."""

from __future__ import annotations

import asyncio
import json
from base64 import b64encode
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import ClientSession, web
from paho.mqtt import client as paho

import covey
from covey.mqtt.access import Everybody, SecretPasswords, password_of
from covey.mqtt.broker import ClientLimits
from covey.mqtt.server import MqttServer
from covey.mqtt.web import WebApi
from tests.conftest import missing
from tests.tools.web.browser import Browser

DASHBOARD = "https://dash.example.org"
EXAMPLE = Path(__file__).parents[2] / "examples/live.html"


@pytest.fixture
async def http(loopback):
    """Return a function that serves a broker's node by HTTP, and gives a client's session with its base address."""

    @asynccontextmanager
    async def start(access=None, origins=(DASHBOARD,), **options):
        async with (
            covey.Node("broker", interface=loopback, **options) as node,
            MqttServer(node, access or Everybody(), ClientLimits()) as server,
        ):
            application = web.Application()
            WebApi(node, server.broker, origins).add_to(application)
            runner = web.AppRunner(application, handler_cancellation=True, shutdown_timeout=0.1)
            await runner.setup()
            try:
                await web.TCPSite(runner, "127.0.0.1", 0).start()
                port = runner.addresses[0][1]
                async with ClientSession(f"http://127.0.0.1:{port}") as session:
                    yield session, node, port
            finally:
                await runner.cleanup()

    return start


async def test_shells_publish_read_follow_and_forget(http):
    async with http() as (session, _, _):
        async with session.put("/topics/temp/kitchen?keep=1", data="21.5") as answer:
            assert answer.status == 200
        async with session.get("/topics/temp/kitchen") as answer:
            assert float(await answer.text()) == 21.5
        async with session.get("/topics/temp/*", headers={"Accept": "text/event-stream"}) as events:
            line = await events.content.readline()
            assert json.loads(line.removeprefix(b"data: "))["topic"] == "temp/kitchen"
        async with session.delete("/topics/temp/kitchen") as answer:
            assert answer.status == 204
        async with session.get("/topics/temp/kitchen") as answer:
            assert answer.status == 404


async def test_shells_call_services(http, loopback):
    async with (
        http() as (session, node, _),
        covey.Node("worker", interface=loopback) as worker,
        worker.serve("upper", lambda call: call.data.upper()),
    ):
        await node.wait_for_service("upper", timeout=30)
        async with session.post("/services/upper", data=b"hello") as answer:
            assert await answer.read() == b"HELLO"


async def test_pages_of_other_sites_get_nothing_unless_they_are_allowed(http):
    async with http() as (session, _, _):
        for origin, status in (("https://evil.example", 403), ("null", 403), (DASHBOARD, 200)):
            headers = {"Origin": origin}
            async with session.get("/topics/", headers=headers) as answer:
                assert answer.status == status
                permitted = answer.headers.get("Access-Control-Allow-Origin")
                assert permitted == (DASHBOARD if status == 200 else None)
            async with session.get("/mqtt", headers=headers) as answer:
                assert answer.status == (403 if status == 403 else 400)


async def test_a_protected_mesh_asks_for_a_password(http):
    secret = covey.Secret.generate()
    options = {"access": SecretPasswords(secret, "covey", lambda _: None), "secret": secret}
    async with http(**options) as (session, _, _):
        for password, status in (("wrong", 401), (password_of(secret, "covey", "shell"), 200)):
            basic = b64encode(f"shell:{password}".encode()).decode()
            async with session.get("/topics/", headers={"Authorization": f"Basic {basic}"}) as answer:
                assert answer.status == status


async def test_pahos_client_speaks_mqtt_over_websocket(http, loopback):
    async with http() as (_, node, port):
        loop, heard = asyncio.get_running_loop(), asyncio.Queue()
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, transport="websockets")
        client.ws_set_options(path="/mqtt")
        client.on_connect = lambda *_: client.subscribe("cmd/#")
        client.on_subscribe = lambda *_: loop.call_soon_threadsafe(heard.put_nowait, "subscribed")
        client.on_message = lambda _, __, one: loop.call_soon_threadsafe(heard.put_nowait, one.payload)
        await asyncio.to_thread(client.connect, "127.0.0.1", port)
        client.loop_start()
        try:
            async with asyncio.timeout(30), covey.Node("app", interface=loopback) as app:
                assert await heard.get() == "subscribed"
                await app.wait_subscribed("cmd/light")
                await app.publish("cmd/light", "on")
                assert await heard.get() == b"on"
                async with app.subscribe("light/") as messages:
                    await node.wait_subscribed("light/state")
                    client.publish("light/state", "on")
                    assert (await anext(messages)).data == b"on"
        finally:
            client.disconnect()
            await asyncio.to_thread(client.loop_stop)


@asynccontextmanager
async def site(files):
    """Serve a page of another site, with its scripts; yield the site's address."""

    async def show(request):
        text = files[request.path]() if callable(files[request.path]) else files[request.path]
        return web.Response(text=text, content_type="text/javascript" if "." in request.path else "text/html")

    application = web.Application()
    for path in files:
        application.router.add_get(path, show)
    runner = web.AppRunner(application)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        yield f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


async def test_the_example_page_of_a_permitted_site_shows_values_and_publishes_one(http):
    text = await asyncio.to_thread(EXAMPLE.read_text)
    async with (
        site({"/": lambda: text.replace("localhost:8670", f"127.0.0.1:{port}")}) as address,
        http(origins=(address,)) as (_, node, port),
        Browser() as browser,
    ):
        await node.publish("temp/kitchen", 21.5, keep=True)
        page = await browser.open(f"{address}/")
        assert await page.until("document.querySelector('td + td')?.textContent", 10) == "21.5", page.errors
        await page.run("lamp.value = 70, lamp.dispatchEvent(new Event('input'))")
        await page.until("document.body.textContent.includes('lamp/brightness70')", 10)
        assert [one.data for one in await node.get("lamp/")] == [b"70"]


MQTT_PAGE = """<script src="/mqtt.js"></script><script>
const got = [], client = mqtt.connect("ws://127.0.0.1:%d/mqtt", {protocolVersion: 5, reconnectPeriod: 0});
client.on("message", (topic, payload) => got.push(`${topic} ${payload}`));
client.on("connect", () => client.subscribe("lamp/#", {qos: 1}, () => client.publish("lamp/set", "on", {qos: 2})));
</script>"""
FOREIGN_PAGE = """<script>
const got = [], failed = [], socket = new WebSocket("ws://127.0.0.1:%d/mqtt", "mqtt"), api = "http://127.0.0.1:%d/topics/";
socket.onopen = () => got.push("open");
socket.onerror = () => failed.push("socket");
const events = new EventSource(api + "**");
events.onopen = () => got.push("events");
events.onerror = () => { events.close(); failed.push("events"); };
for (const options of [{}, {mode: "no-cors", method: "POST", body: "forged"}, {method: "PUT", body: "forged"}])
  fetch(api + "lamp/set", options).then(
    async (answer) => answer.ok ? got.push(await answer.text()) : failed.push("fetch"), () => failed.push("fetch"));
</script>"""


async def test_a_page_speaks_mqtt_with_its_usual_library(http):
    library = Path(__file__).parents[2] / "build/js/node_modules/mqtt/dist/mqtt.min.js"
    if not await asyncio.to_thread(library.exists):
        missing("npm's mqtt; .ci/run installs it")
    script = await asyncio.to_thread(library.read_text)
    async with (
        site({"/": lambda: MQTT_PAGE % port, "/mqtt.js": script}) as address,
        http(origins=(address,)) as (_, node, port),
        Browser() as browser,
    ):
        page = await browser.open(f"{address}/")
        await page.until("got.includes('lamp/set on')", 20)
        await page.run(
            "new Promise((done) => client.publish('lamp/state', 'on', {qos: 1, retain: true}, done))"
        )
        assert [one.value for one in await node.get("lamp/")] == ["on"]


async def test_a_foreign_page_gets_nothing_and_changes_nothing(http):
    async with (
        site({"/": lambda: FOREIGN_PAGE % (port, port)}) as address,
        http() as (_, node, port),
        Browser() as browser,
        node.subscribe("lamp/", own=True) as changes,
    ):
        await node.publish("lamp/set", "off", keep=True)
        page = await browser.open(f"{address}/")
        await page.until("failed.length == 5", 20)
        assert await page.run("got") == []
        await node.publish("lamp/end", "")
        assert [(await anext(changes)).topic for _ in range(2)] == ["lamp/set", "lamp/end"]
