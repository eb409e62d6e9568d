"""A guest's permissions apply to every protocol of the broker, and to every source of messages."""

import asyncio
import json
from base64 import b64encode
from contextlib import AsyncExitStack, suppress
from urllib.parse import quote

import pytest
from aiohttp import ClientError, ClientSession, web
from msgspec.msgpack import encode

import covey
from covey.mesh.topics.subscription import inbox_of
from covey.mqtt.cluster import wire
from covey.mqtt.http.api import WebApi
from covey.mqtt.http.listener import HttpListener
from covey.mqtt.sessions.access import CertifiedGuests, key_of
from covey.security.sodium import public_key_of
from covey.security.trust.patterns import Patterns
from covey.security.trust.permissions import UNRESTRICTED, Permissions
from tests.mesh.key_helpers import CertificateAuthority
from tests.mqtt.helpers import meet
from tests.waiting import until

pytestmark = pytest.mark.integration
LAMPS = Patterns(("lamp/**",))
ONLY_LAMPS = Permissions(publish=LAMPS, subscribe=LAMPS, offer=LAMPS, call=LAMPS)
FORBIDDEN, ALLOWED = "door/1", "lamp/1"


def key(name):
    return public_key_of(key_of(name.encode()))


class Site:
    """A broker with HTTP, and its guests: `boss` may do everything, `lamp` may use `lamp/**`."""

    def __init__(self, stack, serve, connect, loopback):
        self.stack, self.serve, self._connect, self._loopback = stack, serve, connect, loopback
        self.guests = {key("boss"): UNRESTRICTED, key("lamp"): ONLY_LAMPS}

    async def start(self):
        self.port, self.node = await self.serve(access=CertifiedGuests(self.guests.get), settle=0)
        self.broker = self.serve.brokers[self.node]
        application = web.Application()
        WebApi(self.node, self.broker).add_to(application)
        listener = HttpListener(application, None, self.broker.admission)
        self.stack.push_async_callback(listener.close)
        port = await listener.listen("127.0.0.1", 0)
        self.http = await self.stack.enter_async_context(ClientSession(f"http://127.0.0.1:{port}"))

    async def client(self, guest, name="", *, via="mqtt", port=None, **options):
        if via == "websocket":
            relay = await asyncio.start_server(self._relay, "127.0.0.1", 0)
            self.stack.callback(relay.close)
            port = relay.sockets[0].getsockname()[1]
        return await self._connect(port or self.port, name, version=5, user=guest, password=guest, **options)

    async def _relay(self, reader, writer):
        async def inward():
            with suppress(ConnectionError):
                while data := await reader.read(1 << 16):
                    await socket.send_bytes(data)
            await socket.close()

        async with self.http.ws_connect("/mqtt", protocols=["mqtt"]) as socket:
            task = asyncio.create_task(inward())
            try:
                async for message in socket:
                    writer.write(message.data)
            finally:
                task.cancel()
                writer.close()

    def request(self, method, path, guest, headers=None):
        basic = b64encode(f"{guest}:{guest}".encode()).decode()
        headers = {"Authorization": f"Basic {basic}", **(headers or {})}
        return self.http.request(method, quote(path), data=None if method == "GET" else b"x", headers=headers)

    async def member(self):
        node = await self.stack.enter_async_context(covey.Node("member", interface=self._loopback, settle=0))
        await self.node.wait_for_peers()
        return node

    async def other_broker(self):
        port, node = await self.serve("other", access=CertifiedGuests(self.guests.get), settle=0)
        await meet(self.serve, self.node, node)
        return port, node


@pytest.fixture
async def site(serve, connect, loopback):
    async with AsyncExitStack() as stack:
        site = Site(stack, serve, connect, loopback)
        await site.start()
        yield site


# Each path tries the forbidden name and then the allowed one, and returns the first name that came through.


async def publishing(site, via, action):
    boss = await site.client("boss")
    await boss.subscribe("#", "$SYS/forged")
    for topic in (FORBIDDEN, "$SYS/forged", wire.TOPIC, ALLOWED):
        if via == "http":
            async with site.request(action, f"/topics/{topic}", "lamp") as answer:
                is_refused = answer.status == 403
        elif action == "will":
            client = await site.client("lamp", via=via, will=(topic, b"x", 0, False))
            is_refused = client.connack[1] == 0x87
            client.abort()
        else:
            client = await site.client("lamp", via=via)
            is_refused = await client.ack(topic, b"x", retain=action == "retain") == 0x87
        assert is_refused == (topic != ALLOWED), topic
    return (await boss.message())[0]


