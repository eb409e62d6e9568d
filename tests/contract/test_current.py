"""What `Node.current` and `Subscription.next` promise in both APIs."""

import time

import pytest

import covey
from tests.mesh.paths import PATHS

pytestmark = pytest.mark.integration


@pytest.fixture
def path():
    return PATHS[0]


async def test_an_older_value_never_takes_the_place_of_the_current_one(mesh):
    reader, writer = await mesh.pair("reader", "writer")
    assert await reader.current("target", type=int) is None
    await reader.keep("target", 18, sent=time.time() - 2000)
    await writer.keep("target", "warm", sent=time.time() - 1000)
    await writer.keep("target/night", 16)
    assert [message.value for message in await reader.get("target", exact=True, type=int)] == [18]

    assert (await reader.current("target")).value == "warm"
    assert (await reader.current("target", type=str, max_age=1500)).sender.name == "writer"
    assert await reader.current("target", type=int) is None
    assert await reader.current("target", max_age=500) is None


async def test_a_star_in_a_topic_is_no_wildcard(mesh):
    node = await mesh.node("node")
    for topic in ("a/*", "a/**b", "a/b"):
        await node.keep(topic, topic)
    for topic in ("a/*", "a/**b"):
        assert (await node.current(topic)).value == topic
    for topic in ("", "a/", "a/**", "*/b"):
        assert await node.current(topic) is None


@pytest.mark.parametrize("option", [{"max_age": 0}, {"timeout": "long"}])
async def test_current_checks_its_durations(mesh, option):
    node = await mesh.node("node")
    with pytest.raises((covey.OptionError, TypeError), match=next(iter(option))):
        await node.current("target", **option)


@pytest.mark.parametrize("options", [{}, {"latest": True}, {"type": int, "max_age": 600}])
async def test_a_subscription_goes_on_after_a_timeout(mesh, options):
    reader, writer = await mesh.pair("reader", "writer")
    async with reader.subscribe("t", **options) as messages:
        await writer.wait_subscribed("t", timeout=60)
        for number in range(3):
            with pytest.raises(TimeoutError, match=r"nothing arrived within 0\.01 seconds"):
                await messages.next(timeout=0.01)
            await writer.publish("t", number)
            assert (await messages.next(timeout=60)).value == number
