"""A call with tags goes only to providers that have them, and waits only for those."""

import asyncio
from collections import Counter

import pytest

import covey
from covey.mesh.headers import HEADER_HOST
from covey.tools.commands import call as call_command
from covey.tools.commands import map as map_command
from tests.simulation import simulated
from tests.simulation.commands import run_command

WAYS = ["call", "stream", "map"]
AGENT = {HEADER_HOST: "any"}


class Farm:
    """Benches on one link. A request is the seconds that it takes, and its answer is the name of the bench."""

    def __init__(self, world):
        self.world = world
        self.lan = world.link()
        self.running = Counter()
        self.most_at_once = Counter()

    async def node(self, name, *tags, host=None, **options):
        process = await (host or self.world.host(name, self.lan)).start_node(name, **options)
        for tag in tags:
            await process.run(process.node.join(tag))
        return process

    async def bench(self, name, *tags, host=None, limit=1, **options):
        async def work(call):
            self.running[name] += 1
            self.most_at_once[name] = max(self.most_at_once[name], self.running[name])
            try:
                await asyncio.sleep(float(call.value))
            finally:
                self.running[name] -= 1
            return name

        process = await self.node(name, *tags, host=host, **options)
        await process.enter(process.call(process.node.serve, "work", work, limit=limit))
        return process


def ask(caller, way, tags, seconds=0):
    async def run():
        if way == "call":
            return await caller.node.call("work", seconds, tags=tags, timeout=300)
        if way == "stream":
            return await anext(caller.node.stream("work", seconds, tags=tags, timeout=300))
        (result,) = [result async for result in caller.node.map("work", [seconds], tags=tags, retry=True)]
        return result.error or result.value

    return asyncio.ensure_future(caller.run(run()))


@pytest.mark.parametrize("way", WAYS)
@simulated
async def test_only_providers_with_all_tags_are_called(world, way):
    farm = Farm(world)
    await farm.bench("arm", "arm")
    await farm.bench("both1", "arm", "board=pi")
    await farm.bench("both2", "arm", "board=pi")
    await farm.node("no service", "arm", "board=pi")
    caller = await farm.node("caller")
    answers = await asyncio.gather(*(ask(caller, way, ["arm", "board=pi"], 1) for _ in range(8)))
    assert set(answers) == {"both1", "both2"}
    assert await ask(caller, way, {"board": "pi"}) in ("both1", "both2")


@pytest.mark.parametrize("way", WAYS)
@simulated
async def test_calls_for_one_tag_do_not_delay_those_for_another(world, way):
    farm = Farm(world)
    await farm.bench("slow", "old", "any")
    await farm.bench("free", "new", "any")
    caller = await farm.node("caller")
    waiting = [ask(caller, way, "old", 10) for _ in range(5)]
    await asyncio.sleep(3)
    began = world.now
    assert [await ask(caller, way, tags) for tags in ("new", "any", ())] == ["free"] * 3
    assert world.now - began < 1
    assert await asyncio.gather(*waiting) == ["slow"] * 5


@simulated
async def test_the_limit_is_shared_by_all_tags_and_callers(world):
    farm = Farm(world)
    await farm.bench("bench", "a", "b", limit=2)
    callers = [await farm.node(f"caller{number}") for number in range(2)]
    await asyncio.gather(
        *(ask(one, way, tags, 1) for one in callers for way in WAYS for tags in ("a", "b", ()))
    )
    assert farm.most_at_once == {"bench": 2}


@pytest.mark.parametrize("owner", ["provider", "agent"])
@pytest.mark.parametrize("way", WAYS)
@simulated
async def test_a_tag_counts_when_the_call_is_sent(world, way, owner):
    farm = Farm(world)
    owners = {}
    for name in ("first", "second"):
        host = world.host(name, farm.lan)
        owners[name] = await farm.bench(name, host=host)
        if owner == "agent":
            owners[name] = await farm.node(f"{name} agent", host=host, headers=AGENT)
    first, second = owners.values()
    await first.run(first.node.join("gpu"))
    caller = await farm.node("caller")
    assert [await ask(caller, way, "gpu") for _ in range(3)] == ["first"] * 3
    await second.run(second.node.join("gpu"))
    await asyncio.sleep(2)
    await first.run(first.node.leave("gpu"))
    await asyncio.sleep(2)
    assert [await ask(caller, way, "gpu") for _ in range(3)] == ["second"] * 3


