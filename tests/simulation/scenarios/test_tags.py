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

    async def bench(self, name, *tags, host=None, limit=1):
        async def work(call):
            self.running[name] += 1
            self.most_at_once[name] = max(self.most_at_once[name], self.running[name])
            try:
                await asyncio.sleep(float(call.value))
            finally:
                self.running[name] -= 1
            return name

        process = await self.node(name, *tags, host=host)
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
