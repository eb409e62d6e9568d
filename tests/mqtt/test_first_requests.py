"""A new agent answers each kind of request, also if that is its first one and a subscriber is slow to connect.

The first publication waits for the subscribers. In one process, or with an idle subscriber, that wait is too short for
any of its timers to expire, so these tests use real processes and suspend the subscriber.
"""

import asyncio
import signal
import socket
import sys
from contextlib import closing

import pytest

from covey.mqtt.protocol.packets import field, packet
from tests.waiting import TIMEOUT

from .helpers import Client

pytestmark = pytest.mark.lan
COVEY = [sys.executable, "-m", "covey"]
EVENTS = "Accept: text/event-stream\r\n"
UPGRADE = (
    "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Protocol: mqtt\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)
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


def stream(path, headers, exchange=None):
    """Return a request whose answer has no end, so that only its beginning can be checked."""

    async def request(host):
        with host.inside():
            connection = socket.create_connection(("127.0.0.1", 8670))
        reader, writer = await asyncio.open_connection(sock=connection)
        with closing(writer):
            writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost:8670\r\n{headers}\r\n".encode())
            async with asyncio.timeout(TIMEOUT):
                head = await reader.readuntil(b"\r\n\r\n")
                assert head.split()[1] == (b"101" if exchange else b"200")
                if exchange:
                    await exchange(reader, writer)

    return request


async def publish_by_websocket(reader, writer):
    connect = packet(0x10, field("MQTT") + b"\4\2\0\0" + field("page"))
    publish = packet(0x32, field("t") + b"\0\1" + b"1")
    for sent, answer in ((connect, b"\x20\2\0\0"), (publish, b"\x40\2\0\1")):
        writer.write(bytes((0x82, 0x80 | len(sent))) + bytes(4) + sent)  # A mask of zeros changes nothing.
        assert await reader.readexactly(6) == b"\x82\4" + answer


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
    "event stream": (stream("/topics/t", EVENTS), None),
    "call": (http("POST", "/services/echo", 200, "-d", "1"), None),
    "call of nobody": (http("POST", "/services/unknown", 404, "-d", "1"), None),
    "token": (http("POST", "/token", 200), None),
    "OPTIONS": (http("OPTIONS", "/topics/t", 204), None),
    "WebSocket": (stream("/mqtt", UPGRADE, publish_by_websocket), "1"),
    "status": (http("GET", "/status.json", 200), None),
    "metrics": (http("GET", "/metrics", 200), None),
    "targets": (http("GET", "/prometheus/web", 200), None),
    "changes of the page": (stream("/changes", EVENTS), None),
    "value on the page": (stream("/topic?id=1", EVENTS), None),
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
    servers = ["--http", "8670", "--show-values", "--api", "--mqtt", "--no-store"]
    agent = await host.start([*COVEY, "agent", *servers], **options)
    await agent.read_until("display")
    await host.run(["curl", "-s", "--noproxy", "*", "--retry", "30", "--retry-connrefused", "localhost:8670"])
    display.send_signal(signal.SIGSTOP)
    if kind == "call":  # Only the program itself can answer.
        asyncio.get_running_loop().call_later(1, display.send_signal, signal.SIGCONT)
    try:
        await request(host)
    finally:
        display.send_signal(signal.SIGCONT)
    if delivered:
        await display.read_until(f"got {delivered}")
