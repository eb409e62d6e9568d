"""What a mesh publishes through seeds follows its secret, its members' addresses and its gateways."""

import asyncio
import time

import pytest

import covey
from covey.mesh.config import MEDIA
from covey.security.secret import Successor
from tests.simulation import simulated
from tests.simulation.meshes import Mesh
from tests.simulation.test_examples import names
from tests.waiting import until

SECRETS = pytest.mark.parametrize("secret", [None, covey.Secret.generate()], ids=["open", "secret"])


async def start_seed(world, **options):
    return await world.host("seed", world.backbone).start_node(gossip_bind="tcp://*:5670", **options)


def rotation():
    """Return a secret, and a function that creates one which it replaces within 40 s."""
    old, new, now = covey.Secret.generate(), covey.Secret.generate(), int(time.time())

    def rotating():
        secret = covey.Secret(old._value)
        assert secret.succeed(Successor(new._value, now + 20, now + 40), now)
        return secret

    return new, rotating


@simulated
async def test_two_lans_meet_again_after_a_long_outage(world, monkeypatch):
    monkeypatch.setattr("covey.mesh.media.manager._MDNS_DELAY", 1e6)  # The world has no mDNS.
    await start_seed(world)
    lans, plain = [world.link(routed=True), world.link(routed=True)], []
    for number, lan in enumerate(lans):
        await world.host(f"gateway{number}", lan).start_node(seeds="seed")
        plain.append(await world.host(f"plain{number}", lan).start_node(discover=MEDIA))
    await until(lambda: "plain1" in names(plain[0]))
    world.backbone.loss = 1.0
    await asyncio.sleep(400)
    assert names(plain[0]) == ["gateway0"]
    world.backbone.loss = 0.0
    await until(lambda: "plain1" in names(plain[0]), timeout=10)


@SECRETS
@pytest.mark.parametrize("change", ["restart", "other gateway", "address"])
@simulated
async def test_a_neighbour_stays_published(world, change, secret):
    await start_seed(world, secret=secret)
    lan = world.link(routed=True)
    neighbour = await world.host("neighbour", lan).start_node(discover="beacon", secret=secret)
    gateway = await world.host("gateway", lan).start_node(seeds="seed", secret=secret)
    await asyncio.sleep(10)
    if change == "restart":
        await gateway.exit()
        await gateway.host.start_node(seeds="seed", secret=secret)
    elif change == "other gateway":
        await world.host("other", lan).start_node(seeds="seed", secret=secret)
        await asyncio.sleep(90)
        await gateway.exit()
    else:
        neighbour.host.interface.change_address()
    await asyncio.sleep(90)
    new = await world.host("new", world.link(routed=True)).start_node(seeds="seed", secret=secret)
    await until(lambda: "neighbour" in names(new), timeout=5)


@SECRETS
@simulated
async def test_a_newcomer_meets_a_member_that_has_lost_its_seed(world, secret):
    mesh = await Mesh(world, "routed", secret=secret).start(2)
    world.cut(mesh.members[0].host, mesh.seed_hosts)
    await asyncio.sleep(70)
    await mesh.add()
    await mesh.heals(within=3)


@simulated
async def test_a_member_that_slept_through_a_rotation_reports_no_error(world, caplog):
    _, rotating = rotation()
    mesh = await Mesh(world, "nat", secret=rotating()).start(2)
    mesh.members[0].stop()
    await asyncio.sleep(100)
    mesh.members[0].resume()
    await asyncio.sleep(5)
    assert "unexpected error" not in caplog.text


@pytest.mark.parametrize("nat", [None, "symmetric"])
@simulated
async def test_a_newcomer_finds_all_members_after_a_rotation(world, nat):
    new, rotating = rotation()
    await start_seed(world, secret=rotating())
    lan = world.link(routed=True, nat=nat)
    await world.host("member", lan).start_node(seeds="seed", secret=rotating())
    if nat is None:
        await world.host("neighbour", lan).start_node(discover="beacon", secret=rotating())
    await asyncio.sleep(60)
    newcomer = await world.host("new", world.link(routed=True, nat=nat)).start_node(seeds="seed", secret=new)
    await newcomer.run(newcomer.node.wait_settled())
    assert names(newcomer) == ["member", *["neighbour"] * (nat is None), "seed"]


@pytest.mark.parametrize("seed", range(2))
@simulated
async def test_a_node_behind_nat_returns_to_its_relay_soon_after_an_outage(world, monkeypatch, seed):
    monkeypatch.setattr("covey.mesh.media.manager._MDNS_DELAY", 1e6)  # The world has no mDNS.
    mesh = Mesh(world, "sites")
    await mesh.start_seed(mesh.seed_hosts[0])
    for options in 2 * [{"seeds": "seed0"}] + 2 * [{"discover": MEDIA}]:
        await mesh.add(gossip_connect=(), **options)
    await mesh.heals()
    await asyncio.sleep(5)
    world.backbone.loss = 1.0
    await asyncio.sleep(130)
    world.backbone.loss = 0.0
    await mesh.heals()
