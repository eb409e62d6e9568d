"""One rule for values: every kind of caller reaches every kind of provider, and both read what the other meant."""

import asyncio
import json
import uuid
from collections.abc import Sequence
from contextlib import AsyncExitStack
from datetime import UTC, date, datetime
from decimal import Decimal
from subprocess import PIPE
from types import SimpleNamespace
from typing import Annotated, Any

import pytest
from aiohttp import ClientSession, web

import covey
from covey.mesh.values.codec import Encoding, read_value
from covey.mqtt.broker import ClientLimits
from covey.mqtt.http.api import WebApi
from covey.mqtt.http.listener import HttpListener
from covey.mqtt.protocol.packets import CONTENT_TYPE
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess
from covey.tools.commands.serve import program_handler
from tests.lan.forking import python_process
from tests.mesh.values.test_models import every_kind
from tests.mqtt.helpers import Client
from tests.tools.cli import covey_command, covey_environment

pytestmark = pytest.mark.integration

VALUES = [49, {"gain": 2.5}, [1, None], "open"]
"""As MessagePack, 49 is the character `1`."""
PROVIDERS = ["python", "typed", "program", "mqtt", "mqtt5"]
JSON = "application/json"


def as_text(value):
    return value if isinstance(value, str) else json.dumps(value)


def from_text(text):
    return "open" if text in ("open", b"open") else json.loads(text)


def content_type(value):
    return "text/plain" if isinstance(value, str) else JSON


async def provide_by_mqtt(client, properties):
    while True:
        topic, data, _ = await client.message()
        answer = json.dumps([from_text(data)]).encode()
        client.publish("$answer/" + topic.rpartition("/")[2], answer, properties=properties)


WRAP = 'read -r r; [ "$r" = open ] && r=\\"open\\"; echo "[$r]"'


@pytest.fixture
async def site(loopback):
    """A mesh with each kind of provider. All of them answer with a list that holds the request as they read it."""
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        caller, provider, node = [await enter(covey.Node(name, interface=loopback)) for name in "abc"]
        await enter(provider.serve("python", lambda call: [call.value]))
        await enter(provider.serve("typed", lambda call: [call.value_as(int | dict | list | str)]))
        await enter(provider.serve("raw", lambda call: repr(call.value)))
        await enter(
            provider.serve("program", program_handler(("sh", "-c", WRAP), as_json=True, newline=True))
        )
        server = await enter(MqttServer(node, OpenAccess(), ClientLimits()))
        mqtt_port, application = await server.listen("127.0.0.1", 0), web.Application()
        WebApi(node, server.broker).add_to(application)
        listener = HttpListener(application, None, server.broker.admission)
        stack.push_async_callback(listener.close)
        http = await enter(ClientSession(f"http://127.0.0.1:{await listener.listen('127.0.0.1', 0)}"))
        clients = {
            name: await Client.connect(mqtt_port, name, version=5) for name in ("mqtt", "mqtt5", "caller")
        }
        for client in clients.values():
            stack.callback(client.writer.close)
        await clients["caller"].subscribe("$answer/+", "$error/+")
        for name, properties in (("mqtt", {}), ("mqtt5", {CONTENT_TYPE: JSON})):
            await clients[name].subscribe(f"$serve/{name}/+")
            stack.callback(asyncio.create_task(provide_by_mqtt(clients[name], properties)).cancel)
        for name in PROVIDERS:
            await caller.wait_for_service(name, timeout=60)
        await node.wait_for_service("program", timeout=60)
        yield SimpleNamespace(
            node=caller, gateway=node, http=http, mqtt=clients["caller"], interface=loopback
        )


async def by_call(site, service):
    return [await site.node.call(service, value, type=list[Any]) for value in VALUES]


async def by_encoded_call(site, service):
    return [await site.node.call(service, as_text(value), encoding="any", type=list[Any]) for value in VALUES]


async def by_call_all(site, service):
    return [(await anext(site.node.call_all(service, value, type=list[Any]))).value for value in VALUES]


