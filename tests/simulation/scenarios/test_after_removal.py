"""After a removal, the members that stay report nothing, and the removed machine says only how to return."""

import asyncio
import logging

import pytest

import covey
from covey.security.roster.store import listing_in
from covey.tools.roster import removal
from covey.tools.roster.survey import keeper_of, take_survey
from tests.security.roster.helpers import invite, mesh_of, save
from tests.simulation import simulated
from tests.simulation.meshes import is_syn

pytestmark = pytest.mark.integration

NAMES = ("office", "cellar", "laptop")
with_and_without_seed = pytest.mark.parametrize("has_seed", [False, True])


@pytest.fixture(autouse=True)
def own_state(tmp_path, monkeypatch):
    monkeypatch.setenv("COVEY_STATE_DIR", str(tmp_path / "state"))


async def start_mesh(world, folder, *, has_seed, copy=None):
    """Start a subscribing publisher on each machine. The machine `copy` has only the secret, and no list."""
    lan = world.link()
    processes = []
    for name, listing in zip(NAMES, mesh_of(*NAMES), strict=True):
        path = save(listing, folder / name)
        if name == copy:
            (folder / name / "member").unlink()
        options = {}
        if has_seed:
            hub = {"seeds": [processes[0].host.address]} if processes else {"gossip_bind": "tcp://*:5670"}
            options = {"discover": (), **hub}
        process = await world.host(name, lan).start_node(name, secret=covey.Secret.load(path), **options)
        process.run(exchange(process.node))
        processes.append(process)
    await asyncio.sleep(10)
    return processes


async def exchange(node):
    async with node.subscribe("t/", latest=True):
        while True:
            await node.publish(f"t/{node.name}", 1)
            await asyncio.sleep(1)


async def remove_laptop(office):
    survey = await office.run(take_survey(office.node, 2))
    await office.run(removal.remove(survey, [one for one in survey.members if one.machine.name == "laptop"]))


def peers(process):
    return {peer.name for peer in process.node.peers()}


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


@with_and_without_seed
@pytest.mark.parametrize("delay", [0, 5])
@simulated
async def test_the_only_report_is_the_advice_of_the_removed_machine(world, tmp_path, caplog, has_seed, delay):
    office, cellar, laptop = await start_mesh(world, tmp_path, has_seed=has_seed)
    removing = asyncio.create_task(remove_laptop(office))
    await asyncio.sleep(0.99)
    cellar.block(delay)
    await removing
    await asyncio.sleep(45)
    assert (peers(office), peers(cellar)) == ({"cellar"}, {"office"})
    assert warnings(caplog) == [laptop.call(laptop.node.why_alone)]
    assert "this machine was removed" in warnings(caplog)[0]
    for process in (office, cellar, laptop):
        statistics = process.call(process.node.statistics)
        assert not any(statistics.offences.values())
        assert statistics.refused == 0


@with_and_without_seed
@simulated
async def test_a_removed_machine_dials_nobody_until_it_is_paired_again(world, tmp_path, has_seed):
    office, cellar, laptop = await start_mesh(world, tmp_path, has_seed=has_seed)
    await remove_laptop(office)
    await asyncio.sleep(60)
    packets = world.capture()
    await asyncio.sleep(30)
    dials = [packet.source[0] for _, packet in packets if is_syn(packet, but_to=None)]
    assert dials.count(laptop.host.address) <= 2  # The list is compared with a seed now and then.
    assert dials.count(cellar.host.address) <= 10

    _, listing = invite(listing_in(keeper_of(office.node).record), "laptop")
    save(listing, tmp_path / "laptop")
    await asyncio.sleep(8)
    assert peers(laptop) == {"office", "cellar"}


@with_and_without_seed
@pytest.mark.parametrize("delay", [20, 400])
@simulated
async def test_a_machine_that_gets_the_secret_late_returns_promptly(world, tmp_path, has_seed, delay):
    office, cellar, _ = await start_mesh(world, tmp_path, has_seed=has_seed, copy="cellar")
    await remove_laptop(office)
    await asyncio.sleep(delay)
    assert not peers(office)
    covey.Secret.load(tmp_path / "office" / "secret").save(tmp_path / "cellar" / "secret", overwrite=True)
    await asyncio.sleep(8)
    assert (peers(office), peers(cellar)) == ({"cellar"}, {"office"})


@simulated
async def test_a_non_member_is_still_reported(world, tmp_path):
    office, cellar, _ = await start_mesh(world, tmp_path, has_seed=False)
    await remove_laptop(office)
    await asyncio.sleep(15)
    (peer,) = cellar.node.peers()
    process = world.hosts["laptop"].process()
    socket = await process.enter(process.call(covey.Dealer))
    await process.run(socket.connect(peer.endpoint))
    await asyncio.sleep(15)
    statistics = office.call(office.node.statistics)
    assert statistics.offences["handshake"]
    assert statistics.refused