@simulated
async def test_an_agent_applies_its_own_tags_to_the_providers_on_its_machine(world):
    farm = Farm(world)
    host = world.host("machine", farm.lan)
    await farm.bench("beside", host=host)
    await farm.bench("elsewhere")
    agent = await farm.node("agent", "gpu", host=host, headers=AGENT)
    assert {await ask(agent, "call", "gpu") for _ in range(6)} == {"beside"}
    await agent.run(agent.node.leave("gpu"))
    with pytest.raises(covey.NoService, match="tag 'gpu'"):
        await ask(agent, "call", "gpu")


@simulated
async def test_a_retried_job_waits_for_a_worker_with_the_tag(world, caplog):
    farm = Farm(world)
    doomed = await farm.bench("doomed", "gpu")
    await farm.bench("plain")
    job = ask(await farm.node("caller"), "map", "gpu", 5)
    await asyncio.sleep(3)
    doomed.kill()
    await asyncio.sleep(20)
    assert "no provider of the service 'work' has the tag 'gpu'" in caplog.text
    await farm.bench("spare", "gpu")
    assert await job == "spare"


@pytest.mark.parametrize(
    ("service", "options", "reason"),
    [
        ("other", {"tags": "arm"}, "nobody offers a service 'other'"),
        ("work", {"tags": "gpu"}, "no provider of the service 'work' has the tag 'gpu'"),
        ("work", {"tags": ["arm", "idle"]}, "has the tags 'arm' and 'idle'"),
        ("work", {"tags": "idle"}, "such as viewer, do not offer the service 'work'"),
        ("work", {"tags": "gpu", "peer": "bench"}, "bench does not have the tag 'gpu'"),
    ],
)
@simulated
async def test_the_error_says_what_is_missing(world, service, options, reason):
    farm = Farm(world)
    await farm.bench("bench", "arm")
    await farm.node("viewer", "idle")
    caller = await farm.node("caller")
    with pytest.raises(covey.NoService, match=reason):
        await caller.run(caller.node.call(service, 0, **options))


@simulated
async def test_waiting_for_a_service_counts_only_providers_with_the_tags(world):
    farm = Farm(world)
    await farm.bench("tagged", "gpu")
    plain = await farm.bench("plain")
    caller = await farm.node("caller")
    with pytest.raises(TimeoutError, match="1 of 2 peers offer 'work' and have the tag 'gpu'"):
        await caller.run(caller.node.wait_for_service("work", 2, tags="gpu", timeout=5))
    waiting = caller.run(caller.node.wait_for_service("work", 2, tags="gpu", timeout=5))
    await plain.run(plain.node.join("gpu"))
    await waiting


@pytest.mark.parametrize(("command", "arguments"), [(call_command, ["-"]), (map_command, [])])
@simulated
async def test_the_commands_take_tags(world, monkeypatch, capsys, command, arguments):
    async def read(*_):
        for _ in range(6):
            yield b"1"

    monkeypatch.setattr(command, "messages_from", read)
    farm = Farm(world)
    await farm.bench("plain")
    await farm.bench("tagged", "gpu")
    shell = world.host("shell", farm.lan)
    await run_command(shell, command, "work", *arguments, "--tag", "gpu", discover="beacon")
    assert [line.split("\t")[-1] for line in capsys.readouterr().out.splitlines()] == ["tagged"] * 6


def pause(process, how, seconds):
    if how == "blocked":
        process.block(seconds)
    else:
        process.stop()
        asyncio.get_running_loop().call_later(seconds, process.resume)


