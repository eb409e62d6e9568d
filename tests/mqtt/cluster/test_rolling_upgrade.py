"""Two machines with a program and a broker each are upgraded in turn, while their mesh keeps working."""

import sys

import pytest

from tests.lan.releases import CURRENT, PREVIOUS, source_of, start_member, variables_for
from tests.mqtt.cluster.test_cluster import reach, retain, retains

pytestmark = [pytest.mark.lan, pytest.mark.slow]


class Machine:
    def __init__(self, host):
        self.host = host
        self.name = host.name

    async def start(self, source):
        command = [sys.executable, "-m", "covey", "mqtt", "--trust", "open", "--mesh", "lab"]
        self.broker = await self.host.start(command, env=variables_for(source))
        self.member = await start_member(self.host, self.name, source)
        await self.member.serve(f"name/{self.name}")
        await self.member.call("publish", f"state/{self.name}", "online", keep=True)

    async def stop(self):
        await self.member.leave()
        self.broker.terminate()
        await self.broker.wait()
        assert "runs an earlier" not in self.broker.errors() + self.member.program.errors()


async def check_direction(here, there, connect, lamps):
    """Check topics, state, calls and MQTT from one machine to the other, and add a retained lamp."""
    await here.member.call("wait_for_service", f"name/{there.name}")
    assert await here.member.ask(f"name/{there.name}", 3) == [there.name] * 3
    state = await here.member.get("state/")
    assert {message["topic"] for message in state} == {f"state/{here.name}", f"state/{there.name}"}

    lamp = f"lamp/{len(lamps)}"
    lamps.add(lamp)
    await retain(await reach(here.host, connect, "boss"), lamp, b"on")
    await retains(there.host, connect, lamps)

    topic = f"live/{lamp}"
    await there.member.subscribe(topic)
    client = await reach(there.host, connect, "listener")
    await client.subscribe(topic)
    await here.member.call("wait_subscribed", topic, 2)
    await here.member.call("publish", topic, lamp, wait=True)
    (message,) = await there.member.take(topic, 1)
    assert (message["value"], message["missed"]) == (lamp, 0)
    assert await client.message() == (topic, lamp.encode(), False)


async def test_topics_state_calls_and_mqtt_work_at_every_step(lan, connect, tmp_path_factory):
    first, second = machines = [Machine(host) for host in lan(hosts=2).hosts]
    for machine in machines:
        await machine.start(source_of(PREVIOUS, tmp_path_factory))
    lamps = set()
    await check_direction(first, second, connect, lamps)
    for machine in machines:
        await machine.stop()
        await machine.start(source_of(CURRENT, tmp_path_factory))
        await check_direction(second, first, connect, lamps)
        await check_direction(first, second, connect, lamps)
    for machine in machines:
        await machine.stop()
