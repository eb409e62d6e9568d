"""MQTT 5 properties passing through the mesh."""

import time

import pytest

import covey
from covey.mesh.topics import properties as mesh_properties
from covey.mqtt.protocol import properties as properties_module
from covey.mqtt.protocol.messages import Batch
from covey.mqtt.protocol.packets import (
    CONTENT_TYPE,
    CORRELATION,
    EXPIRY,
    FORMAT,
    RESPONSE_TOPIC,
    USER,
    encode_property,
    read_properties,
    varint,
)
from covey.mqtt.protocol.properties import from_mesh, to_mesh

ALL = {FORMAT: 1, CONTENT_TYPE: "text/plain", RESPONSE_TOPIC: "a/b", CORRELATION: b"\0\xff"}


def encoded(*pairs):
    return b"".join(encode_property(number, value) for number, value in pairs)


def read(properties):
    return read_properties(varint(len(properties)) + properties, 0, frozenset((*ALL, USER)))[0]


@pytest.mark.parametrize(
    "properties",
    [
        encoded(*ALL.items(), (USER, ("unit", "°C")), (USER, ("", ""))),
        encoded((USER, ("a", "1")), (USER, ("b", "2")), (USER, ("a", "3"))),
        encoded((USER, ("content-type", "mine")), (CONTENT_TYPE, "text/plain")),
        encoded((USER, ("mqtt", "x"))),
    ],
)
def test_properties_round_trip(properties):
    texts = to_mesh(Batch("t", [b""], properties=properties))
    back, expires = from_mesh(texts, time.time())
    assert read(back) == read(properties)
    assert expires == 0


def test_an_expiry_counts_from_the_publication():
    texts = to_mesh(Batch("t", [b""], expires=time.monotonic() + 100))
    _, expires = from_mesh(texts, time.time() - 40)
    assert abs(expires - time.monotonic() - 60) < 5


def test_properties_that_mqtt_forbids_are_omitted():
    texts = {"payload-format": "7", "response-topic": "a/#", "correlation-data": "?", "x\0": "", "unit": "m"}
    texts["message-expiry"] = "soon"
    assert from_mesh(texts, 0.0) == (encode_property(USER, ("unit", "m")), 0.0)


@pytest.mark.parametrize("value", ["AAAA", "yes", ""])
def test_a_programs_property_named_mqtt_is_one_like_any_other(value):
    encoded, _ = from_mesh({"mqtt": value, "unit": "K"}, 0.0)
    assert properties_module.decode_properties(encoded) == {USER: [("mqtt", value), ("unit", "K")]}


def test_a_will_may_have_an_invalid_response_topic():
    will = Batch("t", [b""], properties=encode_property(RESPONSE_TOPIC, ""))
    assert to_mesh(will) == {"response-topic": ""}
    assert from_mesh(to_mesh(will), 0.0) == (b"", 0.0)


async def test_clients_and_programs_read_each_others_properties_at_every_broker(serve, connect, loopback):
    (first, one), (second, _) = await serve("one"), await serve("other")
    reader = await connect(second, "reader", version=5)
    await reader.subscribe("t/#", options=8)
    async with covey.Node("program", interface=loopback) as program, program.subscribe("t/") as messages:
        await one.wait_subscribed("t/x", 2, timeout=20)
        await program.wait_subscribed("t/x", timeout=20)
        writer = await connect(first, "writer", version=5)
        writer.publish("t/x", b"1", retain=True, properties={**ALL, EXPIRY: 1000, USER: [("unit", "°C")]})
        packet, content = await reader.read()
        assert packet == 0x31
        found, _, end = read_properties(content, 5, frozenset((*ALL, EXPIRY, USER)))
        assert (found.pop(EXPIRY) > 900, found, content[end:]) == (
            True,
            {**ALL, USER: [("unit", "°C")]},
            b"1",
        )
        message = await anext(messages)
        assert (message.value, message.keep, message.properties["unit"]) == (1, True, "°C")
        await program.publish("t/y", 2, properties={"unit": "m"})
        _, content = await reader.read()
        assert read_properties(content, 5, frozenset((USER,)))[0] == {USER: [("unit", "m")]}


def test_the_largest_properties_leave_room_for_what_brokers_add():
    batches = (
        Batch(
            "t", [b""], 2, properties=encode_property(USER, ("a", "x" * size)), uid=1 << 62, will_of="f" * 24
        )
        for size in range(4100, 4000, -1)
    )
    largest = next(filter(properties_module.fits_mesh, batches))
    texts = mesh_properties.read_properties(
        mesh_properties.encode_properties(properties_module.for_brokers(largest))
    )
    assert (texts["$covey/qos"], len(texts["a"])) == ("2", 4090)


@pytest.mark.integration
async def test_no_client_gets_bytes_that_are_declared_as_text(serve, connect, loopback):
    port, _ = await serve()
    reader, writer = await connect(port, version=5), await connect(port, version=5)
    await reader.subscribe("t")
    assert await writer.ack("t", b"\xff", properties={FORMAT: 1}) == 0x99
    async with covey.Node("program", interface=loopback) as program:
        await program.wait_subscribed("t")
        for data, declared in (b"\xfe", None), (b"text", 1):
            await program.publish("t", data, properties={"payload-format": "1"})
            assert (await reader.message(), reader.properties.get(FORMAT)) == (("t", data, False), declared)
