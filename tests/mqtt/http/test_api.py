"""Topics and services by HTTP, and MQTT over WebSocket with paho's client, which browsers' clients resemble."""

import asyncio
import gzip
import io
import json
from base64 import b64encode
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
from aiohttp import ClientSession, web
from paho.mqtt import client as paho

import covey
from covey.mqtt.bridge.client import close_paho
from covey.mqtt.broker import ClientLimits
from covey.mqtt.http import api
from covey.mqtt.http import listener as http_listener
from covey.mqtt.http.api import WebApi
from covey.mqtt.http.listener import HttpListener
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess, SecretPasswords, password_of
from covey.mqtt.tls import client_context, own_certificate, server_context
from tests.conftest import missing
from tests.tools.web.browser import Browser, running_chromium
from tests.waiting import until

DASHBOARD = "https://dash.example.org"
EXAMPLE = Path(__file__).parents[3] / "examples/live.html"
UPGRADE = (
    b"GET /mqtt HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


@pytest.fixture
async def http(loopback):
    """Return a function that serves a broker's node over HTTP, and returns a client session for it."""

    @asynccontextmanager
    async def start(
        access=None, origins=(DASHBOARD,), *, tls=None, require_tls=False, limits=None, **options
    ):
        async with (
            covey.Node("broker", interface=loopback, **options) as node,
            MqttServer(node, access or OpenAccess(), limits or ClientLimits()) as server,
        ):
            start.broker, application = server.broker, web.Application()
            WebApi(node, server.broker, origins, require_tls=require_tls).add_to(application)
            listener = HttpListener(application, tls, server.broker.admission)
            try:
                port = await listener.listen("127.0.0.1", 0)
                async with ClientSession(f"http://127.0.0.1:{port}") as session:
                    yield session, node, port
            finally:
                await listener.close()

    return start


@pytest.mark.integration
@pytest.mark.parametrize("method", ["PUT", "POST"])
async def test_shells_publish_read_follow_and_forget(http, method):
    async with http() as (session, _, _):
        async with session.request(method, "/topics/temp/kitchen?keep=1", data="21.5") as answer:
            assert answer.status == 200
        async with session.get("/topics/temp/kitchen") as answer:
            assert float(await answer.text()) == 21.5
        async with session.get("/topics/temp/*", headers={"Accept": "text/event-stream"}) as events:
            assert events.headers["X-Accel-Buffering"] == "no"
            line = await events.content.readline()
            assert json.loads(line.removeprefix(b"data: "))["topic"] == "temp/kitchen"
        async with session.delete("/topics/temp/kitchen") as answer:
            assert answer.status == 204
        async with session.get("/topics/temp/kitchen") as answer:
            assert answer.status == 404


async def test_the_items_of_a_stream_are_events_until_it_fails_or_the_client_leaves(
    http, loopback, monkeypatch
):
    monkeypatch.setattr(api, "_HEARTBEAT", 0.01)
    ended = []

    async def items(call):
        try:
            for item in ({"a": 1}, "two\n\nevent: error", b"\xff")[: call.value["count"]]:
                yield item
            if call.value.get("fails"):
                raise covey.ServiceError("no\nway", code="a\r\nb")
            await asyncio.sleep(call.value.get("sleep", 0))
        finally:
            ended.append(call.value)

    async def events(query="", **request):
        async with session.post(f"/services/items{query}", json=request) as answer:
            assert answer.content_type == "text/event-stream"
            return [event for event in (await answer.text()).split("\n\n") if event not in ("", ":")]

    async with (
        http() as (session, node, _),
        covey.Node("worker", interface=loopback) as worker,
        worker.serve("items", items),
    ):
        await node.wait_for_service("items", timeout=30)
        assert await events(count=0) == []
        *values, failure = await events(count=3, fails=True)
        assert values == [
            'data: {"value":{"a":1}}',
            'data: {"value":"two\\n\\nevent: error"}',
            'data: {"base64":"/w=="}',
        ]
        assert json.loads(failure.removeprefix("event: error\ndata: "))["code"] == "a\r\nb"
        async with session.post("/services/items", json={"count": 0, "fails": True}) as answer:
            assert (answer.status, answer.headers["Covey-Error-Code"]) == (502, "a%0D%0Ab")
        async with worker.serve("number", lambda call: call.value_as(int)):
            await node.wait_for_service("number", timeout=30)
            async with session.post("/services/number", json=[]) as answer:
                assert (answer.status, answer.headers["Covey-Error-Code"]) == (502, "invalid-request")
        async with session.post("/services/items?timeout=inf", json={"count": 1, "sleep": 300}) as answer:
            # The oldest supported aiohttp misses a longer separator that spans two chunks.
            while (line := await answer.content.readline()) != b":\n":
                assert line
        await until(lambda: len(ended) == 4)


async def test_headers_become_properties_and_curls_default_type_is_read_as_the_handler_asks(http, loopback):
    headers = {"Covey-Property-Trace": "é", "Content-Type": "application/x-www-form-urlencoded"}
    async with (
        http() as (session, node, _),
        covey.Node("worker", interface=loopback) as worker,
        worker.serve("echo", lambda call: [call.value_as(str), dict(call.properties)]),
        node.subscribe("t", own=True) as messages,
    ):
        await node.wait_for_service("echo", timeout=30)
        async with session.post("/services/echo", data=b"42", headers=headers) as answer:
            assert await answer.json() == ["42", {"trace": "é"}]
        async with session.post(
            "/services/echo", json="a", headers={"Accept": "text/event-stream"}
        ) as answer:
            assert await answer.text() == 'data: {"value":["a",{}]}\n\n'
        async with session.put("/topics/t", data=b"42", headers=headers):
            assert (await anext(messages)).properties == {"trace": "é"}
        for query, wrong in (("?timeout=nan", {}), ("", {"Covey-Property-Response-Topic": "a"})):
            async with session.post(f"/services/echo{query}", headers=wrong) as answer:
                assert answer.status == 400
        async with session.options(
            "/services/echo", headers={"Access-Control-Request-Headers": "covey-property-trace,x"}
        ) as answer:
            assert answer.headers["Access-Control-Allow-Headers"].endswith(
                "Content-Type, covey-property-trace"
            )


async def test_shells_call_services(http, loopback):
    async with (
        http() as (session, node, _),
        covey.Node("worker", interface=loopback) as worker,
        worker.serve("upper", lambda call: call.data.upper()),
    ):
        await node.wait_for_service("upper", timeout=30)
        async with session.post("/services/upper", data=b"hello") as answer:
            assert await answer.read() == b"HELLO"


@pytest.mark.integration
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


@pytest.mark.integration
async def test_a_protected_mesh_asks_for_a_password(http):
    secret = covey.Secret.generate()
    options = {"access": SecretPasswords(secret, "covey", lambda _: None), "secret": secret}
    async with http(**options) as (session, _, _):
        for password, status in (("wrong", 401), (password_of(secret, "covey", "shell"), 200)):
            basic = b64encode(f"shell:{password}".encode()).decode()
            async with session.get("/topics/", headers={"Authorization": f"Basic {basic}"}) as answer:
                assert answer.status == status


def protected():
    """Return the options for a mesh with a secret, and the header of a client."""
    secret = covey.Secret.generate()
    basic = b64encode(f"page:{password_of(secret, 'covey', 'page')}".encode()).decode()
    options = {"access": SecretPasswords(secret, "covey", lambda _: None), "secret": secret}
    return options, {"Authorization": f"Basic {basic}"}


async def status_of(request):
    async with request as answer:
        return answer.status


async def send_raw(port, data):
    """Send bytes, and return all that arrives until the server closes the connection."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(data)
    try:
        with suppress(ConnectionError):
            return await asyncio.wait_for(reader.read(), 60)
        return b""
    finally:
        writer.transport.abort()


@pytest.mark.parametrize(
    ("answer", "body", "content_type"),
    [
        ({"steps": 3}, b'{"steps":3}', "application/json"),
        ("hi", b"hi", "text/plain"),
        (b"\xff", b"\xff", "application/octet-stream"),
    ],
)
async def test_an_answer_has_the_type_of_its_value(http, loopback, answer, body, content_type):
    async with (
        http() as (session, node, _),
        covey.Node("worker", interface=loopback) as worker,
        worker.serve("plan", lambda _: answer),
    ):
        await node.wait_for_service("plan", timeout=60)
        async with session.post("/services/plan") as response:
            assert (await response.read(), response.content_type) == (body, content_type)


@pytest.mark.promise("invalid-data")
@pytest.mark.integration
async def test_every_value_is_one_event_and_one_entry(http):
    forged = b'0}\n\ndata: {"topic":"alarm"}\n\n'
    async with http() as (session, node, _):
        await node.publish("t/0", b'{\n "on": true\n}\n', keep=True, encoding="json")
        await node.publish("t/1", forged, keep=True, encoding="json")
        await node.publish("t/2", {(0, 1): "wall"}, keep=True)
        await node.publish("t/3", b"\xff", keep=True)
        async with session.get("/topics/t/") as answer:
            entries = await answer.json()
        assert [entry.get("value") for entry in entries] == [
            {"on": True},
            forged.decode(),
            {"[0,1]": "wall"},
            None,
        ]
        async with session.get("/topics/t/", headers={"Accept": "text/event-stream"}) as events:
            blocks = [await events.content.readuntil(b"\n\n") for _ in entries]
        parsed = [json.loads(block.removeprefix(b"data: ")) for block in blocks]
        assert sorted(parsed, key=lambda row: row["topic"]) == entries
        async with session.get("/topics/t/1") as answer:
            assert answer.content_type == "text/plain"


@pytest.mark.integration
@pytest.mark.parametrize(
    ("headers", "body", "status"),
    [
        ({"Content-Type": "application/json"}, b"{warm", 400),
        ({"Content-Type": "text/plain"}, b"\xff", 400),
        ({"Content-Type": "text/plain; charset=latin-1"}, b"\xff", 200),
        ({"Content-Type": "text/plain; charset=none"}, b"\xff", 400),
        ({"Content-Type": "text/plain; charset=punycode"}, "ä".encode(), 200),
        ({"Content-Type": "text/plain; charset=ISO-8859-15"}, b"\xff", 200),
        ({}, bytes(2 << 20), 200),
        ({}, bytes((2 << 20) + 1), 413),
        ({"Content-Encoding": "gzip"}, gzip.compress(b"a"), 200),
        ({"Content-Encoding": "gzip"}, gzip.compress(bytes(3 << 20)), 413),
        ({"Content-Encoding": "gzip"}, gzip.compress(b"a")[:-9], 400),
        ({"Content-Encoding": "gzip"}, b"plain", 400),
        ({"Content-Encoding": "br"}, b"a", 415),
    ],
    ids=range(13),
)
async def test_a_body_is_checked(http, headers, body, status):
    async with http(limits=ClientLimits(largest=2 << 20)) as (session, node, _):
        assert (
            await status_of(session.put("/topics/t?keep=1", data=io.BytesIO(body), headers=headers)) == status
        )
        assert len(await node.get("t")) == (status == 200)


async def test_the_first_put_counts_its_subscriber(http, loopback, monkeypatch):
    monkeypatch.setattr("covey.mqtt.exchange.mesh._SUBSCRIBERS_TIMEOUT", 60)  # This machine may be busy.
    async with covey.Node(interface=loopback) as reader, reader.subscribe("t"), http() as (session, node, _):
        await node.wait_for_peers(1, timeout=60)
        async with session.put("/topics/t", data=b"42") as answer:
            assert await answer.json() == {"received_by": 1}


@pytest.mark.integration
async def test_large_bodies_in_progress_share_a_budget(http, monkeypatch):
    monkeypatch.setattr(api, "MAX_BODY_BYTES", 50_000)
    async with http(limits=ClientLimits(largest=1_000_000)) as (session, node, port):

        async def statuses():
            large = await status_of(session.put("/topics/t", data=bytes(990_000)))
            return [large, *[await status_of(session.get(f"/topics/{name}")) for name in ("large", "small")]]

        async def are(expected):
            return await statuses() == expected

        await node.publish("large", bytes(100_000), keep=True)
        await node.publish("small", 1, keep=True)
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"PUT /topics/t HTTP/1.1\r\nHost: x\r\nContent-Length: 900000\r\n\r\n" + bytes(60_000))
        await until(lambda: are([503, 503, 200]))
        writer.close()
        await until(lambda: are([200, 200, 200]))


@pytest.mark.integration
async def test_a_stream_that_is_not_read_is_disconnected(http, monkeypatch):
    monkeypatch.setattr(api, "_IO_TIMEOUT", 0.05)
    monkeypatch.setattr(api, "MAX_STREAMS", 1)
    headers = {"Accept": "text/event-stream"}
    async with http() as (session, node, _), session.get("/topics/t", headers=headers):
        assert await status_of(session.get("/topics/u", headers=headers)) == 503

        async def has_room():
            await node.publish("t", "x" * 1_000_000)
            return await status_of(session.get("/topics/u", headers=headers)) == 200

        await until(has_room)


@pytest.mark.integration
async def test_streams_of_vanished_readers_time_out_only_when_others_are_refused(http, monkeypatch):
    timeouts = []
    monkeypatch.setattr(api, "set_user_timeout", lambda _, milliseconds: timeouts.append(milliseconds))
    monkeypatch.setattr(api, "MAX_STREAMS", 2)
    headers = {"Accept": "text/event-stream"}
    async with (
        http() as (session, _, _),
        session.get("/topics/t", headers=headers),
        session.get("/topics/t", headers=headers),
    ):
        assert timeouts == []
        assert await status_of(session.get("/topics/u", headers=headers)) == 503
        assert timeouts == [30_000, 30_000]


@pytest.mark.integration
async def test_a_slow_stream_drops_its_oldest_messages_and_says_so(http, monkeypatch):
    monkeypatch.setattr(api, "MAX_BACKLOG_BYTES", 0)
    monkeypatch.setattr(api, "_MIN_BACKLOG_BYTES", 100_000)
    async with http() as (session, node, _):
        async with session.get("/topics/u", headers={"Accept": "text/event-stream"}) as events:
            await node.publish_many("u", ["x" * 10_000] * 100 + ["end"])
            seen = []
            while not seen or seen[-1]["value"] != "end":
                seen.append(json.loads((await events.content.readuntil(b"\n\n")).removeprefix(b"data: ")))
        assert len(seen) < 20
        assert len(seen) + sum(row.get("missed", 0) for row in seen) == 101


@pytest.mark.integration
async def test_a_websocket_that_closes_without_waiting_for_connack_is_heard(http, serve):
    _, other = await serve()
    async with http() as (_, node, port), other.subscribe("t") as messages:
        await node.wait_subscribed("t", timeout=60)
        await until(lambda: serve.brokers[other].cluster.others and http.broker.cluster.others)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(UPGRADE)
        await reader.readuntil(b"\r\n\r\n")
        packets = (b"\x10\x0d\0\x04MQTT\x04\0\0\0\0\x01a", b"\x30\x05\0\x01ton", b"\xe0\0")
        writer.write(b"".join(bytes((0x82, 0x80 | len(packet), 0, 0, 0, 0)) + packet for packet in packets))
        writer.close()
        assert (await asyncio.wait_for(anext(messages), 20)).data == b"on"


@pytest.mark.promise("tokens")
@pytest.mark.integration
async def test_a_token_reads_but_does_not_write_and_expires(http, monkeypatch):
    options, login = protected()
    async with http(**options) as (session, _, _):

        async def new_token():
            async with session.post("/token", headers=login) as answer:
                return (await answer.json())["token"]

        token = await new_token()
        assert await status_of(session.get(f"/topics/?token={token}")) == 200
        for method, path in (("PUT", "/topics/t"), ("POST", "/token"), ("DELETE", "/topics/t")):
            assert await status_of(session.request(method, f"{path}?token={token}")) == 401
        monkeypatch.setattr(api, "TOKEN_LIFETIME", -1)
        for wrong in (await new_token(), token[:-4], token[:34], "x", "ä"):
            assert await status_of(session.get("/topics/", params={"token": wrong})) == 401


@pytest.mark.promise("tls")
@pytest.mark.integration
async def test_other_machines_must_use_https(http, tmp_path, monkeypatch):
    monkeypatch.setattr(api, "_is_loopback", lambda _: False)
    files = await asyncio.to_thread(own_certificate, str(tmp_path))
    server = await asyncio.to_thread(server_context, *files)
    client = await asyncio.to_thread(client_context, files[0], None, None)
    options, login = protected()
    async with http(tls=server, require_tls=True, **options) as (session, _, port), ClientSession() as secure:
        for path in ("/topics/", "/mqtt"):
            async with session.get(path, headers=login) as answer:
                assert (answer.status, "WWW-Authenticate" in answer.headers) == (403, False)
        url, data = f"https://127.0.0.1:{port}", bytes(range(256)) * 4000
        assert (
            await status_of(secure.put(f"{url}/topics/t?keep=1", data=data, headers=login, ssl=client)) == 200
        )
        async with secure.get(f"{url}/topics/t", headers=login, ssl=client) as answer:
            assert await answer.read() == data
        async with secure.ws_connect(f"{url}/mqtt", protocols=["mqtt"], ssl=client) as socket:
            await socket.send_bytes(b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01a")
            assert await socket.receive_bytes() == b"\x20\x02\0\x04"


@pytest.mark.promise("limits")
async def test_an_anonymous_client_has_a_deadline_a_size_limit_and_one_request(http, monkeypatch, caplog):
    async with http(**protected()[0]) as (_, _, port):
        request = b"GET /topics/ HTTP/1.1\r\nHost: x\r\n"
        assert (await send_raw(port, (request + b"\r\n") * 5)).count(b" 401 ") == 1
        assert await send_raw(port, b"\r\n\r\n" + request + b"A: b\r\n" * 10_000) == b""
        assert b" 400 " in await send_raw(port, b"no http\r\n\r\n")
        monkeypatch.setattr(http_listener, "HEADER_TIMEOUT", 0.01)
        assert await send_raw(port, request) == b""
    assert "Traceback" not in caplog.text


@pytest.mark.promise("limits")
async def test_a_websocket_cannot_send_a_large_frame_before_connect(http):
    async with http(**protected()[0]) as (_, _, port):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(UPGRADE)
        assert b" 101 " in await reader.readuntil(b"\r\n\r\n")
        writer.write(b"\x82\xff" + (16 << 20).to_bytes(8))

        async def send_most_of_it():
            for _ in range(240):  # Windows accepts a single write of any size.
                writer.write(bytes(1 << 16))
                await writer.drain()
                await asyncio.sleep(0)

        with pytest.raises(ConnectionError):
            await send_most_of_it()
        writer.close()


async def test_pahos_client_speaks_mqtt_over_websocket(http, loopback):
    async with http() as (_, node, port):
        loop, heard = asyncio.get_running_loop(), asyncio.Queue()
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, transport="websockets")
        client.ws_set_options(path="/mqtt")
        client.on_connect = lambda *_: client.subscribe("cmd/#")
        client.on_subscribe = lambda *_: loop.call_soon_threadsafe(heard.put_nowait, "subscribed")
        client.on_message = lambda _, __, message: loop.call_soon_threadsafe(
            heard.put_nowait, message.payload
        )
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
            await asyncio.to_thread(close_paho, client)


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


@pytest.fixture(scope="module")
def devtools_port():
    """The tests can share one Chromium, because each has a site of its own, and no page stores anything."""
    with running_chromium() as port:
        yield port


@pytest.mark.integration
@pytest.mark.xdist_group("other-sites")
async def test_the_example_page_of_a_permitted_site_shows_values_and_publishes_one(http, devtools_port):
    text = await asyncio.to_thread(EXAMPLE.read_text)
    async with (
        site({"/": lambda: text.replace("localhost:8670", f"127.0.0.1:{port}")}) as address,
        http(origins=(address,)) as (_, node, port),
        Browser(devtools_port) as browser,
    ):
        await node.publish("temp/kitchen", 21.5, keep=True)
        page = await browser.open(f"{address}/")
        assert await page.until("document.querySelector('td + td')?.textContent") == "21.5", page.errors
        await page.run("lamp.value = 70, lamp.dispatchEvent(new Event('input'))")
        await page.until("document.body.textContent.includes('lamp/brightness70')")
        assert [message.data for message in await node.get("lamp/")] == [b"70"]


@pytest.mark.integration
@pytest.mark.xdist_group("other-sites")
async def test_the_example_page_drops_values_that_ended_while_it_was_disconnected(http, devtools_port):
    text = await asyncio.to_thread(EXAMPLE.read_text)
    text = text.replace("const api", "let api")
    async with (
        site({"/": lambda: text.replace("localhost:8670", f"127.0.0.1:{port}")}) as address,
        Browser(devtools_port) as browser,
    ):
        async with http(origins=(address,)) as (_, node, port):
            await node.publish("alarm", 1, keep=True)
            page = await browser.open(f"{address}/")
            await page.until("document.querySelector('td')?.textContent == 'alarm'")
        async with http(origins=(address,)) as (_, node, port):
            await node.publish("target", 2, keep=True)
            await page.run(f"api = 'http://127.0.0.1:{port}'")
            await page.until("document.querySelector('tbody').textContent.includes('target2')")
            assert await page.until("document.querySelector('tbody').textContent") == "target2"


@pytest.mark.integration
@pytest.mark.xdist_group("other-sites")
async def test_the_example_page_asks_for_the_password_of_a_protected_mesh(http, devtools_port):
    text = await asyncio.to_thread(EXAMPLE.read_text)
    secret = covey.Secret.generate()
    access = SecretPasswords(secret, "covey", lambda _: None)
    async with (
        site({"/": lambda: text.replace("localhost:8670", f"127.0.0.1:{port}")}) as address,
        http(access, origins=(address,), secret=secret) as (_, node, port),
        Browser(devtools_port) as browser,
    ):
        await node.publish("temp/kitchen", 21.5, keep=True)
        page = await browser.open(f"{address}/")
        await page.until("document.body?.innerText.includes('covey mqtt password page')")
        await page.run(f"password.value = '{password_of(secret, 'covey', 'page')}', login.requestSubmit()")
        assert await page.until("document.querySelector('td + td')?.textContent") == "21.5", page.errors
        await page.run("lamp.value = 70, lamp.dispatchEvent(new Event('input'))")
        await page.until("document.body.textContent.includes('lamp/brightness70')")
        assert "password" not in await page.until("document.body.innerText")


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


@pytest.mark.interop
@pytest.mark.xdist_group("other-sites")
async def test_a_page_speaks_mqtt_with_its_usual_library(http, devtools_port):
    library = Path(__file__).parents[3] / "build/js/node_modules/mqtt/dist/mqtt.min.js"
    if not await asyncio.to_thread(library.exists):
        missing("npm's mqtt; .ci/run installs it")
    script = await asyncio.to_thread(library.read_text)
    async with (
        site({"/": lambda: MQTT_PAGE % port, "/mqtt.js": script}) as address,
        http(origins=(address,)) as (_, node, port),
        Browser(devtools_port) as browser,
    ):
        page = await browser.open(f"{address}/")
        await page.until("got.includes('lamp/set on')", 20)
        await page.run(
            "new Promise((done) => client.publish('lamp/state', 'on', {qos: 1, retain: true}, done))"
        )
        assert [message.value for message in await node.get("lamp/")] == ["on"]


@pytest.mark.promise("origins")
@pytest.mark.integration
@pytest.mark.xdist_group("other-sites")
async def test_a_foreign_page_gets_nothing_and_changes_nothing(http, devtools_port):
    async with (
        site({"/": lambda: FOREIGN_PAGE % (port, port)}) as address,
        http() as (_, node, port),
        Browser(devtools_port) as browser,
        node.subscribe("lamp/", own=True) as changes,
    ):
        await node.publish("lamp/set", "off", keep=True)
        page = await browser.open(f"{address}/")
        await page.until("failed.length == 5")
        assert await page.run("got") == []
        await node.publish("lamp/end", "")
        assert [(await anext(changes)).topic for _ in range(2)] == ["lamp/set", "lamp/end"]


LOGIN_PAGE = """<script type="module">
window.got = [];
const api = "http://127.0.0.1:%d", headers = {Authorization: "%s"};
const {token} = await (await fetch(`${api}/token`, {method: "POST", headers})).json();
const values = new EventSource(`${api}/topics/temp/**?token=${token}`);
values.onmessage = (event) => got.push(JSON.parse(event.data).value);
</script>"""


@pytest.mark.integration
@pytest.mark.xdist_group("other-sites")
async def test_a_page_follows_topics_of_a_protected_mesh_with_a_token(http, devtools_port):
    options, login = protected()
    async with (
        site({"/": lambda: LOGIN_PAGE % (port, login["Authorization"])}) as address,
        http(origins=(address,), **options) as (_, node, port),
        Browser(devtools_port) as browser,
    ):
        await node.publish("temp/kitchen", b'{\n  "value": 21.5\n}', keep=True, encoding="any")
        page = await browser.open(f"{address}/")
        assert await page.until("window.got?.[0]?.value", 60) == 21.5, page.errors


async def test_the_limit_for_headers_also_applies_to_later_requests(http):
    async with http() as (_, _, port), asyncio.timeout(60):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        request = b"DELETE /topics/lamp HTTP/1.1\r\nHost: localhost\r\n"
        for _ in range(2):
            writer.write(request + b"\r\n")
            assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 204")
        writer.write(request + b"".join(b"X-%d: %s\r\n" % (n, b"x" * 4000) for n in range(10)) + b"\r\n")
        with suppress(ConnectionResetError):
            assert await reader.read() == b""
        writer.transport.abort()


async def next_event(events):
    return json.loads((await events.content.readuntil(b"\n\n")).removeprefix(b"data: "))


@pytest.mark.integration
@pytest.mark.parametrize("has_room", [True, False])
async def test_a_new_stream_gets_all_kept_values_or_their_count(http, monkeypatch, has_room):
    monkeypatch.setattr(api, "MAX_BACKLOG_BYTES", 0)
    monkeypatch.setattr(api, "_MIN_BACKLOG_BYTES", 10_000)
    monkeypatch.setattr(api, "_SMALL_BODY", 0)
    monkeypatch.setattr(api, "MAX_BODY_BYTES", 20_000 if has_room else -1)
    async with http() as (session, node, _):
        for number in range(50):
            await node.publish(f"u/{number:02}", "x" * 1000, keep=True)
        async with session.get("/topics/u/", headers={"Accept": "text/event-stream"}) as events:
            seen = [await next_event(events)]
            while seen[-1]["topic"] != "u/49":
                seen.append(await next_event(events))
    assert (len(seen), seen[0].get("missed")) == ((50, None) if has_room else (10, 40))


@pytest.mark.integration
@pytest.mark.parametrize(("query", "topics"), [("", ["m/1/x", "m/1"]), ("?exact=1", ["m/1"])])
async def test_a_stream_selects_whole_levels_or_one_topic(http, query, topics):
    async with (
        http() as (session, node, _),
        session.get(f"/topics/m/1{query}", headers={"Accept": "text/event-stream"}) as events,
    ):
        for topic in ("m/2", "m/10", "m/1/x", "m/1"):
            await node.publish(topic, topic, keep=True)
        assert [(await next_event(events))["topic"] for _ in topics] == topics
        async with session.get(f"/topics/m/1{query}") as answer:
            assert await answer.text() == "m/1"
        async with session.get("/topics/m.", headers={"Accept": "text/event-stream"}) as answer:
            assert (answer.status, "'m.*/**'" in await answer.text()) == (400, True)


@pytest.mark.integration
async def test_likely_mistakes_are_refused_and_other_options_are_explained_once(http, caplog):
    async with http() as (session, _, _):
        for method, path, status in 2 * [
            ("PUT", "temp?retain=1", 400),
            ("POST", "badge?tag=04A3F2", 200),
            ("PUT", "bare?keep", 200),
            ("GET", "bare", 200),
            ("PUT", "empty?keep=", 200),
            ("GET", "empty", 404),
            ("PUT", "n/1?keep=1&_=123", 200),
            ("DELETE", "n", 400),
            ("DELETE", "n/", 400),
            ("DELETE", "n/*", 400),
            ("DELETE", "n/+", 400),
            ("DELETE", "n/%23", 400),
            ("PUT", "n/?keep=1", 200),
            ("DELETE", "n/", 204),
            ("DELETE", "n/c++", 204),
            ("GET", "n/1?exact=1", 200),
        ]:
            async with session.request(method, f"/topics/{path}", data="1") as answer:
                assert answer.status == status
        async with session.get("/topics/tele/+/LWT") as answer:
            assert answer.status == 404
            assert "did you mean tele/*/LWT?" in await answer.text()
        for option in ("tags=board=stm32", "peer=bench", "all"):
            assert await status_of(session.post(f"/services/flash?{option}", data="1")) == 400
    assert caplog.text.count("unknown option") == caplog.text.count("option 'tag'") == 1


@pytest.mark.integration
async def test_a_program_has_released_its_value_when_its_deletion_is_answered(http, loopback):
    async with covey.Node(interface=loopback) as detector, http() as (session, _, _):
        await detector.publish("alarm", "on", keep=True)

        async def is_served():
            return await status_of(session.get("/topics/alarm")) == 200

        await until(is_served)
        assert await status_of(session.delete("/topics/alarm")) == 204
        assert not await is_served()


@pytest.mark.integration
async def test_an_event_stream_tells_a_deletion_from_an_empty_message(http):
    async with (
        http() as (session, _, _),
        session.get("/topics/lamp", headers={"Accept": "text/event-stream"}) as events,
    ):
        for method, is_deleted in ("PUT", None), ("DELETE", True):
            (await session.request(method, "/topics/lamp")).release()
            event = await events.content.readuntil(b"\n\n")
            assert json.loads(event.removeprefix(b"data: ")).get("deleted") is is_deleted


@pytest.mark.integration
@pytest.mark.parametrize(("path", "status"), [("door", 504), ("door/", 504), ("lamp/1", 200), ("lamp/", 504)])
async def test_a_lookup_that_times_out_does_not_claim_that_there_is_no_value(http, monkeypatch, path, status):
    async with http() as (session, node, _):
        await node.publish("lamp/1", "on", keep=True)
        monkeypatch.setattr(api, "_GET_TIMEOUT", 0.05)
        monkeypatch.setattr(
            node._running.topics._subscribing, "wait_complete", lambda _: asyncio.Event().wait()
        )
        async with session.get(f"/topics/{path}") as answer:
            assert answer.status == status
        monkeypatch.undo()
