"""A browser follows records that change and change back."""

import asyncio

import pytest
from zeroconf import IPVersion
from zeroconf.asyncio import AsyncServiceInfo, AsyncZeroconf

from covey.discovery.mdns import browse
from tests.waiting import until

pytestmark = pytest.mark.integration

FIRST = {"properties": {"on": "0"}, "port": 80, "parsed_addresses": ["127.0.0.5"]}
CHANGES = {"properties": {"on": "1"}, "port": 81, "parsed_addresses": ["127.0.0.6"]}


def plug(name, **changes):
    kind = "_plug._tcp.local."
    return AsyncServiceInfo(kind, f"{name}.{kind}", server=f"{name}.local.", **FIRST | changes)


async def change_and_change_back(responder, browser, field, pause):
    name = f"{field}{int(pause)}"

    def state():
        found = (one for one in browser.services if one.name == name)
        return [(dict(one.properties), one.port, one.addresses) for one in found]

    await (await responder.async_register_service(plug(name), cooperating_responders=True))
    await until(state)
    first = state()
    await asyncio.sleep(1.1)  # An announcement replaces only records that are older than a second.
    await (await responder.async_update_service(plug(name, **{field: CHANGES[field]})))
    await until(lambda: state() != first)
    await asyncio.sleep(pause)
    await (await responder.async_update_service(plug(name)))
    await until(lambda: state() == first)
    await asyncio.sleep(2)
    assert state() == first, name


async def test_a_property_a_port_and_an_address_that_change_back_are_current(loopback):
    async with (
        AsyncZeroconf(["127.0.0.1"], ip_version=IPVersion.V4Only) as responder,
        browse("_plug._tcp", interfaces=[loopback]) as browser,
        asyncio.TaskGroup() as devices,
    ):
        for field in CHANGES:
            for pause in (0, 2.5):
                devices.create_task(change_and_change_back(responder, browser, field, pause))
    events = [event async for event in browser]
    assert all(event.service.properties and event.service.addresses for event in events)