async def by_map(site, service):
    results = [result async for result in site.node.map(service, VALUES, type=list[Any])]
    return [result.value for result in sorted(results, key=lambda result: VALUES.index(result.job))]


async def run_command(site, *arguments):
    command = covey_command(*arguments, "--json", "--interface", site.interface)
    async with python_process(command, covey_environment(), stdin=PIPE, stdout=PIPE) as process:
        output, _ = await process.communicate("\n".join(map(as_text, VALUES)).encode())
    return [json.loads(line) for line in output.splitlines()]


async def by_call_command(site, service):
    options = [] if service == "typed" else ["--value"]
    lines = await run_command(site, "call", service, "-", "--wait", "60", *options)
    return [json.loads(line["data"]) for line in lines]


async def by_map_command(site, service):
    lines = await run_command(site, "map", service, *([] if service == "typed" else ["--value"]))
    answers = {line["job"]: json.loads(line["data"]) for line in lines}
    return [answers[as_text(value)] for value in VALUES]


async def post(site, service, body, kind):
    async with site.http.post(f"/services/{service}", data=body, headers={"Content-Type": kind}) as response:
        return response.status, await response.read()


async def by_http(site, service):
    return [
        json.loads((await post(site, service, as_text(value), content_type(value)))[1]) for value in VALUES
    ]


async def by_curl_default(site, service):
    form = "application/x-www-form-urlencoded"
    return [json.loads((await post(site, service, as_text(value), form))[1]) for value in VALUES]


async def publish_call(site, service, payload, kind=None):
    site.mqtt.publish(f"$call/{service}/1", payload, properties={CONTENT_TYPE: kind} if kind else {})
    return (await site.mqtt.message())[:2]


async def by_mqtt(site, service):
    return [json.loads((await publish_call(site, service, as_text(value).encode()))[1]) for value in VALUES]


async def by_mqtt5(site, service):
    return [
        json.loads((await publish_call(site, service, as_text(value).encode(), content_type(value)))[1])
        for value in VALUES
    ]


CALLERS = [by_call, by_encoded_call, by_call_all, by_map, by_call_command, by_map_command]
CALLERS += [by_http, by_curl_default, by_mqtt, by_mqtt5]


@pytest.mark.parametrize("call", CALLERS)
async def test_every_caller_exchanges_values_with_every_provider(site, call):
    answers = {service: await call(site, service) for service in PROVIDERS}
    assert answers == {service: [[value] for value in VALUES] for service in PROVIDERS}


async def test_bytes_stay_bytes_unless_a_type_or_a_content_type_says_otherwise(site):
    assert await site.node.call("program", 49) == await site.node.call("mqtt", 49) == b"[49]"
    assert await site.node.call("mqtt5", 49) == [49]
    assert (await run_command(site, "call", "raw", "49", "--wait", "60"))[0]["data"] == "b'49'"
    for kind, body, read in (
        ("application/octet-stream", b"49", "b'49'"),
        ("text/plain", b"49", "'49'"),
        ('Text/Plain; charset="ISO-8859-1"', b"\xe9", "'é'"),
        (JSON, b"49", "49"),
    ):
        assert await post(site, "raw", body, kind) == (200, read.encode())
        assert await publish_call(site, "raw", body, kind) == ("$answer/1", read.encode())
    assert await post(site, "raw", b"{", JSON) == (400, b"The body is not valid JSON.\n")
    assert await publish_call(site, "raw", b"{", JSON) == ("$error/1", b"The body is not valid JSON.")


