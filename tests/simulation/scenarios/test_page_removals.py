"""The agent's log and page tell a removal from a failure, on the machines that stay and on the removed one."""

import asyncio
import shutil

import pytest

import covey
from covey.mesh.inspector import Inspector
from covey.tools.web.status import Status
from tests.security.roster.helpers import mesh_of, remove, save
from tests.simulation import simulated
from tests.simulation.explorer.security import MESH, MODES

pytestmark = pytest.mark.integration
NAMES = ("office", "attic", "cellar")


class Lab:
    """Three machines with an agent and a program each."""

    def __init__(self, world, folder, mode):
        self._folder = folder
        self._mode = mode
        lan = world.link()
        self.hosts = {name: world.host(name, lan) for name in NAMES}
        self.agents = {}
        self.programs = {}
        self.statuses = {}
        if mode == "secret":
            self._listings = dict(zip(NAMES, mesh_of(*NAMES), strict=True))
            self._files = {name: save(listing, folder / name) for name, listing in self._listings.items()}
            return
        self._keys = MODES[mode](folder)
        for name in NAMES:
            self._keys.enroll(name, restricted=False)
        if mode == "pinned":
            shutil.copytree(self._keys._pins.pinned, folder / "cellar's pins")

    def _credentials(self, name):
        if self._mode == "secret":
            return {"secret": covey.Secret.load(self._files[name])}
        if (self._mode, name) == ("pinned", "cellar"):
            return {
                "mesh": MESH,
                "trust": covey.Pinned(self._folder / "cellar's pins", self._keys._keys[name]),
            }
        return {"mesh": MESH, **self._keys.credentials(name)}

    async def start(self):
        for name, host in self.hosts.items():
            agent = await host.start_node(f"agent of {name}", **self._credentials(name))
            self.agents[name] = agent
            self.statuses[name] = agent.call(Status, agent.node, self._mode, ())
            agent.run(self.statuses[name].follow())
            self.programs[name] = await host.start_node(f"program of {name}", **self._credentials(name))
        await asyncio.sleep(5)

    async def remove_cellar(self):
        if self._mode != "secret":
            self._keys.revoke("cellar", self.hosts["office"])
            return
        remover = self.programs["office"]
        keeper = remover.call(lambda: Inspector(remover.node).roster)
        await remover.run(keeper.update(lambda listing: remove(listing, self._listings["cellar"])))

    def pin_cellar_again(self):
        shutil.copytree(self._folder / "cellar's pins", self._keys._pins.pinned, dirs_exist_ok=True)

    def lost(self, name):
        return [loss.peer.name for loss in self.agents[name].call(self.statuses[name].lost)]

    def removed(self, name):
        return [*self.agents[name].call(self.statuses[name].removed_members)]

    def advice(self, name):
        return self.agents[name].call(self.statuses[name].removals.own_advice)


@pytest.fixture(autouse=True)
def own_state(tmp_path, monkeypatch):
    monkeypatch.setenv("COVEY_STATE_DIR", str(tmp_path / "state"))


@pytest.mark.parametrize("mode", ["secret", "pinned", "authority"])
@simulated
async def test_a_removal_loses_nobody(world, tmp_path, mode):
    lab = Lab(world, tmp_path, mode)
    await lab.start()
    await lab.remove_cellar()
    for _ in range(80):
        await asyncio.sleep(1)
        assert [lab.lost(name) for name in NAMES] == [[], [], []]
    assert "to return" in lab.advice("cellar")
    for name in ("office", "attic"):
        assert (lab.removed(name), lab.advice(name)) == (["cellar"], "")
        exits = [event for event in lab.statuses[name].events.values() if event["event"] == "exited"]
        assert all(
            event["change"] == ("removed" if "cellar" in event["name"] else "rejoins") for event in exits
        )


@pytest.mark.parametrize("mode", ["secret", "pinned", "authority"])
@simulated
async def test_a_removal_ends_the_alarm_for_a_dead_machine_but_not_for_a_suspended_program(
    world, tmp_path, mode
):
    lab = Lab(world, tmp_path, mode)
    await lab.start()
    lab.hosts["cellar"].unplug()
    await asyncio.sleep(20)
    lab.programs["attic"].stop()
    await asyncio.sleep(10)
    assert len(lab.lost("office")) == 2
    await lab.remove_cellar()
    await asyncio.sleep(70)
    assert (lab.lost("office"), lab.removed("office")) == (["program of attic"], ["cellar"])


@pytest.mark.parametrize(("pause", "lost"), [(40, []), (100, ["program of attic"])])
@simulated
async def test_a_node_that_stays_is_lost_only_if_it_does_not_reconnect(world, tmp_path, pause, lost):
    lab = Lab(world, tmp_path, "secret")
    await lab.start()
    lab.programs["attic"].block(pause)
    await lab.remove_cellar()
    await asyncio.sleep(35)
    assert lab.lost("office") == []
    await asyncio.sleep(35)
    assert lab.lost("office") == lost
    await asyncio.sleep(60)
    assert lab.lost("office") == []


@simulated
async def test_a_member_that_is_pinned_again_is_no_longer_called_removed(world, tmp_path):
    lab = Lab(world, tmp_path, "pinned")
    await lab.start()
    await lab.remove_cellar()
    await asyncio.sleep(10)
    lab.pin_cellar_again()
    await asyncio.sleep(15)
    assert (lab.removed("office"), lab.advice("cellar")) == ([], "")
