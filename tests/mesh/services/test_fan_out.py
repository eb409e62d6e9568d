import asyncio
import json
from types import SimpleNamespace
from uuid import UUID

import pytest
from msgspec.structs import replace

from covey.errors import NoService, ServiceError
from covey.mesh import Offered, Peer, Withdrew
from covey.mesh.headers import HEADER_HOST, HEADER_MACHINE
from covey.mesh.services.agents import Agents
from covey.mesh.services.fan_out import recipients
from covey.security.trust.permissions import Permissions
from tests.waiting import event_of, until


def fail(_call):
    raise ServiceError("broken")


@pytest.mark.integration
async def test_every_provider_gives_one_result(enter):
    good, bad, idle, caller = [await enter(name) for name in ("good", "bad", "idle", "caller")]
    await good.join("gpu")
    await idle.join("gpu")

    async def results(**options):
        answers = caller.call_all("double", 2, **options)
        return {answer.worker: answer.value or type(answer.error) async for answer in answers}

    async with good.serve("double", lambda call: 2 * call.value), bad.serve("double", fail):
        await caller.wait_for_service("double", 2, timeout=60)
        await until(lambda: sum("gpu" in peer.groups for peer in caller.peers()) == 2)
        assert await results() == {"good": 4, "bad": ServiceError}
        assert await results(tags="gpu") == {"good": 4, "idle": NoService}
        with pytest.raises(NoService):
            await results(tags=["gpu", "arm"])


@pytest.mark.integration
async def test_leaving_the_loop_cancels_the_other_calls(enter):
    quick, slow, caller = [await enter(name) for name in ("quick", "slow", "caller")]
    async with quick.serve("work", lambda _: 1), slow.serve("work", lambda _: asyncio.sleep(600)) as stuck:
        await caller.wait_for_service("work", 2, timeout=60)
        async with caller.call_all("work", timeout=None) as results:
            assert (await anext(results)).worker == "quick"
            await until(lambda: stuck.tasks)
        await until(lambda: not stuck.tasks)


async def test_a_service_is_renamed_in_one_step(enter):
    provider, caller = await enter("provider"), await enter("caller")
    events = caller.events()
    async with provider.serve("old", lambda call: call.service) as serving:
        await event_of(events, Offered, service="old")
        serving.rename("new")
        assert (await event_of(events, Withdrew, service="old")).peer.services == {"new"}
        assert (await caller.call("new"), provider.own_services) == ("new", {"new"})
    assert provider.own_services == set()


async def test_the_tags_of_an_agent_apply_to_the_other_providers_on_its_machine():
    def peer(number, host, *groups, is_agent=False):
        headers = {HEADER_HOST: "any"} if is_agent else {}
        return Peer(UUID(int=number), "", f"tcp://10.0.0.{host}:{number}", headers, frozenset(groups))

    def called(peers, providers, tags, authority=None):
        return recipients(peers, providers, tags, authority, Agents(SimpleNamespace(), lambda _tags: None))

    agent, beside, other_agent = peer(1, 1, "gpu", is_agent=True), peer(2, 1), peer(3, 1, is_agent=True)
    lonely_agent, elsewhere = peer(4, 2, "gpu", is_agent=True), peer(5, 3)
    peers = [agent, beside, other_agent, lonely_agent, elsewhere]
    assert called(peers, [beside, other_agent, elsewhere], ["gpu"]) == [beside, lonely_agent]
    assert called(peers, [agent, beside], ["gpu"]) == [agent, beside, lonely_agent]
    llama = peer(6, 1, "llama")
    far_llama = peer(7, 3, "llama")
    providers = [beside, llama, far_llama]
    assert called([*peers, llama, far_llama], providers, ["gpu", "llama"]) == [llama]
    other_member = replace(beside, public_key=b"another member")
    authority = SimpleNamespace(permissions_of=lambda _key: Permissions())
    assert called([agent, other_member], [other_member], ["gpu"], authority) == [agent]


@pytest.mark.parametrize(
    ("agent_host", "provider_host", "provider_name", "inherits"),
    [
        ("169.254.7.7", "[fe80::7%eth0]", "device", True),
        ("[fe80::7%eth0]", "169.254.7.7", "device", True),
        ("[fe80::7%eth0]", "[fe80::7%eth0]", "container", True),
        # Devices that were made from one image have the same host name.
        ("169.254.7.7", "[fe80::8%eth0]", "device", False),
        ("[fe80::7%eth0]", "169.254.8.8", "device", False),
        # Another link may have a machine with the same address.
        ("[fe80::7%eth0]", "[fe80::7%eth1]", "other", False),
        ("[fe80::7%eth0]", "[fe80::7%eth1]", "device", False),
        ("[fe80::7%eth0]", "169.254.7.7", "other", False),
        # A provider at the loopback address is on the caller's machine.
        ("[fe80::7%eth0]", "127.0.0.1", "device", False),
        # The addresses of an agent behind NAT mean nothing here.
        ("203.0.113.1", "169.254.7.7", "device", False),
        ("203.0.113.1", "[fe80::7%eth0]", "device", False),
    ],
)
async def test_an_agent_and_a_provider_that_are_met_by_different_protocols(
    agent_host, provider_host, provider_name, inherits
):
    headers = {HEADER_HOST: "device", HEADER_MACHINE: "device"}
    agent = Peer(UUID(int=1), "", f"tcp://{agent_host}:1", headers, frozenset({"gpu"}))
    provider = Peer(UUID(int=2), "", f"tcp://{provider_host}:2", {HEADER_MACHINE: provider_name}, frozenset())
    peers = {agent.uuid: agent, provider.uuid: provider}
    stated = {"addresses": ["169.254.7.7/16", "127.0.0.1/8"], "link_local": ["fe80::7"]}
    details = {agent.uuid: json.dumps(stated)}
    members = SimpleNamespace(peers=peers.values, known=peers.keys, peer=peers.get, details_of=details.get)
    agents = Agents(members, lambda _tags: None)
    agents.start()
    assert recipients([agent, provider], [provider], ["gpu"], None, agents) == [
        provider if inherits else agent
    ]