async def calling(site, via, _action):
    member, called = await site.member(), asyncio.Queue()
    for name in (FORBIDDEN, "$covey/secret", ALLOWED):
        await site.stack.enter_async_context(member.serve(name, lambda call: called.put_nowait(call.service)))
        await site.node.wait_for_service(name)
    for guest, name in (("lamp", FORBIDDEN), ("boss", "$covey/secret"), ("lamp", ALLOWED)):
        if via == "http":
            async with site.request("POST", f"/services/{name}", guest) as answer:
                is_refused = answer.status == 403
        else:
            is_refused = await (await site.client(guest, via=via)).ack(f"$call/{name}/1", b"x") == 0x87
        assert is_refused == (name != ALLOWED), name
    return await called.get()


async def offering(site, via, _action):
    member, boss, lamp = (
        await site.member(),
        await site.client("boss", via=via),
        await site.client("lamp", via=via),
    )
    assert await boss.subscribe("$serve/$covey/secret/+", wire.TOPIC, "$share/g/$covey/#") == b"\x87" * 3
    assert await lamp.subscribe(f"$serve/{FORBIDDEN}/+", f"$serve/{ALLOWED}/+") == b"\x87\0"
    await member.wait_for_service(ALLOWED)
    return next(name for name in member.services() if not name.startswith("$covey/mqtt/"))


async def receiving(site, via, source):
    port, node = await site.other_broker() if "other broker" in source else (site.port, site.node)
    if is_member := source in ("member", "kept"):
        node = await site.member()
    boss = await site.client("boss", port=port)
    is_stored = "retained" in source or source == "kept"

    async def send():
        if node is not site.node and not is_stored and "queued" not in source:
            await node.wait_subscribed(ALLOWED)
        for topic in (FORBIDDEN, ALLOWED):
            await (
                node.publish(topic, b"x", keep=is_stored)
                if is_member
                else boss.ack(topic, b"x", retain=is_stored)
            )

    if "queued" in source:
        lamp = await site.client("lamp", "c", port=port, clean=False, expiry=100)
        await lamp.subscribe("#", qos=1)
        await lamp.leave()
        await send()
        return await only_topic(await site.client("lamp", "c", via=via, clean=False, expiry=100))
    if is_stored:
        await send()
    if via == "http":
        async with site.request("GET", "/topics/**", "lamp", {"Accept": "text/event-stream"}) as events:
            if not is_stored:
                await send()
            return await first_event(events)
    lamp = await site.client("lamp", via=via)
    await lamp.subscribe("$share/g/#" if source == "shared" else "#")
    if not is_stored:
        await send()
    return await only_topic(lamp)


async def first_event(response):
    while not (line := await response.content.readline()).startswith(b"data:"):
        pass
    return json.loads(line.removeprefix(b"data:"))["topic"]


async def only_topic(client):
    topic, _, _ = await client.message()
    await client.sync()  # Retained messages come in any order.
    return topic


SOURCES = ["live", "retained", "member", "kept", "other broker", "retained at other broker"]
PATHS = [
    *((publishing, via, action) for via in ("mqtt", "websocket") for action in ("publish", "retain", "will")),
    *((publishing, "http", action) for action in ("PUT", "POST", "DELETE")),
    *((calling, via, "call") for via in ("mqtt", "websocket", "http")),
    *((offering, via, "offer") for via in ("mqtt", "websocket")),
    *((receiving, via, source) for via in ("mqtt", "websocket", "http") for source in SOURCES),
    *(
        (receiving, via, source)
        for via in ("mqtt", "websocket")
        for source in ("shared", "queued", "queued at other broker")
    ),
]


@pytest.mark.promise("clients")
@pytest.mark.parametrize(("path", "via", "kind"), PATHS)
async def test_permissions_hold_on_every_path(site, path, via, kind):
    assert await path(site, via, kind) == ALLOWED


@pytest.mark.promise("sessions")
@pytest.mark.parametrize("where", ["same broker", "other broker"])
async def test_a_session_belongs_to_the_guest_that_created_it(site, where):
    port = site.port if where == "same broker" else (await site.other_broker())[0]
    lasting = {"clean": False, "expiry": 100}
    owner = await site.client("boss", "door", will=("lamp/alarm", b"x", 0, False), **lasting)
    await owner.subscribe("lamp/#", qos=1)
    for options in (lasting, {}):
        intruder = await site.client("lamp", "door", port=port, **options)
        assert intruder.connack[:2] == b"\0\0"
    await owner.sync()
    await owner.leave()
    assert (await site.client("boss", "door", port=port, **lasting)).connack[0] == 1


