"""Calls between clients and the mesh. `tests/util/test_draining.py` has what a broker shares with other providers."""

import asyncio

import numpy
import pytest

import covey
from covey.mqtt.broker import ClientLimits
from covey.mqtt.protocol.packets import EXPIRY, RECEIVE_MAX, RESPONSE_TOPIC, USER
from tests.waiting import TIMEOUT, until

pytestmark = pytest.mark.integration
RUNNING = 16
"""The default `limit` of a service."""


@pytest.fixture
async def program(loopback):
    async with covey.Node("program", interface=loopback) as node:
        yield node


def answer(device, topic, payload=b"device"):
    device.publish("$answer/" + topic.rpartition("/")[2], payload)


@pytest.mark.parametrize("ending", ["the broker stops", "the device is lost"])
async def test_calls_that_no_client_has_seen_go_to_another_provider(
    serve, connect, program, loopback, ending
):
    port, node = await serve(limits=ClientLimits(drain=TIMEOUT))
    device = await connect(port, "valve")
    await device.subscribe("$serve/valve/+")
    await program.wait_for_service("valve", timeout=TIMEOUT)
    calls = [asyncio.create_task(program.call("valve", timeout=TIMEOUT)) for _ in range(RUNNING + 4)]
    topics = [(await device.message())[0] for _ in range(RUNNING)]
    async with covey.Node("spare", interface=loopback) as spare, spare.serve("valve", lambda _: b"spare"):
        await program.wait_for_service("valve", 2, timeout=TIMEOUT)
        if ending == "the device is lost":
            device.abort()
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert sum("was lost" in str(result) for result in results) == RUNNING
        else:
            stopping = asyncio.create_task(serve.stops[node]())
            await until(lambda: sum(call.done() for call in calls) == 4)
            for topic in topics:
                answer(device, topic)
            results = await asyncio.gather(*calls)
            assert results.count(b"device") == RUNNING
            await stopping
    assert results.count(b"spare") == 4


@pytest.mark.parametrize("caller", ["a client", "a node"])
async def test_calls_pass_over_a_client_that_is_busy(serve, connect, program, caller):
    port, _ = await serve()
    busy, idle, client = [await connect(port, name) for name in ("busy", "idle", "client")]
    await busy.subscribe("$serve/valve/+")
    await client.subscribe("$answer/+")
    client.publish("$call/valve/long", b"")
    await busy.message()
    await idle.subscribe("$serve/valve/+")
    await program.wait_for_service("valve", timeout=TIMEOUT)

    async def call():
        if caller == "a node":
            return await program.call("valve", timeout=TIMEOUT)
        client.publish("$call/valve/short", b"")
        return (await client.message())[1]

    for _ in range(20):
        calling = asyncio.create_task(call())
        answer(idle, (await idle.message())[0])
        assert await calling == b"device"


@pytest.mark.parametrize("size", [10, 200_000])
async def test_the_clients_of_a_broker_and_the_mesh_share_its_calls(serve, connect, program, size):
    port, node = await serve()
    device, client = [await connect(port, name) for name in ("device", "client")]
    await device.subscribe("$serve/valve/+")
    await client.subscribe("$answer/+")
    started, finish = asyncio.Queue(), asyncio.Event()

    async def handle(call):
        started.put_nowait(call)
        await finish.wait()
        return b"program"

    async with program.serve("valve", handle, limit=1):
        await node.wait_for_service("valve", timeout=TIMEOUT)
        assert [peer.name for peer in node.services()["valve"]] == ["program"]
        # One call more than the clients have slots can only start if both providers get some.
        for number in range(RUNNING + 1):
            client.publish(f"$call/valve/{number}", bytes(size))
        requests = [await device.message() for _ in range(RUNNING)]
        async with asyncio.timeout(TIMEOUT):
            await started.get()
        assert all(request[1] == bytes(size) for request in requests)

        # With all slots taken, the next call goes to the first that becomes free.
        client.publish("$call/valve/late", b"late")
        answer(device, requests.pop()[0])
        requests.append(await device.message())
        assert requests[-1][1] == b"late"
        finish.set()
        for request in requests:
            answer(device, request[0])
        answers = [(await client.message())[1] for _ in range(RUNNING + 2)]
    assert sorted(answers) == [b"device"] * (RUNNING + 1) + [b"program"]


