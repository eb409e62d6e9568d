"""Calls between clients and the mesh. `tests/test_draining.py` has what a broker shares with other providers."""

import asyncio

import pytest

import covey
from covey.mqtt.broker import ClientLimits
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
            assert all("was lost" in error.reason for error in results[:RUNNING])
        else:
            stopping = asyncio.create_task(serve.stops[node]())
            await until(lambda: all(call.done() for call in calls[RUNNING:]))
            for topic in topics:
                answer(device, topic)
            results = await asyncio.gather(*calls)
            assert results[:RUNNING] == [b"device"] * RUNNING
            await stopping
    assert results[RUNNING:] == [b"spare"] * 4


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