@pytest.mark.promise("clients")
async def test_revocation_ends_everything_that_a_guest_has_open(site):
    member, boss = await site.member(), await site.client("boss")
    await boss.subscribe("lamp/#")
    will = ("lamp/will", b"x", 0, False)
    clients = [await site.client("lamp", via=via, will=will) for via in ("mqtt", "websocket")]
    absent = await site.client("lamp", "absent", clean=False, expiry=100)
    await absent.subscribe("$serve/lamp/dim/+")
    await absent.leave()
    await clients[0].subscribe("$serve/lamp/dim/+")
    await member.wait_for_service("lamp/dim")
    async with site.request("GET", "/topics/lamp/", "lamp", {"Accept": "text/event-stream"}) as events:
        del site.guests[key("lamp")]
        with suppress(ClientError):
            await events.read()
    for client in clients:
        assert await client.ended() == b"\xe0\x01\x87"
    await until(lambda: "lamp/dim" not in member.services())
    assert len(site.broker.sessions) == 1
    await boss.sync()


@pytest.mark.promise("brokers")
async def test_a_member_gains_nothing_by_acting_as_a_broker(serve, connect, loopback, tmp_path):
    ca, topics = CertificateAuthority(tmp_path), Patterns(("lamp/**", "$covey/**"))
    (port, node), (_, other) = [await serve(name, trust=ca.member(name)) for name in ("one", "other")]
    await meet(serve, node, other)
    forged = {"type": "retained", "topic": "door/1", "payload": b"x", "qos": 1, "properties": b"", "at": 1.0}
    asked = []
    async with (
        covey.Node(trust=ca.member("lamp", Permissions(topics, topics)), interface=loopback) as lamp,
        lamp.subscribe("$covey/") as overheard,
        lamp.serve(wire.CLAIM, asked.append),
        lamp.serve(wire.TELL, asked.append),
    ):
        await node.wait_for_service(wire.TELL, 2)
        await lamp.wait_for_service(wire.TELL, 2)
        client = await connect(port, "c", clean=False)
        await client.ack("safe/code", b"1234", retain=True)
        requests = {
            wire.TELL: b"0",
            wire.HOLD: b"c",
            wire.CLAIM: b"c",
            wire.UPDATE: encode({"statements": [forged]}),
        }
        for service, request in requests.items():
            with pytest.raises(covey.ServiceError, match="only MQTT brokers"):
                await lamp.call(service, request, peer=node.uuid)
        await client.sync()
        await until(lambda: len(serve.brokers[other].exchange.retention.messages))
        assert [
            retained.batch.topic for retained in serve.brokers[node].exchange.retention.messages.all()
        ] == ["safe/code"]
        assert (asked, inbox_of(overheard).take_all()) == ([], [])


@pytest.mark.promise("clients")
async def test_a_broker_with_a_limited_certificate_serves_its_topics_and_refuses_others(
    serve, connect, loopback, tmp_path
):
    ca, topics = CertificateAuthority(tmp_path), Patterns(("temp/*",))
    port, node = await serve(trust=ca.member("limited", Permissions(topics, topics)))
    client = await connect(port, "c", version=5)
    assert await client.subscribe("door/#", "temp/kitchen") == b"\x87\0"
    assert await client.ack("door/1", b"open") == 0x87
    async with covey.Node(trust=ca.member("sensor"), interface=loopback) as sensor:
        await sensor.wait_subscribed("temp/kitchen")
        await sensor.publish("temp/kitchen", 21.5)
        assert await client.message() == ("temp/kitchen", b"21.5", False)
    assert node.statistics().offences["permission"] == 2


@pytest.mark.parametrize("accept", ["application/json", "text/event-stream"])
async def test_the_brokers_own_prefixes_give_no_access_to_topics_of_the_mesh(site, accept):
    for topic in ("$SYS/plant", "$error/plant", "$answer/plant", "$serve/lamp/1", ALLOWED):
        await site.node.publish(topic, "x", keep=True)
    async with site.request("GET", "/topics/", "lamp", {"Accept": accept}) as answer:
        assert b"$" not in await answer.content.readuntil(ALLOWED.encode())


def test_a_guest_has_the_name_of_its_certificate():
    access = CertifiedGuests({key("thermo"): ONLY_LAMPS}.get, {key("thermo"): "thermo"}.get)
    assert access.admit("doorbell", b"thermo").name == "thermo"
