"""What a long-running program repeats must be freed at once.

A garbage collection is due after a number of objects, however large they are, and the commands make it rare. So a
reference cycle that holds a message or a list of files lets an agent grow by hundreds of megabytes.
"""

import asyncio
import gc
import json
import os
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from enum import Enum
from itertools import count
from types import FrameType
from unittest.mock import patch

import pytest
from aiohttp import ClientSession, web

import covey
from covey.discovery.announce.wire import decode_advertisement
from covey.mesh.catalog.checks import Checker
from covey.mqtt.broker import ClientLimits
from covey.mqtt.http.api import WebApi
from covey.mqtt.http.listener import HttpListener
from covey.mqtt.server import MqttServer
from covey.mqtt.sessions.access import OpenAccess
from covey.tools.catalog.config_file import AgentConfig
from covey.tools.catalog.configured import Configured
from tests.files.trees import write_tree
from tests.mqtt.helpers import Client
from tests.waiting import TIMEOUT, until

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("covey_network")]
ROUNDS = 4


@asynccontextmanager
async def transfers(server, client, folder):
    source = write_tree(folder / "data", {})
    write_tree(folder / "in/conflict", {"file": b"own"})

    async def send():
        write_tree(source, {"file": os.urandom(10)})
        for options, outcome in (
            ({}, "updated"),
            ({"dry_run": True}, "unchanged"),
            ({"name": "conflict"}, "failed"),
        ):
            (result,) = await covey.send_files(client, source, wait=TIMEOUT, **options)
            assert result.outcome == outcome
        await anext(arrivals)
        await anext(arrivals)

    async with covey.receive_files(server, folder / "in") as arrivals:
        yield send


async def answer(call):
    if call.data == b"fail":
        raise covey.ServiceError("no")
    if call.data == b"hang":
        await asyncio.Event().wait()
    return call.data


@asynccontextmanager
async def calls(server, client, _folder):
    def in_thread(call):
        if call.data == b"fail":
            raise covey.ServiceError("no")

    async def call():
        for service in ("echo", "thread"):
            await client.call(service, b"1")
            with pytest.raises(covey.CallFailed):
                await client.call(service, b"fail")
        with pytest.raises(TimeoutError):
            await client.call("echo", b"hang", timeout=0.02)
        with pytest.raises(covey.CoveyError):
            await client.call("missing", b"1", timeout=0.02)
        assert [result.error async for result in client.call_all("echo", b"1")] == [None]

    async with server.serve("echo", answer), server.serve("thread", in_thread):
        yield call


@asynccontextmanager
async def refused_calls(server, client, _folder):
    async def call():
        for options in ({}, {"peer": "server"}):
            with pytest.raises(covey.CallRefused):
                await client.call("echo", b"1", **options)

    no_thread = patch("covey.system.threads.start_worker", side_effect=RuntimeError)
    async with server.serve("echo", lambda call: call.data, thread=True):
        await client.wait_for_service("echo", timeout=TIMEOUT)
        with no_thread:
            yield call


@asynccontextmanager
async def maps(server, client, _folder):
    async def endless():
        yield b"1"
        while True:
            yield b"hang"

    async def run():
        assert len([result async for result in client.map("echo", [b"1", b"fail"])]) == 2
        for jobs in ([b"1", *[b"hang"] * 100], endless()):
            async with client.map("echo", jobs, timeout=TIMEOUT) as abandoned:
                await anext(abandoned)

    async with server.serve("echo", answer):
        yield run


@asynccontextmanager
async def streams(server, client, _folder):
    async def items(call):
        yield b"1"
        yield await answer(call)

    async def read():
        assert len([item async for item in client.stream("items", b"2")]) == 2
        with pytest.raises(covey.CallFailed):
            _ = [item async for item in client.stream("items", b"fail")]
        async with client.stream("items", b"hang") as abandoned:
            await anext(abandoned)

    async with server.serve("items", items):
        yield read


@asynccontextmanager
async def reads(server, client, _folder):
    async def read():
        assert await client.get("t", timeout=TIMEOUT)
        assert await client.current("t", timeout=TIMEOUT)
        assert await client.find("web", timeout=TIMEOUT) == []

    await server.publish("t", 1, keep=True)
    yield read


@asynccontextmanager
async def subscriptions(server, client, _folder):
    async def subscribe():
        for options in ({}, {"latest": True}):
            async with client.subscribe("t", **options) as messages:
                await anext(messages)

    await server.publish("t", 1, keep=True)
    yield subscribe