@pytest.mark.parametrize("how", ["blocked", "suspended"])
@pytest.mark.parametrize("case", ["own tag", "agent's tag", "agent is busy", "agent calls"])
@pytest.mark.parametrize("way", ["call", "stream"])
@simulated
async def test_a_new_caller_waits_only_for_busy_providers_with_the_tags(world, way, case, how):
    farm = Farm(world)
    host = world.host("machine", farm.lan)
    await farm.bench("free", "arm")
    paused = await farm.bench("busy", *(["gpu"] if case == "own tag" else []), host=host)
    if case in ("agent's tag", "agent is busy"):
        agent = await farm.node("agent", "gpu", host=host, headers=AGENT)
        paused = agent if case == "agent is busy" else paused
    await asyncio.sleep(10)
    pause(paused, how, 20)
    await asyncio.sleep(3)
    if case == "agent calls":
        caller = await farm.node("caller", "gpu", host=host, headers=AGENT)
    else:
        caller = await farm.node("caller")
    began = world.now
    waiting = ask(caller, way, "gpu")
    assert await ask(caller, way, "arm") == "free"
    with pytest.raises(covey.NoService, match="tag 'other'"):
        await ask(caller, way, "other")
    assert world.now - began < 5
    assert await waiting == "busy"


@simulated
async def test_a_call_that_has_lost_its_provider_does_not_wait_for_a_busy_one_without_the_tags(world):
    farm = Farm(world)
    leaving = await farm.bench("leaving", "gpu")
    plain = await farm.bench("plain")
    await asyncio.sleep(10)
    plain.block(40)
    caller = await farm.node("caller")
    running, waiting = (ask(caller, "call", "gpu", 4) for _ in range(2))
    await asyncio.sleep(2)
    began = world.now
    await leaving.exit()
    assert await running == "leaving"
    with pytest.raises(covey.NoService):
        await waiting
    assert world.now - began < 10


def set_maintenance(agent, reason):
    agent.call(lambda: agent.node._running.start_machine().set_maintenance(reason))


async def start_agent(farm, host, *tags, maintenance=""):
    agent = await farm.node(f"{host.name} agent", host=host, headers=AGENT)
    set_maintenance(agent, maintenance)
    for tag in tags:
        await agent.run(agent.node.join(tag))
    return agent


async def answering(caller, tags):
    async def run():
        return {one.value async for one in caller.node.call_all("work", 0, tags=tags) if one.error is None}

    return await caller.run(run())


async def failures(caller, tags):
    async def run():
        return [str(one.error) async for one in caller.node.call_all("work", 0, tags=tags) if one.error]

    return await caller.run(run())


@pytest.mark.parametrize("own_tags", [(), ("gpu",)])
@pytest.mark.parametrize("way", [*WAYS, "call_all"])
@simulated
async def test_maintenance_covers_the_providers_beside_the_agent(world, way, own_tags):
    farm = Farm(world)
    host = world.host("machine", farm.lan)
    await farm.bench("beside", "small", *own_tags, host=host)
    await farm.bench("elsewhere", "gpu")
    agent = await start_agent(farm, host, "gpu")
    early = await farm.node("early")
    assert await answering(early, "gpu") == {"beside", "elsewhere"}
    set_maintenance(agent, "driver update")
    await asyncio.sleep(1)
    for caller in (early, agent, await farm.node("late")):
        if way != "call_all":
            assert set(await asyncio.gather(*(ask(caller, way, "gpu", 1) for _ in range(4)))) == {"elsewhere"}
        elif caller is not agent:
            assert await answering(caller, "gpu") == {"elsewhere"}
    assert await failures(early, "gpu") == [f"{agent.node.name} is in maintenance: 'driver update'"]
    assert await ask(early, "call", "small") == "beside"
    with pytest.raises(covey.NoService, match="in maintenance: 'driver update'"):
        await ask(early, "call", ["gpu", "small"])
    waiting = early.run(early.node.wait_for_service("work", tags=["gpu", "small"], timeout=5))
    await asyncio.sleep(1)
    set_maintenance(agent, "")
    await waiting


@pytest.mark.parametrize("end", ["exit", "kill"])
@simulated
async def test_a_provider_keeps_its_tags_while_its_agent_restarts(world, end):
    farm = Farm(world)
    host = world.host("machine", farm.lan)
    await farm.bench("beside", host=host)
    agent = await start_agent(farm, host, "gpu")
    caller = await farm.node("caller")
    assert await ask(caller, "call", "gpu") == "beside"
    if end == "exit":
        await agent.exit()
    else:
        agent.kill()
    await asyncio.sleep(20)
    assert await ask(caller, "call", "gpu") == "beside"
    assert await answering(caller, "gpu") == {"beside"}

    agent = await start_agent(farm, host, "cpu")
    await asyncio.sleep(0.5)
    with pytest.raises(covey.NoService):
        await ask(caller, "call", "gpu")
    await agent.exit()
    await asyncio.sleep(65)
    with pytest.raises(covey.NoService):
        await ask(caller, "call", "cpu")


