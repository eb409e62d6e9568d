"""The short chaos run: each kind of fault once, and no violation."""

import pytest

from .mesh import Chaos, MulticastChaos

pytestmark = pytest.mark.lan


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("mesh", "rounds"),
    [
        pytest.param(Chaos, (("kill", "stop", "cut"), ("move", "readdress"), ("forget", "kill")), id="NAT"),
        pytest.param(
            MulticastChaos, (("lose", "block", "stop"), ("cut", "lose"), ("kill", "move")), id="multicast"
        ),
    ],
)
async def test_the_mesh_keeps_its_promises_and_recovers_from_every_kind_of_fault(lan, tmp_path, mesh, rounds):
    chaos = mesh(lan, tmp_path, seed=3, durations=(0.2, 1), say=print)
    await chaos.start()
    for kinds in rounds:
        await chaos.inject(kinds)
        await chaos.recover()
    assert await chaos.finish() == [], chaos.logs
    assert chaos.injected == set(mesh.targets)