@asynccontextmanager
async def http_requests(server, client, _folder):
    async def request():
        async with ClientSession(url) as session:
            for method, path, data, is_ok in (
                ("POST", "/topics/t?keep=1", b"1", True),
                ("GET", "/topics/t", None, True),
                ("POST", "/services/echo", b"1", True),
                ("POST", "/services/echo", b"fail", False),
                ("POST", "/services/missing?timeout=0.02", b"1", False),
                ("POST", "/topics/unread", b"1", True),
                ("GET", "/topics/missing", None, False),
            ):
                async with session.request(method, path, data=data) as response:
                    assert response.ok == is_ok
            async with session.get("/topics/t", headers={"Accept": "text/event-stream"}) as events:
                await events.content.readline()
            async with session.ws_connect("/mqtt", protocols=["mqtt"]):
                pass

    async with client.serve("echo", answer), MqttServer(server, OpenAccess(), ClientLimits()) as mqtt:
        application = web.Application()
        WebApi(server, mqtt.broker, (), require_tls=False).add_to(application)
        listener = HttpListener(application, None, mqtt.broker.admission)
        try:
            url = f"http://127.0.0.1:{await listener.listen('127.0.0.1', 0)}"
            yield request
        finally:
            await listener.close()


@asynccontextmanager
async def mqtt_sessions(server, _client, _folder):
    numbers = count()

    async def visit():
        for version, is_orderly in ((4, True), (5, False)):
            device = await Client.connect(
                port, f"d{next(numbers)}", version=version, will=("w", b"1", 0, False)
            )
            await device.subscribe("t", qos=1)
            device.publish("t", b"1")
            await device.message()
            if is_orderly:
                await device.leave()
            device.abort()

    async with MqttServer(server, OpenAccess(), ClientLimits()) as mqtt:
        port = await mqtt.listen("127.0.0.1", 0)
        yield visit


@asynccontextmanager
async def checks(_server, _client, _folder):
    async def respond(reader, writer):
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            request = await reader.readuntil(b"\r\n\r\n")
            writer.write(
                b"HTTP/1.1 %d X\r\nContent-Length: 0\r\n\r\n" % (200 if b"/good" in request else 500)
            )
        writer.close()

    async def check():
        for kind in ("listens", "tcp", "/good", "/bad", ("true",), ("false",)):
            for tried in (port, 1):
                await checker.run(kind, ["127.0.0.1"], tried, TIMEOUT, is_local=True)

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as listener:
        port = listener.sockets[0].getsockname()[1]
        checker = Checker()
        try:
            yield check
        finally:
            await checker.close()


@asynccontextmanager
async def reloads(server, _client, folder):
    file = folder / "agent.toml"
    file.touch()
    full = f"""tags = ["a"]
        offer.web = {{port = 80, check = "tcp"}}
        serve.hi = ["echo"]
        receive.models = {json.dumps(str(folder / "in"))}"""

    async def reload():
        for text, is_applied in (
            (full, lambda: "files/models" in server.own_services),
            ("", lambda: not server.own_services),
        ):
            (folder / "new").write_text(text)
            (folder / "new").replace(file)
            await until(is_applied)

    async with Configured(server, AgentConfig(), str(file), print, interval=0.01):
        yield reload


def own_objects():
    """Count the instances of covey's classes, and the frames of its functions that tracebacks keep."""
    decode_advertisement.cache_clear()
    names = Counter()
    for one in gc.get_objects():
        if type(one) is FrameType:
            names[f"{one.f_globals.get('__name__')}.{one.f_code.co_qualname}"] += 1
        elif not issubclass(type(one), type | Enum):
            names[f"{type(one).__module__}.{type(one).__qualname__}"] += 1
    return Counter({name: number for name, number in names.items() if name.startswith("covey.")})


@pytest.mark.parametrize(
    "job",
    [
        transfers,
        calls,
        refused_calls,
        maps,
        streams,
        reads,
        subscriptions,
        http_requests,
        mqtt_sessions,
        checks,
        reloads,
    ],
)
async def test_nothing_survives_a_job_without_a_garbage_collection(tmp_path, job):
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(covey.Node("server"))
        client = await stack.enter_async_context(covey.Node("client"))
        await client.wait_for_peers(1, timeout=TIMEOUT)
        for node in (server, client):
            node.events()  # A node stores a limited number of events for its first reader, which this drops.
        repeat = await stack.enter_async_context(job(server, client, tmp_path))
        gc.disable()
        stack.callback(gc.enable)
        await repeat()
        counts = []
        for _ in range(2):
            counts.append(own_objects())
            for _ in range(ROUNDS):
                await repeat()

        def survivors():
            # A leak grows in both halves, unlike what an import, a cache or the nodes' own work leaves.
            growth = (counts[1] - counts[0]) & (own_objects() - counts[1])
            return {name: number for name, number in growth.items() if number >= ROUNDS - 1}

        with suppress(TimeoutError):
            await until(lambda: not survivors(), interval=0.3)
        assert not survivors()
