"""A value without a JSON form reaches clients as MessagePack, on every path."""

import numpy
import pytest

import covey
from covey.mesh.values.codec import Encoding, decode_value
from covey.mesh.values.json_values import MAX_ITEMS
from covey.mqtt.protocol.packets import CONTENT_TYPE

pytestmark = pytest.mark.integration
FRAME = numpy.ones(MAX_ITEMS + 1, "u1")


@pytest.mark.parametrize("is_nested", [False, True], ids=["bare", "nested"])
@pytest.mark.parametrize("path", ["live", "kept", "answer"])
async def test_a_large_array_arrives_as_bytes_with_a_content_type(serve, connect, loopback, path, is_nested):
    value = {"frame": FRAME} if is_nested else FRAME
    port, node = await serve()
    client = await connect(port, version=5)
    async with covey.Node("camera", interface=loopback) as camera, camera.serve("snap", lambda _: value):
        await node.wait_for_service("snap", timeout=60)
        if path == "kept":
            await camera.publish("frame", value, keep=True)
        await client.subscribe("frame", "$answer/+")
        if path == "answer":
            client.publish("$call/snap/1", b"")
        elif path == "live":
            await camera.wait_subscribed("frame")
            await camera.publish("frame", value, properties={"content-type": "image/raw"})
        _, payload, _ = await client.message()
    assert client.properties[CONTENT_TYPE] == "application/vnd.msgpack"
    found = decode_value(Encoding.MSGPACK, payload)
    assert numpy.array_equal(found["frame"] if is_nested else found, FRAME)