@pytest.mark.parametrize("way", [*WAYS, "call_all"])
@pytest.mark.parametrize("offers_port", [False, True])
@simulated
async def test_a_caller_that_starts_while_an_agent_restarts_learns_its_tags(world, way, offers_port):
    farm = Farm(world)
    hosts = [world.host(name, farm.lan) for name in ("working", "serviced")]
    worker, _ = [await farm.bench(host.name, "small", host=host) for host in hosts]
    await farm.bench("elsewhere", "small")
    if offers_port:
        await worker.enter(worker.call(worker.node.offer, "web", 8080, check="none"))
    agents = [
        await start_agent(farm, hosts[0], "gpu"),
        await start_agent(farm, hosts[1], "gpu", maintenance="driver update"),
    ]
    await asyncio.sleep(1)
    for agent in agents:
        await agent.exit()
    caller = await farm.node("caller")
    tags = ["gpu", "small"]
    if way == "call_all":
        assert await answering(caller, tags) == {"working"}
    else:
        assert set(await asyncio.gather(*(ask(caller, way, tags, 1) for _ in range(4)))) == {"working"}
    if offers_port:
        assert len(await caller.run(caller.node.find("web"))) == 1
    await asyncio.sleep(65)
    with pytest.raises(covey.NoService):
        await ask(caller, "call", tags)


@simulated
async def test_a_rolling_update_loses_no_job_and_sends_none_to_a_machine_in_maintenance(world):
    farm = Farm(world)
    hosts = [world.host(f"gpu{number}", farm.lan) for number in range(4)]
    for host in hosts:
        await farm.bench(host.name, host=host)
    agents = [await start_agent(farm, host, "gpu") for host in hosts]
    caller = await farm.node("caller")

    async def run():
        return [result async for result in caller.node.map("work", [1] * 250, tags="gpu")]

    mapping = asyncio.ensure_future(caller.run(run()))
    for host, agent in zip(hosts, agents, strict=True):
        await asyncio.sleep(3)
        assert farm.running[host.name]
        set_maintenance(agent, "driver update")
        await asyncio.sleep(1.5)
        farm.most_at_once.clear()
        await agent.exit()
        await asyncio.sleep(2)
        restarted = await start_agent(farm, host, "gpu", maintenance="driver update")
        await asyncio.sleep(6)
        assert set(farm.most_at_once) == {other.name for other in hosts if other is not host}
        set_maintenance(restarted, "")
    assert [result.error for result in await mapping] == [None] * 250


@simulated
async def test_the_machines_behind_one_nat_have_their_own_tags_and_maintenance(world):
    farm = Farm(world)
    caller = await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670")
    site = world.link("192.168.1", nat="cone")
    agents = {}
    for name in ("stm32", "pi"):
        host = world.host(name, site)
        agents[name] = await farm.node(f"{name}-agent", "bench", name, host=host, headers=AGENT, seeds="seed")
        await farm.bench(name, host=host, seeds="seed")
    await asyncio.sleep(5)
    assert set(await asyncio.gather(*(ask(caller, "call", "stm32", 1) for _ in range(6)))) == {"stm32"}
    assert await answering(caller, "bench") == {"stm32", "pi"}
    set_maintenance(agents["stm32"], "new disk")
    await asyncio.sleep(2)
    assert await ask(caller, "call", "bench") == "pi"
    assert await answering(caller, "bench") == {"pi"}


@simulated
async def test_without_nat_a_provider_with_its_own_host_name_has_its_agents_tags(world):
    farm = Farm(world)
    host = world.host("machine", farm.lan)
    await start_agent(farm, host, "gpu")
    host.name = "container"
    await farm.bench("beside", host=host)
    assert await ask(await farm.node("caller"), "call", "gpu") == "beside"