@pytest.mark.needs("pydantic", "google.protobuf")
@every_kind
async def test_http_and_mqtt_clients_exchange_models_as_json(site, make):
    value, plain, invalid = make()
    kind = type(value)
    async with site.node.serve("model", lambda call: call.value_as(kind)):
        await site.gateway.wait_for_service("model", timeout=60)
        _, by_post = await post(site, "model", json.dumps(plain), JSON)
        _, by_publish = await publish_call(site, "model", json.dumps(plain).encode())
        for answer in (by_post, by_publish):
            assert read_value(Encoding.BYTES, answer, kind) == value
        status, _ = await post(site, "model", json.dumps(invalid), JSON)
        assert status >= 400

    async with site.node.subscribe("model", type=kind) as models:
        await site.gateway.wait_subscribed("model", timeout=60)
        for body in (invalid, plain):
            async with site.http.put("/topics/model", json=body) as response:
                assert response.ok
        site.mqtt.publish("model", json.dumps(plain).encode())
        assert [(await anext(models)).value for _ in range(2)] == [value, value]
        assert models.rejected == 1

    await site.node.publish("kept", value, keep=True)
    async with site.http.get("/topics/kept") as response:
        assert read_value(Encoding.BYTES, await response.read(), kind) == value


def difficult_values():
    """Return values with their types, and with what must arrive."""
    import pydantic
    from google.protobuf.type_pb2 import Type
    from pydantic.alias_generators import to_camel

    class Leg(pydantic.BaseModel, alias_generator=to_camel):
        max_speed: int = 100

    class Trip(pydantic.BaseModel):
        id: int = pydantic.Field(alias="_id")
        device_id: int = pydantic.Field(alias="id")
        legs: Sequence[Leg]
        price: float | Decimal
        key: uuid.UUID | str
        day: datetime | date
        at: datetime
        raw: bytes
        password: Annotated[str, pydantic.PlainSerializer(lambda _: "***", when_used="json")]

    trip = Trip(
        _id=1,
        id=2,
        legs=[Leg(maxSpeed=5)],
        price=Decimal("0.1"),
        key=uuid.UUID(int=5),
        day=date(2026, 1, 1),
        at=datetime(2026, 3, 1, tzinfo=UTC),
        raw=b"\x01\x02",
        password="open sesame",
    )
    masked = trip.model_copy(update={"password": "***"})
    binary = {"raw": b"\xff\x00"}
    message = Type(name="a", oneofs=["b", "c"])
    return [
        (trip, Trip, masked),
        (trip.model_copy(update=binary), Trip, masked.model_copy(update=binary)),
        (message, Type, message),
        ({"message": message}, dict[str, Type], {"message": message}),
        (message.oneofs, list[str], ["b", "c"]),
    ]


async def over_a_topic(site, value, kind):
    topic = f"value/{uuid.uuid4()}"
    async with site.gateway.subscribe(topic, type=kind) as values:
        await site.node.publish(topic, value, keep=True)
        return (await anext(values)).value


async def over_a_call(site, value, kind):
    return await site.node.call("same", value, type=kind)


async def over_a_program(site, value, kind):
    return await site.node.call("cat", value, type=kind)


async def over_http(site, value, kind):
    await site.gateway.publish("out", value, keep=True)
    async with site.http.get("/topics/out") as response:
        headers, body = {"Content-Type": response.content_type}, await response.read()
    assert b"sesame" not in body
    async with site.gateway.subscribe("in", type=kind, own=True) as values:
        async with site.http.put("/topics/in", data=body, headers=headers) as response:
            assert response.ok
        return (await anext(values)).value


async def over_mqtt(site, value, kind):
    await site.node.wait_subscribed("out")
    await site.node.publish("out", value)
    _, payload, _ = await site.mqtt.message()
    assert b"sesame" not in payload
    async with site.gateway.subscribe("in", type=kind, own=True) as values:
        site.mqtt.publish("in", payload)
        return (await anext(values)).value


@pytest.mark.needs("pydantic", "google.protobuf")
@pytest.mark.parametrize("send", [over_a_topic, over_a_call, over_a_program, over_http, over_mqtt])
async def test_all_paths_exchange_models_equal_but_for_what_their_json_hides(site, send):
    async with (
        asyncio.timeout(60),
        site.gateway.serve("same", lambda call: call.value),
        site.gateway.serve("cat", program_handler(("cat",), as_json=True)),
    ):
        for service in ("same", "cat"):
            await site.node.wait_for_service(service)
        await site.mqtt.subscribe("out")
        for value, kind, expected in difficult_values():
            assert await send(site, value, kind) == expected
