"""`call_all` reports a provider that other members list, but that does not answer."""

import asyncio

import pytest

import covey
from covey.mesh.completeness.informant import Informant
from covey.mesh.completeness.listed import ListedMembers
from covey.mesh.completeness.provider_queries import ProviderQueries
from covey.mesh.headers import HEADER_HOST
from covey.mesh.internal import absent_providers
from covey.tools.commands import call
from covey.tools.nodes import incomplete_text
from tests.mesh.key_helpers import CertificateAuthority, Pins
from tests.simulation import TCP, simulated
from tests.simulation.commands import run_command
from tests.simulation.meshes import Mesh

pytestmark = pytest.mark.integration

ANSWERED = {"m1": "done", "m2": "done"}


async def fleet(world, layout="link", options=lambda _name: {}):
    """Return a mesh of three providers, of which the last is stopped."""
    mesh = Mesh(world, layout)
    for host in mesh.seed_hosts:
        await mesh.start_seed(host)
    for number in (1, 2, 3):
        member = await mesh.add(**options(f"m{number}"))
        await member.enter(member.node.serve("reload", lambda _call: "done"))
    await member.run(member.node.join("gpu"))
    await asyncio.sleep(10)
    member.stop()
    return mesh


async def outcomes(caller, service="reload", **options):
    async def collect():
        results = caller.node.call_all(service, **options)
        return {result.worker: result.value or type(result.error) async for result in results}

    return await caller.run(collect())


@pytest.mark.parametrize("age", [0, 20])
@pytest.mark.parametrize("layout", ["link", "routed", "nat"])
@simulated
async def test_a_stopped_provider_is_reported_until_it_answers(world, layout, age):
    mesh = await fleet(world, layout)
    caller = await mesh.add()
    await asyncio.sleep(age)
    for _ in range(2):
        assert await outcomes(caller) == {**ANSWERED, "m3": covey.NoRoute}
    mesh.members[2].resume()
    await mesh.heals(30)
    await asyncio.sleep(1)
    assert await outcomes(caller) == {**ANSWERED, "m3": "done"}


@simulated
async def test_only_a_member_that_would_be_called_is_reported(world):
    caller = await (await fleet(world)).add()
    assert await outcomes(caller, "m1", data="done") == {"m1": "done"}
    assert await outcomes(caller, "m3") == {"m3": covey.NoRoute}
    assert await outcomes(caller, tags="gpu") == {"m3": covey.NoRoute}
    with pytest.raises(covey.NoService):
        await outcomes(caller, tags=["gpu", "arm"])


@pytest.mark.parametrize("asks_agent", [False, True])
@simulated
async def test_a_stopped_provider_has_its_own_tags_and_those_of_its_agent(world, monkeypatch, asks_agent):
    mesh = await fleet(world)
    provider = mesh.members[2]
    provider.resume()
    agent = await mesh.add(provider.host, headers={HEADER_HOST: "m3"})
    await agent.run(agent.node.join("arm"))
    await asyncio.sleep(10)
    provider.stop()
    informant = agent if asks_agent else mesh.members[0]
    monkeypatch.setattr(ListedMembers, "_informants", lambda _: [informant.node.uuid])
    caller = await mesh.add()
    assert await outcomes(caller, tags=["gpu", "arm"]) == {"m3": covey.NoRoute}


@simulated
async def test_a_transfer_expects_a_stopped_provider_that_members_only_describe(world, monkeypatch):
    mesh = await fleet(world)
    monkeypatch.setattr(ProviderQueries, "_handle_query", lambda *_: None)
    sender = await mesh.add()
    for service, expected in (("reload", ["m3"]), ("other", [])):
        names = await sender.run(absent_providers(sender.node, service, ()))
        assert list(names.values()) == expected


@simulated
async def test_a_provider_that_has_exited_is_not_reported(world):
    mesh = await fleet(world)
    caller = await mesh.add()
    assert "m3" in await outcomes(caller)
    mesh.members[2].kill()
    await asyncio.sleep(10)
    assert await outcomes(caller) == ANSWERED


@simulated
async def test_with_an_authority_it_has_the_name_in_its_certificate(world, tmp_path):
    authority = CertificateAuthority(tmp_path)
    mesh = await fleet(world, options=lambda name: {"trust": authority.member(name.upper())})
    caller = await mesh.add(trust=authority.member("caller"))
    assert await outcomes(caller) == {"M1": "done", "M2": "done", "M3": covey.NoRoute}


@simulated
async def test_with_pinned_keys_members_reveal_only_that_it_is_silent(world, tmp_path):
    pins = Pins(tmp_path)
    trusts = {name: pins.member(name) for name in ("m1", "m2", "m3", "caller")}
    mesh = await fleet(world, options=lambda name: {"trust": trusts[name]})
    caller = await mesh.add(trust=trusts["caller"])
    assert await outcomes(caller) == {**ANSWERED, mesh.members[2].node.uuid.hex: covey.NoRoute}


@simulated
async def test_it_has_no_name_if_the_members_cannot_be_asked(world, monkeypatch):
    mesh = await fleet(world)
    monkeypatch.setattr(ProviderQueries, "_handle_query", lambda *_: None)
    monkeypatch.setattr(Informant, "_describe", lambda *_: None)
    assert await outcomes(await mesh.add()) == {**ANSWERED, "": covey.NoRoute}


@simulated
async def test_the_command_fails_and_names_it(world, capsys):
    mesh = await fleet(world)
    host = world.host("operator", mesh.new_link())
    assert await run_command(host, call, "reload", "now", "--all", discover="beacon") == 1
    output = capsys.readouterr()
    assert len(output.out.splitlines()) == 2
    assert "'m3': it is busy or suspended" in output.err


@simulated
async def test_every_command_reports_a_node_that_was_announced_but_cannot_be_reached(world):
    mesh = Mesh(world, "link")
    await mesh.add()
    asker = await mesh.add()
    await asyncio.sleep(10)
    assert asker.call(incomplete_text, asker.node) == ""
    walled = world.host("walled", mesh.new_link())
    world.drop(lambda packet, host: packet.protocol is TCP and walled in (host, packet.sender))
    await mesh.add(walled)
    await asyncio.sleep(10)
    assert "was announced, but" in asker.call(incomplete_text, asker.node)