async def test_a_client_is_told_no_names_of_other_services(serve, connect, program):
    port, node = await serve()
    client = await connect(port, "client")
    await client.subscribe("$error/+")
    async with program.serve("window", print):
        await node.wait_for_service("window", timeout=TIMEOUT)
        client.publish("$call/windw/1", b"")
        assert (await client.message())[1] == b"nobody offers a service 'windw'"


async def test_a_client_calls_a_service_with_a_type(serve, connect, program):
    port, node = await serve()
    client = await connect(port, "client")
    await client.subscribe("$error/+")
    await client.subscribe("$answer/+")
    async with program.serve("sum", lambda call: sum(call.value), type=list[int]):
        await node.wait_for_service("sum", timeout=TIMEOUT)
        client.publish("$call/sum/1", b"[1, 2]")
        assert (await client.message())[:2] == ("$answer/1", b"3")
        client.publish("$call/sum/2", b'["one"]')
        assert (await client.message())[0] == "$error/2"


async def test_the_node_of_a_broker_calls_its_clients_but_not_itself(serve, connect):
    port, node = await serve()
    device = await connect(port, "device")
    await device.subscribe("$serve/valve/+")
    await until(lambda: "valve" in node.own_services)

    async def run_job():
        async with node.map("valve", [b""]) as results:
            return [result.value async for result in results]

    for make_call, expected in (
        (lambda: node.call("valve", timeout=TIMEOUT), b"device"),
        (run_job, [b"device"]),
    ):
        calling = asyncio.create_task(make_call())
        answer(device, (await device.message())[0])
        assert await calling == expected
    async with node.serve("own", print):
        with pytest.raises(covey.NoService, match="does not call itself"):
            await node.call("own")


async def test_each_of_many_clients_gets_a_call_at_once(serve, connect, program):
    port, _ = await serve()
    devices = [await connect(port, f"valve{number}") for number in range(RUNNING + 4)]
    for device in devices:
        await device.subscribe("$serve/valve/+")
    await program.wait_for_service("valve", timeout=TIMEOUT)
    calls = [asyncio.create_task(program.call("valve", timeout=TIMEOUT)) for _ in devices]
    topics = [(await device.message())[0] for device in devices]
    for device, topic in zip(devices, topics, strict=True):
        answer(device, topic)
    assert await asyncio.gather(*calls) == [b"device"] * len(devices)


async def test_a_stopping_broker_takes_new_calls_only_from_providers_that_are_busy(serve, connect, program):
    port, node = await serve(limits=ClientLimits(drain=TIMEOUT))
    device, other = await connect(port, "valve"), await connect(port, "other")
    await device.subscribe("$serve/valve/+", "$answer/+")
    await other.subscribe("$error/+")
    async with program.serve("upper", lambda call: call.data.upper()):
        await node.wait_for_service("upper", timeout=TIMEOUT)
        await program.wait_for_service("valve", timeout=TIMEOUT)
        calling = asyncio.create_task(program.call("valve", timeout=TIMEOUT))
        topic, _, _ = await device.message()
        stopping = asyncio.create_task(serve.stops[node]())
        await until(lambda: "valve" not in program.services())
        other.publish("$call/upper/1", b"a")
        assert (await other.message())[:2] == (
            "$error/1",
            b"the broker is stopping, and has not started the call",
        )
        device.publish("$call/upper/1", b"a")
        answer(device, topic, (await device.message())[1])
        assert await calling == b"A"
        await stopping


