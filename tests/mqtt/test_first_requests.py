"""A new agent answers each kind of request, also if that is its first one and a subscriber is slow to connect.

The first publication waits for the subscribers. In one process, or with an idle subscriber, that wait is too short for
any of its timers to expire, so these tests use real processes and suspend the subscriber.
"""

import signal
import socket
import sys

import pytest

from .helpers import Client

pytestmark = pytest.mark.lan
COVEY = [sys.executable, "-m", "covey"]
PROGRAM = """
import covey.blocking as covey
with covey.Node("display") as node, node.serve("echo", lambda call: 1), node.subscribe("t") as messages:
    print("ready", flush=True)
    for message in messages:
        print("got", "deletion" if message.deleted else message.value, flush=True)
"""


def http(method, path, status, *options):
    async def request(host):
        words = ["-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-X", method, *options]
        assert (await host.run(["curl", *words, f"localhost:8670{path}"])).output.strip() == str(status)

    return request


def mqtt(exchange, **options):
    async def request(host):
        with host.inside():
            connection = socket.create_connection(("127.0.0.1", 1883))
        client = await Client.connect(connection, **options)
        await exchange(client)
        client.abort()

    return request


async def publish_with_qos_0(client):
    client.publish("t", b"1")
    await client.sync()


async def publish_with_qos_2(client):
    client.publish("t", b"1", qos=2)
    assert await client.read() == (0x50, b"\0\1")
    client.send(b"\x62\x02\0\1")
    assert await client.read() == (0x70, b"\0\1")


async def subscribe_and_unsubscribe(client):
    await client.subscribe("t")
    client.send(b"\xa2\x05\0\1\0\1t")
    assert await client.read() == (0xB0, b"\0\1")


REQUESTS = {
    "PUT": (http("PUT", "/topics/t", 200, "-d", "1"), "1"),
    "POST": (http("POST", "/topics/t?keep=1", 200, "-d", "1"), "1"),
    "DELETE": (http("DELETE", "/topics/t", 204), "deletion"),
    "GET": (http("GET", "/topics/t", 404), None),
    "GET of a pattern": (http("GET", "/topics/t/", 200), None),
    "call": (http("POST", "/services/unknown", 404, "-d", "1"), None),
    "token": (http("POST", "/token", 200), None),
    "QoS 0 and PINGREQ": (mqtt(publish_with_qos_0), "1"),
    "QoS 1": (mqtt(lambda client: client.ack("t", b"1", retain=True)), "1"),
    "QoS 2": (mqtt(publish_with_qos_2), "1"),
    "will": (mqtt(Client.sync, will=("t", b"1", 1, False)), "1"),
    "SUBSCRIBE": (mqtt(subscribe_and_unsubscribe), None),
    "DISCONNECT": (mqtt(Client.leave), None),
}


@pytest.mark.parametrize("kind", REQUESTS)
async def test_the_first_request_is_answered(lan, kind):
    request, delivered = REQUESTS[kind]
    (host,) = lan(hosts=1).hosts
    options = {"env": {"COVEY_TRUST": "open"}}
    display = await host.start([sys.executable, "-c", PROGRAM], **options)
    await display.read_until("ready")
    agent = await host.start([*COVEY, "agent", "--http", "8670", "--api", "--mqtt", "--no-store"], **options)
    await agent.read_until("display")
    await host.run(["curl", "-s", "--noproxy", "*", "--retry", "30", "--retry-connrefused", "localhost:8670"])
    display.send_signal(signal.SIGSTOP)
    try:
        await request(host)
    finally:
        display.send_signal(signal.SIGCONT)
    if delivered:
        await display.read_until(f"got {delivered}")
