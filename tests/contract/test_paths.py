"""The fixture `mesh` really sends calls and messages over the path that a test names."""

import pytest

pytestmark = pytest.mark.integration


@pytest.fixture
def path(topic_path):
    return topic_path


def port(endpoint):
    return int(endpoint.rpartition(":")[2])


async def test_connections_take_the_named_path(mesh, path, firewall):
    first, second = await mesh.pair("first", "second")
    async with second.serve("echo", lambda call: call.data), first.subscribe("t") as messages:
        await first.wait_for_service("echo", timeout=60)
        assert await first.call("echo", b"call", timeout=60) == b"call"
        await second.wait_subscribed("t", timeout=60)
        await second.publish("t", b"message")
        assert (await anext(messages)).value == b"message"
        assert second.statistics().multicast_subscribers == (path == "multicast")
    ports = mesh.ports - {port(firewall.hub)}
    if path in ("direct", "multicast"):
        assert {port(second.endpoint), second.topics_port} <= ports
    elif path == "called back":
        assert ports == {port(first.endpoint)}
    else:
        assert not ports