async def test_a_caller_passes_properties_and_gets_codes_but_no_streams(serve, connect, program):
    def fail(call):
        raise covey.ServiceError(dict(call.properties), code="out-of-range")

    def count(_call):
        yield 1

    port, node = await serve()
    client = await connect(port, "client", version=5)
    await client.subscribe("$error/+")
    async with program.serve("fail", fail), program.serve("count", count):
        await node.wait_for_service("count", timeout=TIMEOUT)
        client.publish("$call/fail/1", b"", properties={USER: [("trace", "4bf9")], RESPONSE_TOPIC: "mine"})
        assert (await client.message())[1].endswith(b"{'trace': '4bf9'}")
        assert client.properties[USER] == [("error", "true"), ("code", "out-of-range")]
        client.publish("$call/count/2", b"")
        assert b"it streams its answers" in (await client.message())[1]


async def test_a_provider_gets_properties_and_a_deadline_but_no_placeholder(serve, connect, program):
    port, _ = await serve()
    device = await connect(port, "valve", version=5)
    await device.subscribe("$serve/valve/+")
    await program.wait_for_service("valve", timeout=TIMEOUT)
    with pytest.raises(covey.ServiceError, match="cannot be passed to an MQTT client"):
        await program.call("valve", numpy.zeros((1080, 1920, 3), "u1"), timeout=TIMEOUT)
    properties = {"trace": "4bf9", "response-topic": "door/open"}
    calling = asyncio.create_task(program.call("valve", timeout=1000, properties=properties))
    topic, _, _ = await device.message()
    assert 1000 - TIMEOUT < device.properties.pop(EXPIRY) <= 1000
    assert device.properties == {USER: [("trace", "4bf9")]}
    device.publish("$error/" + topic.rpartition("/")[2], b"stuck", properties={USER: [("code", "jammed")]})
    with pytest.raises(covey.ServiceError) as caught:
        await calling
    assert (caught.value.reason, caught.value.code) == ("stuck", "jammed")


@pytest.mark.parametrize("ending", ["lost", "taken over", "cancelled"])
async def test_a_provider_does_not_get_a_call_that_has_ended(serve, connect, program, ending):
    port, node = await serve()
    options = {"version": 5, "clean": False, "expiry": 1000, "properties": {RECEIVE_MAX: 1}}
    device = await connect(port, "valve", **options)
    await device.subscribe("$serve/valve/+", "news", qos=1)
    await program.wait_for_service("valve", timeout=TIMEOUT)
    calls = [asyncio.create_task(program.call("valve", timeout=1000)) for _ in range(2)]
    _, unacknowledged = await device.read()
    (session,) = serve.brokers[node].sessions
    await until(lambda: session.waiting == 2)
    if ending == "cancelled":
        for call in calls:
            call.cancel()
        await until(lambda: not serve.brokers[node].exchange.services._asked[session])
        end = 2 + int.from_bytes(unacknowledged[:2])
        device.send(b"\x40\2" + unacknowledged[end : end + 2])
    else:
        if ending == "lost":
            device.abort()
            await asyncio.wait(calls)
        device = await connect(port, "valve", **options)
        for call in calls:
            with pytest.raises(covey.ServiceError, match="was lost"):
                await call
    device.publish("news", b"", qos=0)
    assert (await device.message())[0] == "news"
    assert session.waiting == 0


async def test_the_expiry_of_a_call_is_its_timeout(serve, connect, program):
    port, node = await serve()
    client = await connect(port, "client", version=5)
    await client.subscribe("$answer/+")
    async with program.serve("remaining", lambda call: call.remaining):
        await node.wait_for_service("remaining", timeout=TIMEOUT)
        client.publish("$call/remaining/1", b"", properties={EXPIRY: 20})
        assert 0 < float((await client.message())[1]) <= 20


async def test_a_call_that_is_too_large_gets_an_error(serve, connect):
    port, _ = await serve()
    caller = await connect(port, version=5)
    await caller.subscribe("$error/+")
    caller.publish("$call/valve/1", b"", properties={USER: ("name", "x" * 5000)})
    topic, reason, _ = await caller.message()
    assert (topic, b"at most 4096 bytes" in reason) == ("$error/1", True)
